//! `remora render`: the bytes of the running agent, read with the caller's token at any agent.

use std::fs;
use std::process::{Command, Output};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, Client, JoinToken, eventually, paths, run, run_with};

const TIMEOUT: Duration = Duration::from_secs(60);
const GO: &str = "consul-template";

/// Grants one spelling of each folder, and only one of the services.
const EDGE_RULES: &str = r#"key_prefix "web/" { policy = "read" }
    key_prefix "/etcd/" { policy = "read" }
    service "api" { policy = "read" }"#;
const CATALOG_RULES: &str =
    r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;

/// The engine, a template that needs no data to render, and a part of its text once there is data.
const TEMPLATES: &[(&str, &str, &[u8])] = &[
    (
        GO,
        r#"{{ range tree "web/meta" }}{{ .Key }} {{ .Flags }} {{ .LockIndex }} {{ len .Session }}
           {{- "" }};{{ . | toJSON }}{{ end }}"#,
        b"lock 18446744073709551615 1 36;",
    ),
    (
        GO,
        r#"{{ range tree "web/raw" }}{{ .Key }}={{ .Value }},{{ .Flags }}{{ end }}"#,
        b"\xe9=\xff\x00,9",
    ),
    (
        "jinja",
        "{% for name in ['a//b', '../up', './.', 'q?x&y=#', '100%41', 'a b+c'] %}\
         {{ key_or('web/odd/' ~ name, '-') }}{% endfor %}{{ key_or('/etcd/db/host', '-') }}",
        b"123456db1",
    ),
    // Each key is known only after the one before it has been fetched.
    ("jinja", "{{ key_or(key_or(key_or('web/1', 'web/none'), 'web/none'), '-') }}", b"end"),
    (
        "confd",
        r#"{{ getv "/etcd/db/host" "-" }} {{ getv "/etcd/none" "default" }} {{ getv "/web/3" "-" }}
           {{- range gets "/etcd/db/*" }} {{ .Key }}{{ end }}"#,
        b"db1 default end /etcd/db/host",
    ),
    (
        GO,
        r#"{{ range service "api|any" }}{{ .Status }}:{{ range .Checks }}{{ .Type }},{{ end }}
           {{- "" }};{{ end }}{{ service "api|any" | toJSON }}"#,
        b"warning:,http,;maintenance:",
    ),
    (
        "jinja",
        "{% for i in service('api', health='any') %}{{ i.id }} {{ i.weight }} {{ i | tojson }} \
         {{ i.node_meta }} {{ i.checks }} {{ i.tagged_addresses }}{% endfor %}",
        b"api-1 3 ",
    ),
    (GO, "{{ services | toJSON }} {{ nodes | toJSON }}", br#"{"Name":"api","Tags":["v1","v2"]}"#),
    (
        GO,
        r#"{{ datacenters }} {{ keyOrDefault "web/3@east" "-" }} {{ node | toJSON }}
           {{ node "host-a" | toJSON }}"#,
        br#"[east] end {"Node":{"ID":"#,
    ),
    ("jinja", "{% include 'included.j2' %} {{ node().node }} {{ services() | tojson }}", b"end "),
];

/// A server that denies by default, and has the data of [`TEMPLATES`].
struct Fixture {
    server: Agent,
    manager: Client,
    secret: String,
    dir: TempDir,
}

impl Fixture {
    fn start(configure: impl Fn(AgentSpec, &TempDir) -> AgentSpec) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let spec = AgentSpec::server("server").with("acl: { enabled: true }");
        let server = Agent::start(configure(spec, &dir));
        let secret = eventually("the first token", TIMEOUT, || {
            let answer = server.client().put("/v1/acl/bootstrap", "")?;
            if answer.status == 200 { Ok(secret_of(&answer.json())) } else { Err(answer.text()) }
        });
        let manager = server.client().with_token(&secret);
        let fixture = Fixture { server, manager, secret, dir };
        fixture.write_keys();
        fixture.register_services();
        fixture
    }

    fn put(&self, path: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
        let answer = self.manager.put(path, body).unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        answer.body
    }

    fn put_json(&self, path: &str, body: &Value) -> Value {
        serde_json::from_slice(&self.put(path, body.to_string())).unwrap_or_default()
    }

    fn write_keys(&self) {
        for (key, value) in [
            ("web/odd/a//b", "1"),
            ("web/odd/../up", "2"),
            ("web/odd/./.", "3"),
            ("web/odd/q?x&y=#", "4"),
            ("web/odd/100%41", "5"),
            ("web/odd/a b+c", "6"),
            ("/etcd/db/host", "db1"),
            ("web/1", "web/2"),
            ("web/2", "web/3"),
            ("web/3", "end"),
            ("db/password", "hidden"),
            ("db/user", "app"),
        ] {
            let put = json!({ "key": base64(key), "value": base64(value) }).to_string();
            assert_eq!(self.manager.post("/v3/kv/put", put).unwrap().status, 200);
        }
        self.put("/v1/kv/web/raw/%E9?flags=9", b"\xff\x00");
        let session = self.put_json("/v1/session/create", &json!({}));
        let session = session["ID"].as_str().unwrap();
        self.put(&format!("/v1/kv/web/meta/lock?acquire={session}&flags={}", u64::MAX), "held");
    }

    fn register_services(&self) {
        let url = format!("http://{}/livez?secret-7f3a", self.server.spec.loopback.http());
        let api = json!({
            "Node": "Host-A", "Address": "127.0.0.9", "NodeMeta": { "rack": "r1" },
            "ID": "11111111-2222-3333-4444-555555555555",
            "TaggedAddresses": { "wan": "127.0.0.10" },
            "Service": {
                "ID": "api-1", "Service": "api", "Port": 80, "Tags": ["v2", "v1"],
                "Meta": { "zone": "a" }, "Weights": { "Passing": 7, "Warning": 3 },
                "TaggedAddresses": { "lan": { "Address": "127.0.0.11", "Port": 81 } },
            },
            "Checks": [
                { "CheckID": "disk", "Name": "disk", "Status": "passing", "Notes": "of the node" },
                {
                    "CheckID": "http", "Name": "http", "ServiceID": "api-1", "Status": "warning",
                    "Output": "slow", "Definition": { "HTTP": url, "Interval": "10s" },
                },
            ],
        });
        let billing = json!({
            "Node": "host-b", "Address": "127.0.0.12", "Service": { "Service": "billing" },
        });
        self.put_json("/v1/catalog/register", &api);
        self.put_json("/v1/catalog/register", &billing);
        self.put_json("/v1/agent/service/register", &json!({ "ID": "api-2", "Name": "api" }));
        self.put("/v1/agent/service/maintenance/api-2?enable=true&reason=upgrade", "");
    }

    /// Creates a token with a policy of this name.
    fn create_token(&self, name: &str, rules: &str) -> String {
        self.put_json("/v1/acl/policy", &json!({ "Name": name, "Rules": rules }));
        secret_of(&self.put_json("/v1/acl/token", &json!({ "Policies": [{ "Name": name }] })))
    }
}

