//! Backups: dated files, retention, a restore at installation, and the key of the agents' CA.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Loopback, eventually, paths, run, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "5b0ef2b66f4c4b5e9d550c1f3a7e8d21\n";
const OTHER_SECRET: &str = "9d550c1f3a7e8d215b0ef2b66f4c4b5e\n";

fn snapshot(at: Loopback, args: &str, path: &Path) -> Output {
    let mut command = Command::new(paths::program());
    command.arg("snapshot").args(args.split(' ')).arg(path);
    command.args(["--http-addr", &at.http()]).output().unwrap()
}

fn snapshot_ok(at: Loopback, args: &str, path: &Path) -> String {
    let output = snapshot(at, args, path);
    assert!(output.status.success(), "{args}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn spec(name: &str) -> AgentSpec {
    AgentSpec { in_memory: true, ..AgentSpec::server(name) }
}

fn files(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn the_newest_dated_backup_is_restored_into_a_new_cluster() {
    let source = Agent::start(spec("source"));
    source.client().put("/v1/kv/color", "blue").unwrap();
    let dir = source.path("backups");
    fs::create_dir(&dir).unwrap();
    let old = ["notes.txt", "remora-20010101T000000Z.snap", "remora-20020101T000000Z.snap"];
    for name in old {
        fs::write(dir.join(name), "old").unwrap();
    }
    assert!(!snapshot(Loopback::new(), "save --keep 1 --dir", &dir).status.success());
    assert_eq!(files(&dir), old, "a failed backup deletes nothing");
    snapshot_ok(source.spec.loopback, "save --keep 2 --dir", &dir);
    let kept = files(&dir);
    assert_eq!(kept.len(), 3, "{kept:?}");
    assert_eq!(kept[..2], [old[0], old[2]]);

    // The command itself waits for the server.
    let new = spec("new").with("services: [{ name: web, port: 80 }]");
    let new = Agent::launch(new);
    let restore = "restore --if-empty --wait 60s";
    assert!(snapshot_ok(new.spec.loopback, restore, &dir).starts_with("restored"));
    assert_eq!(new.client().get("/v1/kv/color?raw").unwrap().text(), "blue");
    new.client().put("/v1/kv/color", "green").unwrap();
    assert!(snapshot_ok(new.spec.loopback, restore, &dir).contains("the cluster has keys"));
    assert_eq!(new.client().get("/v1/kv/color?raw").unwrap().text(), "green");
}

#[test]
fn only_an_empty_cluster_needs_a_backup_for_a_restore_if_empty() {
    let agent = Agent::start(spec("server"));
    let at = agent.spec.loopback;
    let dirs = [agent.path("no-backups"), agent.path("missing")];
    fs::create_dir(&dirs[0]).unwrap();
    for dir in &dirs {
        assert!(!snapshot(at, "restore --if-empty", dir).status.success(), "{dir:?}");
    }
    agent.client().put("/v1/kv/color", "blue").unwrap();
    for dir in &dirs {
        assert!(snapshot_ok(at, "restore --if-empty", dir).contains("the cluster has keys"));
    }
}

#[test]
fn every_kind_of_user_data_prevents_a_restore_if_empty() {
    let agent = Agent::start(spec("server"));
    let at = agent.spec.loopback;
    let empty = agent.path("empty.snap");
    let client = agent.client();
    assert_eq!(
        client
            .post("/admin/acl", r#"{"enabled": true, "default_policy": "allow"}"#)
            .unwrap()
            .status,
        200
    );
    let bootstrap = client.put("/v1/acl/bootstrap", "").unwrap().json();
    let token = bootstrap["SecretID"].as_str().unwrap();
    let client = client.with_token(token);
    let send = |method, path, body: &str| {
        let answer = client.request(method, path, Some(body.as_bytes())).unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    };
    send("POST", "/v3/auth/user/add", r#"{"name": "root", "options": {"no_password": true}}"#);
    send("POST", "/v3/auth/role/add", r#"{"name": "root"}"#);
    send("PUT", "/v1/acl/policy", r#"{"Name": "remora-anonymous-lookups"}"#);
    let run = |args| snapshot_ok(at, &format!("{args} --token {token}"), &empty);
    run("save");
    for (kind, method, path, body) in [
        ("keys", "PUT", "/v1/kv/a", ""),
        ("catalog entries", "PUT", "/v1/catalog/register", r#"{"Node": "db", "Address": "::1"}"#),
        ("prepared queries", "POST", "/v1/query", r#"{"Name": "q", "Service": {"Service": "w"}}"#),
        ("ACL policies", "PUT", "/v1/acl/policy", r#"{"Name": "app"}"#),
        ("ACL roles", "PUT", "/v1/acl/role", r#"{"Name": "app"}"#),
        ("etcd users", "POST", "/v3/auth/user/add", r#"{"name": "app", "password": "secret"}"#),
        ("etcd roles", "POST", "/v3/auth/role/add", r#"{"name": "app"}"#),
    ] {
        assert!(run("restore --if-empty").starts_with("restored"), "before {kind}");
        send(method, path, body);
        assert!(run("restore --if-empty").contains(&format!("the cluster has {kind}")), "{kind}");
        run("restore --with-access");
    }
}

#[test]
fn each_new_cluster_continues_above_the_one_before() {
    let write = |agent: &Agent| -> u64 {
        agent.client().put("/v1/kv/color", "red").unwrap();
        agent.client().get("/v1/kv/color").unwrap().json()[0]["ModifyIndex"].as_u64().unwrap()
    };
    let lost = Agent::start(spec("lost"));
    let file = lost.path("backup.snap");
    snapshot_ok(lost.spec.loopback, "save", &file);
    for number in 0..20 {
        lost.client().put(&format!("/v1/kv/later/{number}"), "").unwrap();
    }
    let mut seen = write(&lost);
    for name in ["second", "third"] {
        let new = Agent::launch(spec(name));
        snapshot_ok(new.spec.loopback, "restore --wait 60s", &file);
        let revision = write(&new);
        assert!(revision > seen, "{name}: {revision} after {seen}");
        seen = revision;
    }
}

fn write_secret(file: &Path, text: &str) {
    fs::write(file, text).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
}

fn with_key(spec: AgentSpec, file: &Path, secret: &str) -> AgentSpec {
    write_secret(file, secret);
    spec.with_cluster(&format!("backup_key_file: {}", file.display()))
}

fn wait_for(agent: &Agent, path: &str, expected: &str) {
    eventually(expected, TIMEOUT, || {
        let text = agent.client().get(path)?.text();
        if text.contains(expected) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn an_edge_returns_to_a_recovered_cluster_that_has_its_own_api_certificate() {
    let safe = tempfile::tempdir().unwrap();
    let file = |name: &str| safe.path().join(name);
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(file("api.crt"), own.cert.pem()).unwrap();
    write_secret(&file("api.key"), &own.signing_key.serialize_pem());
    write_secret(&file("other-key"), OTHER_SECRET);
    let dir = safe.path().display();
    let mut spec = with_key(spec("lost"), &file("key"), SECRET);
    let ip = spec.loopback.0;
    spec.http = format!(
        "listen: ['{ip}:8500', 'https://{ip}:8501'], tls: {{ cert: {dir}/api.crt, key: {dir}/api.key }}"
    );
    let lost = Agent::start(spec.clone());
    let edge = Agent::start(AgentSpec::edge("edge", vec![spec.loopback.peer()]));
    let output = run_ok(&lost, &format!("remora snapshot save {dir}/backup 2>&1 && remora status"));
    assert!(!output.contains("agents' CA"), "{output}");
    drop(lost);

    let recovered = Agent::launch_on(spec, |home| {
        let recover = |key: &str| {
            let data_dir = format!("--data-dir={}/data", home.display());
            let (backup, key) = (format!("--backup={dir}/backup"), format!("--key={dir}/{key}"));
            run(paths::program(), &["recover", &data_dir, &backup, &key, "--node=lost"])
        };
        let error = recover("other-key").unwrap_err();
        assert!(error.contains("had another key"), "{error}");
        recover("key").unwrap();
    });
    recovered.wait_ready();
    run_ok(&recovered, "remora kv put color green");
    wait_for(&edge, "/v1/kv/color?raw&stale", "green");
}

#[test]
fn a_backup_without_the_agents_ca_is_reported_but_is_no_failure() {
    let server = Agent::start(spec("server"));
    let warning = run_ok(&server, "remora snapshot save backup 2>&1 > /dev/null");
    assert!(warning.contains("lacks the agents' CA"), "{warning}");
    assert!(warning.contains("cluster.backup_key_file"), "{warning}");
    let status = run_ok(&server, "remora status --check");
    assert!(status.contains("lack the agents' CA"), "{status}");
}

#[test]
fn servers_report_different_backup_keys() {
    let keys = tempfile::tempdir().unwrap();
    let first = Agent::start(with_key(spec("first"), &keys.path().join("first"), SECRET));
    let second = spec("second").joining(vec![first.spec.loopback.peer()]);
    let second = Agent::start(with_key(second, &keys.path().join("second"), OTHER_SECRET));
    for server in [&first, &second] {
        wait_for(server, "/status", "`cluster.backup_key_file` must be equal");
    }
}

#[test]
fn a_reload_reports_that_a_replaced_key_needs_a_restart() {
    let keys = tempfile::tempdir().unwrap();
    let (ca_key, backup_key) = (keys.path().join("api-ca.key"), keys.path().join("backup-key"));
    let new_key =
        || rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    write_secret(&ca_key, &new_key());
    let mut spec = with_key(spec("server"), &backup_key, SECRET);
    let ip = spec.loopback.0;
    spec.http = format!(
        "listen: ['{ip}:8500', 'https://{ip}:8501'], tls: {{ auto: true, ca_key: {} }}",
        ca_key.display()
    );
    let server = Agent::start(spec);
    for (file, setting) in [(ca_key, "http.tls.ca_key"), (backup_key, "cluster.backup_key_file")] {
        let original = fs::read_to_string(&file).unwrap();
        write_secret(&file, &new_key());
        let output = run_ok(&server, "remora reload 2>&1");
        assert!(output.contains(&format!("{setting}: changed, but needs a restart")), "{output}");
        write_secret(&file, &original);
        let output = run_ok(&server, "remora reload 2>&1");
        assert!(!output.contains("needs a restart"), "{output}");
    }
}
