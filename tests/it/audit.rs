//! The audit log: the caller and the target of each request, and whether it was allowed.

use std::fs;
use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, eventually};

use crate::edge_policies::RestrictedCluster;

pub fn lines(log: &Path) -> Vec<Value> {
    let text = fs::read_to_string(log).unwrap();
    // The last line may be incomplete.
    let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    complete.map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Waits for `count` lines about a path, and returns the last one. The response to a read does not
/// wait for a stalled log.
fn wait_for_lines(log: &Path, path: &str, count: usize) -> Value {
    eventually(path, Duration::from_secs(60), || {
        let mut found = lines(log);
        found.retain(|line| line["path"] == path);
        let len = found.len();
        found.pop().filter(|_| len >= count).ok_or_else(|| format!("{len} lines"))
    })
}

/// Returns the last line about a path, without what differs from run to run.
fn last(log: &Path, path: &str) -> Value {
    let mut line = wait_for_lines(log, path, 1);
    let line = line.as_object_mut().unwrap();
    assert!(line.remove("time").unwrap().as_str().unwrap().ends_with('Z'));
    assert!(line.remove("from").unwrap().as_str().unwrap().contains(':'));
    Value::Object(line.clone())
}

#[test]
fn each_request_is_logged_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut spec = AgentSpec::server("audited").with("acl: { enabled: true }");
    spec.http = format!("listen: [\"{}\"], audit_log: {}", spec.loopback.http(), log.display());
    let server = Agent::start(spec);
    let management = "00000001-2222-3333-4444-555555555555";
    let secret = "00000002-2222-3333-4444-555555555555";
    let first = format!(r#"{{"BootstrapSecret": "{management}"}}"#);
    let first = server.client().put("/v1/acl/bootstrap", first).unwrap().json();
    let client = server.client().with_token(management);
    let token = format!(r#"{{"SecretID": "{secret}"}}"#);
    let token = client.put("/v1/acl/token", token).unwrap().json();

    client.put(&format!("/v1/kv/app/db?token={management}"), "a password").unwrap();
    let written = json!({"token": first["AccessorID"], "method": "PUT", "path": "/v1/kv/app/db",
        "keys": ["app/db"], "status": 200, "allowed": true});
    assert_eq!(last(&log, "/v1/kv/app/db"), written);

    assert_eq!(server.client().with_token(secret).get("/v1/kv/app/db").unwrap().status, 403);
    let denied = json!({"token": token["AccessorID"], "method": "GET", "path": "/v1/kv/app/db",
        "keys": ["app/db"], "status": 403, "allowed": false});
    wait_for_lines(&log, "/v1/kv/app/db", 2);
    assert_eq!(last(&log, "/v1/kv/app/db"), denied);

    // etcd's status for a call without credentials says that the request is wrong.
    let range = json!({"key": "YXBwLw==", "range_end": "YXBwMA=="}).to_string();
    let status = server.client().post("/v3/kv/range", range).unwrap().status;
    let nobody = json!({"method": "POST", "path": "/v3/kv/range", "keys": ["app/..app0"],
        "range": true, "status": status, "allowed": false});
    assert_eq!(last(&log, "/v3/kv/range"), nobody);

    let accessor = token["AccessorID"].as_str().unwrap();
    assert_eq!(last(&log, "/v1/acl/token")["targets"], json!([format!("token:{accessor}")]));
    let instance = r#"{"Node": "n7", "Address": "127.0.0.9", "Service": {"Service": "pay"}}"#;
    client.put("/v1/catalog/register", instance).unwrap();
    client.put("/v1/agent/service/register", r#"{"Name": "web"}"#).unwrap();
    client.post("/v3/auth/user/grant", r#"{"user": "ada", "role": "root"}"#).unwrap();
    for (path, targets) in [
        ("/v1/catalog/register", json!(["node:n7", "instance:n7/pay"])),
        ("/v1/agent/service/register", json!(["instance:audited/web"])),
        ("/v3/auth/user/grant", json!(["user:ada", "user-role:root"])),
    ] {
        assert_eq!(last(&log, path)["targets"], targets, "{path}");
    }

    client.put("/v1/kv/id/%FF", "").unwrap();
    assert_eq!(last(&log, "/v1/kv/id/%FF")["keys"], json!(["id/\\xff"]));

    let text = fs::read_to_string(&log).unwrap();
    assert!(!text.contains(management) && !text.contains(secret) && !text.contains("password"));

    let moved = dir.path().join("audit.log.1");
    fs::rename(&log, moved).unwrap();
    eventually("a new file", Duration::from_secs(60), || {
        server.client().get("/v1/status/leader")?;
        if log.exists() { Ok(()) } else { Err("only the old one".to_owned()) }
    });
    assert_eq!(last(&log, "/v1/status/leader")["allowed"], true);
}

#[test]
fn rejected_requests_have_short_lines_and_applied_writes_have_complete_ones() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut spec = AgentSpec::server("audited").with("acl: { enabled: true }");
    spec.http = format!("listen: [\"{}\"], audit_log: {}", spec.loopback.http(), log.display());
    let server = Agent::start(spec);
    let management = "00000001-2222-3333-4444-555555555555";
    let bootstrap = json!({ "BootstrapSecret": management }).to_string();
    assert_eq!(server.client().put("/v1/acl/bootstrap", bootstrap).unwrap().status, 200);

    // As text, the keys of etcd's transaction exceed the limit of a line. As bytes, they do not.
    let key = |number: u8, len: usize| {
        BASE64_STANDARD.encode([vec![0xff; len - 1], vec![number]].concat())
    };
    let puts = (0..60).map(|number| json!({"request_put": {"key": key(number, 10_000)}}));
    let etcd = json!({ "success": puts.collect::<Value>() }).to_string();
    let sets = (0..60).map(|number| {
        json!({"KV": {"Verb": "set", "Key": format!("{number}{}", "x".repeat(1000)), "Value": ""}})
    });
    let consul = sets.collect::<Value>().to_string();
    for (method, path, body, first) in [
        ("POST", "/v3/kv/txn", &etcd, "\\xff".repeat(256) + "…(10000 bytes)"),
        ("PUT", "/v1/txn", &consul, format!("0{}…(1001 bytes)", "x".repeat(255))),
    ] {
        server.client().request(method, path, Some(body.as_bytes())).unwrap();
        let line = last(&log, path);
        assert_eq!((&line["allowed"], &line["keys_omitted"]), (&json!(false), &json!(28)));
        assert_eq!(line["keys"][0], first);
        assert!(line.to_string().len() < 64 * 1024, "{path}");

        let client = server.client().with_token(management);
        assert_eq!(client.request(method, path, Some(body.as_bytes())).unwrap().status, 200);
        let line = last(&log, path);
        assert_eq!(line["keys"].as_array().unwrap().len(), 60, "{path}");
        assert!(line["keys_omitted"].is_null() && !line.to_string().contains('…'), "{path}");
    }

    server.client().get(&format!("/v1/kv/{}", "x".repeat(30_000))).unwrap();
    let line = last(&log, &format!("/v1/kv/{}…(30007 bytes)", "x".repeat(4096 - 7)));
    assert_eq!(line["keys"], json!(["x".repeat(256) + "…(30000 bytes)"]));
}

#[test]
fn a_server_logs_the_requests_that_an_edge_passes_on() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let agents = RestrictedCluster::start_with(|mut spec| {
        if spec.server {
            spec.http =
                format!("listen: [\"{}\"], audit_log: {}", spec.loopback.http(), log.display());
        }
        spec
    });
    let client = agents.edge.client().with_token(&agents.app);
    client.post("/v3/kv/range", json!({"key": "YXBwLw=="}).to_string()).unwrap();
    let line = wait_for_lines(&log, "/v3/kv/range", 1);
    assert_eq!((&line["keys"], &line["allowed"]), (&json!(["app/"]), &json!(false)));
    assert!(line["from"].as_str().unwrap().starts_with("agent 2 at 127."), "{line}");
    assert!(line["token"].is_string(), "{line}");
}

#[test]
fn each_outage_of_the_log_is_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut spec = AgentSpec::server("audited");
    spec.http = format!("listen: [\"{}\"], audit_log: {}", spec.loopback.http(), log.display());
    let server = Agent::start(spec);
    for outages in 1..=2 {
        for (device, message) in [("full", "lines are lost"), ("null", "is written again")] {
            fs::remove_file(&log).unwrap();
            std::os::unix::fs::symlink(Path::new("/dev").join(device), &log).unwrap();
            eventually(message, Duration::from_secs(60), || {
                server.client().get("/v1/status/leader")?;
                let count = server.log().matches(message).count();
                if count >= outages { Ok(()) } else { Err(format!("{count} times")) }
            });
            server.client().get("/v1/status/leader").unwrap();
            assert_eq!(server.log().matches(message).count(), outages);
        }
    }
}

#[test]
fn a_log_that_cannot_be_opened_stops_the_start() {
    let mut spec = AgentSpec::server("audited");
    spec.http = format!("listen: [\"{}\"], audit_log: /nowhere/audit.log", spec.loopback.http());
    let mut agent = Agent::launch(spec);
    assert!(!agent.ended().success());
    assert!(agent.log().contains("http.audit_log: /nowhere/audit.log: "), "{}", agent.log());
}
