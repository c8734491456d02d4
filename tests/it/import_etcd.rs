//! `remora import etcd` and the restore of etcd's snapshots, against the real etcd.

mod switch;

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Process, eventually, fails, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);
const ETCD_TLS: &str =
    "--cert-file server.pem --key-file server.key --trusted-ca-file ca.pem --client-cert-auth";
const CLIENT_TLS: &str = "--cacert ca.pem --cert app.pem --key app.key";

/// Starts a command in the agent's directory. Its output goes to the file `log`.
fn spawn(agent: &Agent, command: &str, log: &str) -> Process {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("exec {command} >> {log} 2>&1")]).current_dir(agent.path(""));
    Process::spawn(shell.stdin(Stdio::null()))
}

fn start_etcd(agent: &Agent, url: &str, flags: &str) -> Process {
    let peer = format!("http://{}:2380", agent.spec.loopback.0);
    let command = format!(
        "etcd --data-dir etcd --listen-client-urls {url} --advertise-client-urls {url} \
         --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
         --initial-cluster default={peer} --heartbeat-interval 20 --election-timeout 100 {flags}"
    );
    let etcd = spawn(agent, &command, "etcd.log");
    let tls = if url.starts_with("https") { CLIENT_TLS } else { "" };
    wait_for(agent, &format!("etcdctl --endpoints {url} {tls} --dial-timeout 1s member list"));
    etcd
}

fn wait_for(agent: &Agent, script: &str) {
    eventually(script, TIMEOUT, || {
        let output = run_ok(agent, &format!("{{ {script}; }} 2>&1 && echo succeeded; true"));
        if output.ends_with("succeeded\n") { Ok(()) } else { Err(output) }
    });
}