fn secret_of(token: &Value) -> String {
    token["SecretID"].as_str().unwrap().to_owned()
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Writes a file into `dir`, and returns its path.
fn write(dir: &TempDir, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = dir.path().join(name);
    fs::write(&path, content).unwrap();
    path.display().to_string()
}

fn render(args: &[&str]) -> Output {
    Command::new(paths::program()).arg("render").args(args).output().unwrap()
}

/// Lets an agent render each of [`TEMPLATES`] from the file `N` to the file `NAME-N`.
fn with_templates(spec: AgentSpec, dir: &TempDir) -> AgentSpec {
    let mut templates = Vec::new();
    for (at, (engine, _, _)) in TEMPLATES.iter().enumerate() {
        let source = dir.path().join(at.to_string());
        let destination = dir.path().join(format!("{}-{at}", spec.name));
        templates.push(json!({ "source": source, "destination": destination, "engine": engine }));
    }
    spec.with("datacenter: east").with(&format!("templates: {}", json!(templates)))
}

#[test]
fn every_agent_gives_the_bytes_of_its_own_files() {
    let fixture = Fixture::start(|spec, dir| {
        write(dir, "included.j2", "{{ key_or('web/3', '-') }}");
        for (at, (_, source, _)) in TEMPLATES.iter().enumerate() {
            write(dir, &at.to_string(), source);
        }
        with_templates(spec, dir)
    });
    let Fixture { server, secret, dir, .. } = &fixture;
    fixture.create_token("edge", EDGE_RULES);
    let token = fixture.create_token("narrow", &format!("{EDGE_RULES} {CATALOG_RULES}"));
    let address = server.spec.loopback.http();
    let args = ["join-token", "--policy", "edge", "--http-addr", &address, "--token", secret];
    let join_token = JoinToken::parse(&run(paths::program(), &args).unwrap());
    let edge = |name| with_templates(AgentSpec::edge(name, vec![server.spec.loopback.peer()]), dir);
    let plain = Agent::launch(edge("plain"));
    let restricted = Agent::launch(AgentSpec { token: join_token, ..edge("restricted") });
    plain.wait_ready();
    restricted.wait_ready();

    for agent in [server, &plain, &restricted] {
        let address = agent.spec.loopback.http();
        for (at, &(engine, source, part)) in TEMPLATES.iter().enumerate() {
            let file = dir.path().join(at.to_string()).display().to_string();
            let written = dir.path().join(format!("{}-{at}", agent.spec.name));
            // The agent may not have written the last change yet.
            eventually("the bytes of the agent", TIMEOUT, || {
                let output = render(&[
                    &file,
                    "--engine",
                    engine,
                    "--http-addr",
                    &address,
                    "--token",
                    &token,
                ]);
                let expected = fs::read(&written).unwrap();
                let has_part = expected.windows(part.len()).any(|window| window == part);
                // The token has only one spelling of confd's paths.
                let stderr = String::from_utf8_lossy(&output.stderr);
                let has_warnings = match engine {
                    "confd" => stderr.lines().count() == 1 && stderr.contains("\"etcd/db/\""),
                    _ => stderr.is_empty(),
                };
                if has_part && output.stdout == expected && has_warnings {
                    return Ok(());
                }
                let expected = expected.escape_ascii();
                Err(format!("{}: {source}\n{output:?}\nwritten: {expected}", agent.spec.name))
            });
        }
    }
}

#[test]
fn a_denied_read_is_an_error_that_names_it() {
    let fixture = Fixture::start(|spec, _| spec);
    let rules = r#"key_prefix "web/" { policy = "read" } key "web/2" { policy = "deny" }
        key "db/user" { policy = "read" } key "web/raw/none" { policy = "deny" }
        service "api" { policy = "read" } node "host-a" { policy = "read" }"#;
    let token = fixture.create_token("narrow", rules);
    let address = fixture.server.spec.loopback.http();
    let render = |source: &str, token: &str| {
        let file = write(&fixture.dir, "t.ctmpl", source);
        run(paths::program(), &["render", &file, "--http-addr", &address, "--token", token])
    };
    for (source, token, expected) in [
        (r#"{{ key "db/password" }}"#, &*token, r#"token may not read the key "db/password""#),
        (r#"{{ keyOrDefault "db/none" "" }}"#, &*token, r#"may not read the key "db/none""#),
        (r#"{{ keyExists "web/3" }}"#, "", r#"may not read the key "web/3""#),
        (r#"{{ ls "db/" }}"#, &*token, r#"may not read every key below "db/""#),
        (r#"{{ tree "web/" }}"#, &*token, r#"may not read every key below "web/""#),
        (r#"{{ ls "none/" }}"#, &*token, r#"may not read every key below "none/""#),
        (r#"{{ service "billing" }}"#, &*token, r#"cannot read the service "billing""#),
        (r#"{{ service "none" }}"#, "", r#"cannot read the service "none""#),
        (r#"{{ service "api" }}"#, &*token, "'node:read'"),
        ("{{ services }}", "", "cannot read the list of services"),
        ("{{ nodes }}", "", "cannot read the list of nodes"),
        (r#"{{ key "web/3" }}"#, "unknown", "token is invalid"),
    ] {
        let error = render(source, token).expect_err(source);
        assert!(error.contains(expected), "{source}: {error}");
        assert!(!error.contains("this agent's policies"), "{source}: {error}");
    }
    for (source, expected) in [
        // The default is used only until the key has been fetched.
        (r#"{{ key (keyOrDefault "web/1" "db/password" | replaceAll "2" "3") }}"#, "end"),
        (r#"{{ if not (keyExists "web/3") }}{{ service "billing" }}{{ end }}"#, ""),
        // The rule that denies a key of this folder hides nothing.
        (r#"{{ len (ls "web/raw/") }}"#, "1"),
        ("{{ range services }}{{ .Name }}{{ .Tags }}{{ end }}", "api[v1 v2]"),
    ] {
        assert_eq!(render(source, &token).as_deref(), Ok(expected), "{source}");
    }
    let rows = fixture.manager.get("/v1/agent/template-data?service=api").unwrap().text();
    assert!(rows.contains("slow") && !rows.contains("secret-7f3a"), "{rows}");
}

#[test]
fn a_user_reads_the_keys_of_its_role() {
    let server = Agent::start(AgentSpec::server("server"));
    let call = |path: &str, body: Value| {
        let answer = server.client().post(&format!("/v3/{path}"), body.to_string()).unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        answer.json()
    };
    call("kv/put", json!({ "key": base64("/app/port"), "value": base64("80") }));
    for name in ["root", "app"] {
        call("auth/user/add", json!({ "name": name, "password": "password" }));
        call("auth/role/add", json!({ "name": name }));
        call("auth/user/grant", json!({ "user": name, "role": name }));
    }
    let range = json!({ "permType": "READ", "key": base64("/app/"), "range_end": base64("/app0") });
    call("auth/role/grant", json!({ "name": "app", "perm": range }));
    call("auth/enable", json!({}));
    let login = call("auth/authenticate", json!({ "name": "app", "password": "password" }));
    let token = login["token"].as_str().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = write(&dir, "t", r#"{{ getv "/port" }} {{ getvs "/*" }}"#);
    let address = server.spec.loopback.http();
    let render = |engine: &str| {
        run(
            paths::program(),
            &["render", &file, "--engine", engine, "--http-addr", &address, "--token", token],
        )
    };
    assert_eq!(render("confd:/app").as_deref(), Ok("80 [80]"));
    let error = render("confd:/other").unwrap_err();
    assert!(error.contains("may not read the key") && error.contains("other/port"), "{error}");
}

#[test]
fn only_a_template_that_reads_something_needs_an_agent() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("unix:{}", dir.path().join("none.sock").display());
    let render = |source: &str| {
        run(paths::program(), &["render", &write(&dir, "t.j2", source), "--http-addr", &address])
    };
    assert_eq!(render("{{ 1 + 1 }}").as_deref(), Ok("2"));
    let error = render("{{ key_or('a', 'default') }}").unwrap_err();
    assert!(error.contains("cannot connect to the agent"), "{error}");
}

#[test]
fn flags_select_the_syntax_and_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let render = |source: &str, flags: &[&str], data: &str| {
        let file = write(&dir, "t.ctmpl", source);
        run_with(paths::program(), &[&["render", &file, "--data", "-"], flags].concat(), data)
    };
    let delimiters = ["--left-delimiter", "<!--", "--right-delimiter", "-->"];
    let text = render(r#"{{ <!-- key "a/b" --> }}"#, &delimiters, "a:\n  b: 1.10\n");
    assert_eq!(text.as_deref(), Ok("{{ 1.10 }}"));
    let error = render("", &["--engine", "jinja", "--left-delimiter", "[["], "{}").unwrap_err();
    assert!(error.contains("need --engine"), "{error}");

    let export = r#"[{"key": "a/b", "flags": 7, "value": "eA=="}]"#;
    let text = render(r#"{{ range ls "a" }}{{ .Value }}{{ .Flags }}{{ end }}"#, &[], export);
    assert_eq!(text.as_deref(), Ok("x7"));
    let error = render("", &[], "a: 1\na: 2").unwrap_err();
    assert!(error.contains("standard input: line 2: \"a\""), "{error}");

    let missing = r#"{{ (key "a" | parseJSON).password }}"#;
    assert_eq!(render(missing, &[], r#"a: '{"b": 1}'"#).as_deref(), Ok("<no value>"));
    let error = render(missing, &["--strict"], r#"a: '{"b": 1}'"#).unwrap_err();
    assert!(error.contains("t.ctmpl:1"), "{error}");
}

#[test]
fn diff_compares_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let file = write(&dir, "t.ctmpl", "same\n{{ key \"a\" }}\n");
    let data = write(&dir, "data.yaml", "a: !!binary /g==");
    let diff = |old: &[u8]| render(&[&file, "--data", &data, "--diff", &write(&dir, "old", old)]);
    let output = diff(b"same\n\xff\n");
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.ends_with(b"@@\n same\n-\xff\n+\xfe\n"), "{output:?}");
    let output = diff(b"same\n\xfe\n");
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
}
