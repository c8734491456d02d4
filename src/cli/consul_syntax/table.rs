//! Consul's commands and flags that have another name in Remora, or no counterpart.

use Rewrite::{CheckAndSet, Format, LockTimeout, Rename, Switch, Unsupported};

/// What is typed, Remora's command, and the flag that takes the operands if they change meaning.
pub(super) const COMMANDS: &[(&str, &str, Option<&str>)] = &[
    ("-v", "version", None),
    ("agent -dev", "dev", None),
    ("catalog nodes", "members", None),
    ("catalog services", "services", None),
    ("info", "status", None),
    ("join-token create", "join-token", None),
    ("operator raft list-peers", "servers", None),
    ("operator raft transfer-leader", "servers transfer-leader", None),
    ("servers list", "servers", None),
    ("services deregister", "deregister", Some("file")),
    ("services register", "register", None),
    ("validate", "check-config", None),
];

const ENCRYPTION: &str = "agents always use mutual TLS, and get their certificates by joining with \
                          a token from `remora join-token`";
const MESH: &str = "Remora has no service mesh; `remora agent --upstream` balances a local port \
                    over a service";
const LOGIN: &str = "use the HTTP API below /v1/acl/, or create a token with \
                     `remora acl token create`";
const DATACENTER: &str =
    "datacenters are joined by links in the servers' config, which `remora status` lists";

/// Commands without a counterpart, and the advice. The first row that matches counts.
pub(super) const UNSUPPORTED_COMMANDS: &[(&str, &str)] = &[
    ("acl auth-method", LOGIN),
    ("acl binding-rule", LOGIN),
    ("acl set-agent-token", "agents authenticate with certificates; see `remora join-token`"),
    ("catalog datacenters", DATACENTER),
    ("catalog", "use `remora services` or `remora members`"),
    ("config", "settings are in the agent's config file; apply changes with `remora reload`"),
    ("connect", MESH),
    ("debug", "use `remora status --verbose` and `remora monitor --log-level debug`"),
    ("event", "write a key with `remora kv put`, and react to it with `remora kv watch`"),
    ("exec", "run `remora kv watch KEY -- COMMAND` on the nodes, and write that key"),
    ("intention", MESH),
    ("join", "an agent joins when it starts: `remora agent --join HOST:PORT`"),
    ("keygen", ENCRYPTION),
    ("keyring", ENCRYPTION),
    ("login", LOGIN),
    ("logout", "delete the token with `remora acl token delete`"),
    ("operator raft remove-peer", "use `remora servers remove SERVER`"),
    ("operator", "`remora servers` lists the servers, and `remora servers set` configures them"),
    ("peering", DATACENTER),
    ("rtt", "Remora has no network coordinates; `remora upstreams` shows measured latencies"),
    ("tls", ENCRYPTION),
];

/// What becomes of one of Consul's flags.
#[derive(Clone, Copy)]
pub(super) enum Rewrite {
    /// A flag with a value that has this name in Remora.
    Rename(&'static str),
    /// A boolean that becomes this word, or nothing if Remora needs none.
    Switch(Option<&'static str>),
    /// `-format=json`.
    Format,
    /// The time that `lock` waits.
    LockTimeout,
    /// The boolean `-cas`, whose revision is in `-modify-index`.
    CheckAndSet,
    /// A flag without a counterpart, and the advice.
    Unsupported(&'static str),
}

/// In [`FLAGS`]: every command that connects to an agent.
pub(super) const CLIENTS: &str = "(clients)";
/// In [`FLAGS`]: every command that has `--json`.
pub(super) const WITH_JSON: &str = "(json)";

const APPENDING_FLAGS: &[&str] = &[
    "append-policy-name",
    "append-policy-id",
    "append-role-name",
    "append-role-id",
    "append-service-identity",
    "append-node-identity",
    "merge-policies",
    "merge-roles",
    "merge-service-identities",
    "merge-node-identities",
];
const REPLACES: Rewrite = Unsupported(
    "an update replaces each list that it names: see the current entries with \
     `remora acl token read`, and repeat those to keep",
);
const WATCH: Rewrite = Unsupported(
    "use `remora kv watch [--prefix] KEY -- COMMAND` or `remora watch service NAME -- COMMAND`",
);

/// Remora's command, Consul's flags, and what becomes of them. Flags that have the same name and
/// meaning in both need no row.
pub(super) const FLAGS: &[(&str, &[&str], Rewrite)] = &[
    (CLIENTS, &["client-cert"], Rename("cert-file")),
    (CLIENTS, &["client-key"], Rename("key-file")),
    (CLIENTS, &["ca-path"], Unsupported("put the certificates into one file for --ca-file")),
    (CLIENTS, &["wan"], Unsupported(DATACENTER)),
    // It permits a stale response, and does not require one.
    (CLIENTS, &["stale"], Switch(None)),
    (WITH_JSON, &["format"], Format),
    ("acl token clone", &["id"], Rename("accessor-id")),
    ("acl token delete", &["id"], Rename("accessor-id")),
    ("acl token read", &["id"], Rename("accessor-id")),
    ("acl token update", &["id"], Rename("accessor-id")),
    ("acl token update", APPENDING_FLAGS, REPLACES),
    ("agent", &["config-file"], Rename("config")),
    ("agent", &["log-level"], Rename("log")),
    ("agent", &["retry-join"], Rename("join")),
    ("agent", &["server"], Switch(Some("--role=server"))),
    ("agent", &["dev"], Unsupported("use `remora dev`")),
    ("agent", &["encrypt"], Unsupported(ENCRYPTION)),
    ("agent", &["client", "http-port", "dns-port"], Unsupported("use --http and --dns")),
    (
        "agent",
        &["bootstrap", "bootstrap-expect"],
        Unsupported("set `cluster.expect` in the file of --config"),
    ),
    (
        "agent",
        &["config-dir", "config-format", "hcl"],
        Unsupported("the config is one YAML file: use --config"),
    ),
    ("dev", &["log-level"], Rename("log")),
    ("dev", &["client", "http-port", "dns-port"], Unsupported("use --http and --dns")),
    ("kv del", &["cas"], CheckAndSet),
    ("kv del", &["modify-index"], Rename("cas")),
    ("kv put", &["cas"], CheckAndSet),
    ("kv put", &["modify-index"], Rename("cas")),
    (
        "kv put",
        &["acquire", "release", "session"],
        Unsupported("use `remora lock NAME -- COMMAND`"),
    ),
    ("lock", &["n"], Rename("slots")),
    ("lock", &["timeout", "try"], LockTimeout),
    ("lock", &["child-exit-code"], Switch(None)),
    ("lock", &["shell"], Unsupported("use `remora lock NAME -- sh -c COMMAND` for a shell")),
    ("members", &["detailed"], Unsupported("`remora members --json` has all fields")),
    ("members", &["status"], Unsupported("filter the STATUS column, or `remora members --json`")),
    ("members", &["service"], Unsupported("use `remora services NAME`")),
    ("monitor", &["log-json"], Switch(Some("--json"))),
    (
        "register",
        &["kind", "tagged-address"],
        Unsupported("define the service in a file: `remora register FILE`"),
    ),
    (
        "servers transfer-leader",
        &["id"],
        Unsupported("use `remora servers transfer-leader SERVER`"),
    ),
    ("services", &["tags"], Switch(None)),
    ("watch", &["type", "key", "prefix", "service"], WATCH),
];
