//! `remora agent-ca`, and what must survive a rotation of the agents' CA.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::KeyPair;
use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Answer, Client, eventually, fails, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);
/// An edge looks for a rotation 50 times within this lifetime.
const LIFETIME: &str = "certificate_ttl: 100s";

fn server_spec() -> AgentSpec {
    AgentSpec::server("server").with_cluster(LIFETIME)
}

/// Returns a server that issues its own API certificate. `more` are further settings of `http.tls`.
fn server_with_tls(more: &str) -> AgentSpec {
    let spec = server_spec();
    let ip = spec.loopback.0;
    let listen = format!("listen: [\"{ip}:8500\", \"https://{ip}:8501\"]");
    AgentSpec { http: format!("{listen}, tls: {{ auto: true{more} }}"), ..spec }
}

fn start_edge(name: &str, server: &Agent) -> Agent {
    Agent::start(AgentSpec::edge(name, vec![server.spec.loopback.peer()]).with_cluster(LIFETIME))
}

fn agent_ca(server: &Agent, args: &str) -> Value {
    serde_json::from_str(&run_ok(server, &format!("remora agent-ca {args} --json"))).unwrap()
}

fn assert_refused(server: &Agent, args: &str, why: &str) {
    let (code, error) = fails(server, &format!("remora agent-ca {args}"));
    assert!(code != Some(0) && error.contains(why), "{args}: {code:?} {error}");
}

/// Carries out a whole rotation, and returns the new root. `flags` are for each command.
fn rotate(server: &Agent, flags: &str) -> Value {
    let begun = agent_ca(server, &format!("rotate {flags}"));
    let finished = agent_ca(server, &format!("finish {flags}"));
    assert_ne!(finished["root"], begun["root"]);
    assert_eq!(finished["root"], begun["next_root"]);
    finished["root"].clone()
}

/// Repeats a request until its response has this status.
fn await_status(what: &str, status: u16, send: impl Fn() -> Result<Answer, String>) -> Answer {
    eventually(what, TIMEOUT, || match send()? {
        answer if answer.status == status => Ok(answer),
        answer => Err(format!("{}: {}", answer.status, answer.text())),
    })
}

fn await_write(agent: &Agent) {
    await_status("a write", 200, || agent.client().put("/v1/kv/written", "yes"));
}