/// Writes a CA, and certificates for the server and for the users root and app.
fn write_certificates(agent: &Agent) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(agent.path("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    for name in ["server", "root", "app"] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([agent.spec.loopback.0.to_string()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let pem = params.signed_by(&key, &issuer).unwrap().pem();
        fs::write(agent.path(&format!("{name}.pem")), pem).unwrap();
        fs::write(agent.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    run_ok(agent, "chmod 600 *.key");
}

/// Returns all keys with their values, revisions, versions and leases.
fn read_keys(agent: &Agent, etcdctl: &str) -> Value {
    let output = run_ok(agent, &format!("{etcdctl} get '' --prefix -w json"));
    serde_json::from_str::<Value>(&output).unwrap()["kvs"].take()
}

fn assert_fails(agent: &Agent, script: &str, expected: &str) {
    let (code, message) = fails(agent, &format!("{script} >&2"));
    assert!(code != Some(0) && message.contains(expected), "{script}: {code:?}: {message}");
}

/// Starts an etcd whose history has updates, deletions, a compaction, and branch and overflow
/// pages. Returns the etcdctl commands for etcd and for the agent.
fn start_filled_etcd(agent: &Agent) -> (Process, String, String) {
    let url = format!("http://{}:2379", agent.spec.loopback.0);
    let etcd = start_etcd(agent, &url, "");
    let old = format!("etcdctl --endpoints {url}");
    let script = format!(
        "set -e; {old} put a 1; {old} put a 2; {old} put again 1; {old} del again
         {old} put again 2; {old} compaction --physical 4
         {{ echo
            for n in $(seq 120); do echo put many/$n $(printf %0100d $n); done; echo; echo; }} |
            {old} txn
         head -c 20000 /dev/urandom | {old} put $'binary\\xff'
         {old} put leased 1 --lease $({old} lease grant 600 | cut -d' ' -f2)
         {old} del --prefix many/2"
    );
    run_ok(agent, &script);
    (etcd, old, format!("etcdctl --endpoints {}", agent.spec.loopback.http()))
}

#[test]
#[ignore = "needs etcd"]
fn an_import_keeps_keys_and_overwrites_only_with_force() {
    let agent = Agent::start(AgentSpec::server("one"));
    let ip = agent.spec.loopback.0;
    let (_etcd, old, new) = start_filled_etcd(&agent);
    // Nothing listens on the first endpoint.
    let import = format!("remora import etcd --from {ip}:2479,{ip}:2379");

    assert!(run_ok(&agent, &format!("{import} --dry-run")).contains("nothing was changed"));
    assert_eq!(read_keys(&agent, &new), Value::Null);

    for _ in 0..2 {
        assert!(run_ok(&agent, &import).contains("no differences"));
        assert_eq!(read_keys(&agent, &new), read_keys(&agent, &old));
    }

    run_ok(&agent, &format!("{old} put a 3 && {old} del again"));
    let before = read_keys(&agent, &new);
    assert_fails(&agent, &import, "--force");
    assert_fails(&agent, &format!("{import} --dry-run"), "--force");
    assert_eq!(read_keys(&agent, &new), before);
    run_ok(&agent, &format!("{import} --force"));
    assert_eq!(read_keys(&agent, &new), read_keys(&agent, &old));

    let writer = format!("sh -c 'while {old} put busy 1; do :; done'");
    let _writer = spawn(&agent, &writer, "writer.log");
    wait_for(&agent, "grep OK writer.log");
    // The difference exists only if a write falls between the snapshot and the comparison.
    wait_for(&agent, &format!("! {import} --force > report && grep 'after the snapshot' report"));
}

#[test]
#[ignore = "needs etcd"]
fn a_member_that_cannot_confirm_that_it_is_current_is_refused() {
    let agent = Agent::start(AgentSpec::server("one"));
    let ip = agent.spec.loopback.0;
    let (_etcd, old, new) = start_filled_etcd(&agent);
    // The second member never starts. Without a quorum, etcd still sends snapshots.
    run_ok(&agent, &format!("{old} member add absent --peer-urls http://{ip}:2480"));
    assert_fails(&agent, &format!("remora import etcd --from {ip}:2379"), "quorum");
    assert_eq!(read_keys(&agent, &new), Value::Null);
}

#[test]
#[ignore = "needs etcd"]
fn snapshot_files_of_etcd_are_restored_unless_damaged() {
    let agent = Agent::start(AgentSpec::server("one"));
    let (_etcd, old, new) = start_filled_etcd(&agent);
    run_ok(&agent, &format!("{old} snapshot save saved.db && cp etcd/member/snap/db member.db"));

    let saved = fs::read(agent.path("saved.db")).unwrap();
    let mut flipped = saved.clone();
    flipped[saved.len() / 2] ^= 1;
    for damaged in [&flipped[..], &saved[..saved.len() - 1], &saved[..3 * 4096], &saved[..100]] {
        fs::write(agent.path("damaged.db"), damaged).unwrap();
        assert_fails(&agent, "remora snapshot restore damaged.db", "is damaged");
        assert_fails(&agent, "remora snapshot inspect - < damaged.db", "is damaged");
    }
    assert_eq!(read_keys(&agent, &new), Value::Null);

    let expected = read_keys(&agent, &old);
    for (file, checksum) in [("saved.db", "ok"), ("member.db", "none")] {
        let summary = run_ok(&agent, &format!("remora snapshot inspect --json {file}"));
        let summary: Value = serde_json::from_str(&summary).unwrap();
        assert_eq!(summary["keys"], expected.as_array().unwrap().len());
        assert_eq!(summary["checksum"], checksum);
    }
    let revision = |etcdctl: &str| {
        let output = run_ok(&agent, &format!("{etcdctl} get a -w json"));
        serde_json::from_str::<Value>(&output).unwrap()["header"]["revision"].as_i64().unwrap()
    };
    let saved_at = revision(&old);
    run_ok(&agent, "remora snapshot restore saved.db --bump-revision 0");
    assert_eq!(revision(&new), saved_at);

    let output = run_ok(&agent, "cat saved.db | remora snapshot restore - 2>&1");
    assert!(output.contains("advanced by 1000000000"), "{output}");
    assert!(revision(&new) >= saved_at + 1_000_000_000);
    assert_eq!(read_keys(&agent, &new), expected);
    // A watcher that saw later writes in etcd must not wait for their revisions to come again.
    let watch = format!("timeout 20 {new} watch a --rev {}", saved_at + 5);
    assert_fails(&agent, &watch, "compacted");

    run_ok(&agent, "remora snapshot save own.snap");
    let own = "remora snapshot restore own.snap --bump-revision 1";
    assert_fails(&agent, own, "not a snapshot of etcd");
    let import = format!("remora import etcd --from {}", agent.spec.loopback.http());
    assert_fails(&agent, &import, "is Remora, not etcd");

    run_ok(&agent, &format!("{new} put a later"));
    let output = run_ok(&agent, "remora snapshot restore --if-empty saved.db");
    assert!(output.contains("nothing was restored"), "{output}");
    run_ok(&agent, "remora snapshot restore member.db");
    assert_eq!(read_keys(&agent, &new), expected);
}

#[test]
#[ignore = "needs etcd"]
fn the_clients_of_an_open_etcd_are_named_if_remora_denies_them() {
    let agent = Agent::start(AgentSpec::server("one").with("acl: { enabled: true }"));
    run_ok(&agent, "remora acl bootstrap > management");
    let (_etcd, old, _) = start_filled_etcd(&agent);
    let from = agent.spec.loopback.0;
    let import = format!("remora import etcd --from {from}:2379 --token-file management");
    assert_fails(&agent, &format!("{import} --dry-run"), "--accept access");
    run_ok(&agent, &format!("{import} --accept access"));

    // The mirror image: a file that closes an open cluster.
    let close = ["user add root:pw", "user grant-role root root", "auth enable"];
    for words in close.into_iter().chain(["--user root:pw snapshot save closed.db"]) {
        run_ok(&agent, &format!("{old} {words}"));
    }
    let open = Agent::start(AgentSpec::server("two"));
    let file = agent.path("closed.db");
    let said = run_ok(&open, &format!("remora snapshot restore --dry-run {}", file.display()));
    assert!(said.contains("clients without a login: are denied"), "{said}");
    run_ok(&open, "remora kv put still open");

    // Only a second restore of etcd's users can undo a revocation.
    run_ok(&agent, &format!("{old} --user root:pw user add eve:pw"));
    run_ok(&agent, &format!("{old} --user root:pw snapshot save closed.db"));
    let restore = format!("remora snapshot restore {}", file.display());
    run_ok(&open, "remora snapshot save before.snap");
    run_ok(&open, &restore);
    let as_root = |command: &str| format!("REMORA_USER=root REMORA_PASSWORD=pw {command}");
    run_ok(&open, &as_root(&restore));
    let etcdctl = format!("etcdctl --endpoints {} --user root:pw user", open.spec.loopback.http());
    let has_eve = || run_ok(&open, &format!("{etcdctl} list")).contains("eve");
    run_ok(&open, &format!("{etcdctl} delete eve"));
    assert_fails(&open, &as_root(&restore), "(user eve): add --with-access");
    run_ok(&open, &as_root("remora snapshot restore before.snap"));
    assert_fails(&open, &as_root(&restore), "--with-access");
    assert!(!has_eve());
    run_ok(&open, &as_root(&format!("{restore} --with-access")));
    assert!(has_eve());
}

#[test]
#[ignore = "needs etcd"]
fn authentication_closes_the_catalog_or_the_verdict_says_that_it_is_open() {
    let agent = Agent::start(AgentSpec::server("one"));
    let (_etcd, old, _) = start_filled_etcd(&agent);
    run_ok(
        &agent,
        &format!("{old} user add root:pw && {old} user grant-role root root && {old} auth enable"),
    );
    let import = format!("remora import etcd --from {}:2379 --user root:pw", agent.spec.loopback.0);
    let register = |agent: &Agent| {
        agent.client().put("/v1/agent/service/register", r#"{"Name": "x"}"#).unwrap().status
    };
    run_ok(&agent, &import);
    assert_eq!(register(&agent), 403);
    assert_ne!(agent.client().put("/v1/acl/bootstrap", "").unwrap().status, 200);
    assert!(run_ok(&agent, "REMORA_USER=root REMORA_PASSWORD=pw remora members").contains("one"));

    let in_use = Agent::start(AgentSpec::server("two").with("services: [{ name: web }]"));
    assert_fails(&in_use, &format!("{import} --dry-run"), "--accept open-catalog");
    run_ok(&in_use, &format!("{import} --accept open-catalog"));
    assert_eq!(register(&in_use), 200);

    let grant = r#"remora acl policy create --name open --rules 'service_prefix "" { policy = "write" }'
        remora acl token update --accessor-id 00000000-0000-0000-0000-000000000002 --policy-name open"#;
    run_ok(&agent, &format!("set -e; export REMORA_USER=root REMORA_PASSWORD=pw; {grant}"));
    assert_fails(&agent, &import, "--accept open-catalog");
}

#[test]
#[ignore = "needs etcd"]
fn a_rollback_changes_nothing_in_another_etcd_or_one_that_refuses_a_value() {
    let agent = Agent::start(AgentSpec::server("one"));
    let url = format!("http://{}:2379", agent.spec.loopback.0);
    let old = format!("etcdctl --endpoints {url}");
    let new = format!("etcdctl --endpoints {}", agent.spec.loopback.http());
    let import = format!("remora import etcd --from {url}");
    let assert_refused = |expected| {
        let before = read_keys(&agent, &old);
        assert_fails(&agent, &format!("{import} --roll-back --dry-run"), expected);
        assert_fails(&agent, &format!("{import} --roll-back"), expected);
        assert_eq!(read_keys(&agent, &old), before);
    };
    let etcd = start_etcd(&agent, &url, "--max-request-bytes 1000");
    run_ok(
        &agent,
        &format!(
            "set -e; {old} put a 1; {old} put b 1; {import}; {new} del b
         {new} put large $(printf %02000d 1) --lease $({new} lease grant 600 | cut -d' ' -f2)"
        ),
    );
    assert_refused("key large");
    drop(etcd);
    for (flags, keys) in [
        ("--data-dir other --initial-cluster-token other", "a b"),
        ("--data-dir twin", "a c"),
        ("--data-dir later-twin", "a c a"),
    ] {
        let _other = start_etcd(&agent, &url, flags);
        run_ok(&agent, &format!("set -e; for key in {keys}; do {old} put $key 1; done"));
        assert_refused("no record of an import from this etcd");
    }
    let source = start_etcd(&agent, &url, "--data-dir leased");
    let lease = format!("$({old} lease grant 600 | cut -d' ' -f2)");
    run_ok(&agent, &format!("{old} put a 1 && {old} put b 1 --lease {lease}"));
    run_ok(&agent, &format!("{new} del large && {import} --force"));
    drop(source);
    for key in ["x", "b"] {
        let _other = start_etcd(&agent, &url, &format!("--data-dir leased-{key}"));
        run_ok(&agent, &format!("{old} put a 1 && {old} put {key} 1 --lease {lease}"));
        assert_refused("no record of an import from this etcd");
        let change = if key == "x" { "del x" } else { "put c 1 && $old del c && $old compact 5" };
        run_ok(&agent, &format!("old='{old}'; $old {change}"));
        assert_refused("no record of an import from this etcd");
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_dry_run_raises_no_alarm_in_a_nearly_full_etcd() {
    let agent = Agent::start(AgentSpec::server("one"));
    let url = format!("http://{}:2379", agent.spec.loopback.0);
    let _etcd = start_etcd(&agent, &url, "--quota-backend-bytes 400000");
    let (old, import) =
        (format!("etcdctl --endpoints {url}"), format!("remora import etcd --from {url}"));
    run_ok(&agent, &format!("{old} put a 1 && {import}"));
    assert_eq!(agent.client().put("/v1/kv/large", "x".repeat(500_000)).unwrap().status, 200);
    run_ok(&agent, &format!("{import} --roll-back --dry-run && {old} put a 2"));
}

#[test]
#[ignore = "needs etcd"]
fn a_rollback_carries_deletions_leases_and_the_order_of_a_lock() {
    let agent = Agent::start(AgentSpec::server("one"));
    let (_etcd, old, new) = start_filled_etcd(&agent);
    let import = format!("remora import etcd --from {}:2379", agent.spec.loopback.0);
    assert_fails(&agent, &format!("{import} --roll-back"), "no record of an import");
    run_ok(&agent, &format!("set -e; {import}; {new} del --prefix many/1; {new} put a 3
         for key in z a m; do {new} put lock/$key 1 --lease $({new} lease grant 600 | cut -d' ' -f2); done
         {new} lease grant 600; {old} put late 1"));
    assert_fails(&agent, &format!("{import} --roll-back"), "etcd has later writes to 1 key");
    let roll_back = format!("{import} --roll-back --accept passwords");
    run_ok(&agent, &format!("{old} del late && {roll_back} && {roll_back}"));
    for read in
        ["get '' --prefix | sha256sum", "get lock/ --prefix --sort-by CREATE", "lease list | sort"]
    {
        assert_eq!(
            run_ok(&agent, &format!("{old} {read}")),
            run_ok(&agent, &format!("{new} {read}")),
            "{read}"
        );
    }
}