fn write_key(file: &Path, pem: &str) {
    fs::write(file, pem).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Returns a key on P-256 as `openssl ecparam -genkey -noout` writes it (RFC 5915).
fn sec1_pem(key: &KeyPair) -> String {
    const BEFORE_SCALAR: &[u8] = b"\x02\x01\x01\x04\x20";
    const CURVE: &[u8] = b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
    let pkcs8 = key.serialize_der();
    let at = pkcs8.windows(BEFORE_SCALAR.len()).position(|it| it == BEFORE_SCALAR).unwrap();
    let private = &pkcs8[at..at + BEFORE_SCALAR.len() + 32];
    let parts: [&[u8]; 5] =
        [b"\x30\x77", private, CURVE, b"\xa1\x44\x03\x42\x00", key.public_key_raw()];
    let lines: Vec<String> =
        parts.concat().chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    let label = "EC PRIVATE KEY";
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[test]
fn the_commands_show_the_progress_and_an_absent_edge_returns() {
    let server = Agent::start(server_spec());
    let edge = start_edge("edge", &server);
    let mut absent = start_edge("absent", &server);
    let idle = agent_ca(&server, "status");
    let old = idle["root"].as_str().unwrap();
    assert_eq!(idle, json!({ "root": old, "next_root": null, "moved": 0, "pending": [] }));
    let status = run_ok(&server, "remora agent-ca status");
    assert_eq!(status, format!("Root: {old}\nNo rotation is in progress.\n"));
    assert_eq!(agent_ca(&server, "finish"), idle);

    absent.kill();
    let output = run_ok(&server, "remora agent-ca rotate");
    let begun = agent_ca(&server, "status");
    let new = begun["next_root"].as_str().unwrap();
    let pending = json!({ "name": "absent", "role": "edge", "running": false, "can_rejoin": true });
    assert_eq!(begun, json!({ "root": old, "next_root": new, "moved": 2, "pending": [pending] }));
    for part in [old, new, "2 agents", "absent", "must join again"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert_eq!(agent_ca(&server, "rotate"), begun, "a repetition continues the rotation");

    assert_refused(&server, "finish", "have not moved to the new CA: absent.");
    let output = run_ok(&server, "remora agent-ca finish --force");
    assert!(output.starts_with(&format!("Root: {new}\nNo rotation")), "{output}");
    let finished = json!({ "root": new, "next_root": null, "moved": 0, "pending": [] });
    assert_eq!(agent_ca(&server, "finish"), finished);
    absent.start_again();
    await_write(&absent);
    await_write(&edge);
}

#[test]
fn the_operator_may_bring_a_key_on_p256_that_was_never_the_root() {
    let server = Agent::start(server_spec());
    let (first, second) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    write_key(&server.path("first.sec1"), &sec1_pem(&first));
    write_key(&server.path("first.pkcs8"), &first.serialize_pem());
    write_key(&server.path("second.pkcs8"), &second.serialize_pem());
    let idle = agent_ca(&server, "status");
    for algorithm in [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        write_key(&server.path("wrong"), &key.serialize_pem());
        assert_refused(&server, "rotate --key wrong", "P-256");
        // The server does not rely on the command's check.
        let request = json!({ "key": BASE64_STANDARD.encode(key.serialize_der()) });
        let answer = server.client().post("/admin/agent-ca/rotate", request.to_string()).unwrap();
        assert!(answer.status == 400 && answer.text().contains("P-256"), "{}", answer.text());
    }
    assert_eq!(agent_ca(&server, "status"), idle);

    let begun = agent_ca(&server, "rotate --key first.sec1");
    assert_eq!(agent_ca(&server, "rotate --key first.pkcs8"), begun, "both files have one key");
    assert_refused(&server, "rotate --key second.pkcs8", "another key is in progress");
    assert_eq!(agent_ca(&server, "finish")["root"], begun["next_root"]);
    assert_refused(&server, "rotate --key first.pkcs8", "is or was the root");

    let begun = agent_ca(&server, "rotate --key second.pkcs8");
    let finished = agent_ca(&server, "finish");
    assert_eq!(finished["root"], begun["next_root"]);
    assert_refused(&server, "rotate --key first.sec1", "is or was the root");
    assert_eq!(agent_ca(&server, "status"), finished);
}

#[test]
fn a_login_token_is_valid_until_the_rotation_is_finished() {
    let server = Agent::start(server_spec());
    let edge = start_edge("edge", &server);
    let root = r#"{"name": "root", "password": "rpw"}"#;
    for (path, body) in [
        ("user/add", root),
        ("role/add", r#"{"name": "root"}"#),
        ("user/grant", r#"{"user": "root", "role": "root"}"#),
        ("enable", "{}"),
    ] {
        let answer = server.client().post(&format!("/v3/auth/{path}"), body).unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }
    let login = |agent: &Agent| {
        let answer =
            await_status("a login", 200, || agent.client().post("/v3/auth/authenticate", root));
        answer.json()["token"].as_str().unwrap().to_owned()
    };
    let read = |agent: &Agent, token: &str| {
        agent.client().with_token(token).post("/v3/kv/range", r#"{"key": "YQ=="}"#)
    };
    await_status("the edge requires a login", 401, || read(&edge, "invalid"));

    let old = login(&server);
    agent_ca(&server, &format!("rotate --token={old}"));
    // This also puts the token into the cache of each agent.
    for agent in [&server, &edge] {
        assert_eq!(read(agent, &old).unwrap().status, 200, "{}", agent.spec.name);
    }
    agent_ca(&server, &format!("finish --token={old}"));
    for agent in [&server, &edge] {
        let answer = await_status("the old token is rejected", 401, || read(agent, &old));
        assert!(answer.text().contains("invalid auth token"), "{}", answer.text());
    }
    for new in [login(&server), login(&edge)] {
        for agent in [&server, &edge] {
            assert_eq!(read(agent, &new).unwrap().status, 200, "{}", agent.spec.name);
        }
    }
}

#[test]
fn the_secret_of_an_acl_token_stays_readable_and_a_restore_keeps_the_new_root() {
    let mut server = Agent::start(server_spec().with("acl: { enabled: true }"));
    let manager =
        await_status("the first token", 200, || server.client().put("/v1/acl/bootstrap", ""));
    let manager = manager.json()["SecretID"].as_str().unwrap().to_owned();
    let (client, flags) = (server.client().with_token(&manager), format!("--token={manager}"));
    let token = client.put("/v1/acl/token", r#"{"Description": "app"}"#).unwrap().json();
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    let assert_readable = |when: &str| {
        let read = await_status(when, 200, || client.get(&path)).json();
        assert_eq!(read["SecretID"].as_str(), Some(token["SecretID"].as_str().unwrap()), "{when}");
    };
    run_ok(&server, &format!("remora snapshot save before.snap {flags}"));
    assert_eq!(client.put("/v1/kv/later", "").unwrap().status, 200);

    rotate(&server, &flags);
    assert_readable("after one rotation");
    let root = rotate(&server, &flags);
    assert_readable("after two rotations");

    run_ok(&server, &format!("remora snapshot restore before.snap {flags}"));
    assert_eq!(client.get("/v1/kv/later").unwrap().status, 404);
    assert_readable("after the restore");
    server.kill();
    server.start_again();
    assert_readable("after a restart");
    assert_eq!(agent_ca(&server, &format!("status {flags}"))["root"], root);
}

/// Waits until the check has sent its credential again.
fn await_probe(server: &Client) {
    assert_eq!(server.delete("/v1/kv/probe").unwrap().status, 200);
    let answer = await_status("the check runs", 200, || server.get("/v1/kv/probe?raw"));
    assert_eq!(answer.text(), "credential");
}

#[test]
fn a_check_with_credentials_survives_at_an_edge_without_a_disk() {
    let server = Agent::start(server_spec());
    let mut edge = start_edge("edge", &server);
    // A body counts as a credential. The check writes it to a key, where the test can see it.
    let url = format!("http://{}/v1/kv/probe", server.spec.loopback.http());
    let check = json!({
        "Name": "probe", "HTTP": url, "Method": "PUT", "Body": "credential", "Interval": "1s",
    });
    let answer = edge.client().put("/v1/agent/check/register", check.to_string()).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    await_probe(&server.client());
    for _ in 0..2 {
        rotate(&server, "");
        await_probe(&server.client());
        // A clean stop would withdraw the check.
        edge.kill();
        edge.start_again();
        await_probe(&server.client());
    }
}

#[test]
fn a_backup_from_after_a_rotation_recovers_the_cluster_with_its_edge() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("api-ca.key");
    write_key(
        &key,
        &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
    );
    let key = key.display();
    let mut server = Agent::start(server_with_tls(&format!(", ca_key: {key}")));
    let edge = start_edge("edge", &server);
    let root = rotate(&server, "");
    edge.wait_for_log("the former root of the agents' CA is no longer trusted");
    run_ok(&server, "remora kv put color blue && remora snapshot save after.snap");

    server.kill();
    fs::remove_dir_all(server.path("data")).unwrap();
    let recover = "remora recover --data-dir data --backup after.snap --node server --yes";
    run_ok(&server, &format!("{recover} --key {key}"));
    server.start_again();
    assert_eq!(agent_ca(&server, "status")["root"], root);
    await_write(&edge);
    let color = await_status("a read", 200, || edge.client().get("/v1/kv/color?raw&consistent"));
    assert_eq!(color.text(), "blue");
}

#[test]
fn a_server_whose_api_certificate_depends_on_the_ca_refuses_to_rotate() {
    let server = Agent::start(server_with_tls(""));
    assert_refused(&server, "rotate", "http.tls.ca_key");
    assert_eq!(agent_ca(&server, "status")["next_root"], Value::Null);
}

#[test]
fn a_backup_from_before_a_rotation_is_reported_until_the_next() {
    let server = Agent::start(server_spec());
    let save = format!("remora snapshot save {}", server.path("backup").display());
    let status = || server.client().get("/status").unwrap().json();
    rotate(&server, "");
    assert_eq!(status()["backup_outdated"], false, "there is no backup");

    run_ok(&server, &save);
    rotate(&server, "");
    assert_eq!(status()["backup_age_s"], Value::Null);
    let report = run_ok(&server, "! remora status --check");
    assert!(report.contains("before the rotation"), "{report}");
    let metrics = server.client().get("/metrics").unwrap().text();
    let age = metrics.lines().find_map(|line| line.strip_prefix("remora_backup_age_seconds "));
    assert!(age.unwrap().parse::<u64>().unwrap() > 365 * 86_400, "{age:?}");

    run_ok(&server, &save);
    assert_eq!(status()["backup_outdated"], false);
}

#[test]
fn a_rotation_is_refused_while_a_removed_server_could_return() {
    let cluster = remora_testkit::Cluster::of(3);
    let leader = cluster.leader();
    let (server, removed) =
        (&cluster.servers[leader], &cluster.servers[(leader + 1) % 3].spec.name);
    run_ok(server, &format!("remora servers remove {removed}"));
    let id = remora_testkit::tokens().server.id();
    assert_refused(server, "rotate", &format!("remora join-token retire {id}"));
    run_ok(server, &format!("remora join-token retire {id}"));
    rotate(server, "");
}
