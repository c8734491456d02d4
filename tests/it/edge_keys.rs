//! Edges that hold only the keys in use, by a setting or for lack of memory, without ACLs.

use std::fs;
use std::path::Path;

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, wait_until};

use crate::edge_policies::Etcdctl;
use crate::limits;

/// Returns an edge that renders the key `web/color` into a file.
fn edge_of(server: &Agent, file: &Path) -> AgentSpec {
    let template = json!({ "contents": r#"{{ key("web/color") }}"#, "destination": file });
    AgentSpec::edge("edge", vec![server.spec.loopback.peer()])
        .with(&format!("templates: [{template}]\nservices: [{{ name: web, port: 80 }}]"))
}

fn put(agent: &Agent, key: &str, value: &str) {
    assert_eq!(agent.client().put(&format!("/v1/kv/{key}"), value).unwrap().status, 200);
}

fn get(agent: &Agent, key: &str) -> String {
    agent.client().get(&format!("/v1/kv/{key}?raw")).unwrap().text()
}

pub fn holds_all_keys(agent: &Agent) -> bool {
    agent.client().get("/status").unwrap().json()["holds_all_keys"] == true
}

#[test]
fn the_setting_changes_no_response() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "web/color", "blue");
    put(&server, "other", "1");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("color");
    let edge = Agent::start(edge_of(&server, &file).with_cluster("keys: in_use"));
    assert!(!holds_all_keys(&edge));
    assert_eq!(fs::read_to_string(&file).unwrap(), "blue");
    put(&edge, "web/color", "red");
    wait_until("the file follows", || fs::read_to_string(&file).unwrap() == "red");
    for path in ["kv/other", "kv/missing", "kv/?keys", "kv/?recurse", "session/list"] {
        let [own, servers] = [&edge, &server].map(|it| it.client().get(&format!("/v1/{path}")));
        let (own, servers) = (own.unwrap(), servers.unwrap());
        assert_eq!((own.status, own.text()), (servers.status, servers.text()), "{path}");
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn readers_and_apps_do_not_notice_when_the_keys_outgrow_the_memory() {
    const MEMORY: usize = 192 << 20;
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "web/color", "blue");
    put(&server, "size", "1");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("color");
    let before = format!("ulimit -d {} || exit 1\nexport TOKIO_WORKER_THREADS=2", MEMORY >> 10);
    let edge = Agent::start(AgentSpec { before, ..edge_of(&server, &file) });
    assert!(holds_all_keys(&edge));
    let client = edge.client();
    let first = client.get("/v1/kv/size").unwrap();
    let path = format!("/v1/kv/size?raw&index={}&wait=5m", first.header("x-consul-index").unwrap());
    let blocked = std::thread::spawn(move || client.get(&path).unwrap().text());
    let mut watch = Etcdctl::watch(&edge, "", "web/color");
    watch.wait_until_open(&server.client());

    let value = "v".repeat(limits::KV_VALUE);
    for n in 0..MEMORY / 2 / value.len() {
        put(&server, &format!("large/{n}"), &value);
    }
    wait_until("the edge drops the keys", || !holds_all_keys(&edge));
    put(&edge, "size", "2");
    put(&edge, "web/color", "green");
    assert_eq!(blocked.join().unwrap(), "2");
    watch.wait_for("green");
    wait_until("the file follows", || fs::read_to_string(&file).unwrap() == "green");
    assert_eq!(get(&edge, "large/0"), value);
    let healthy = server.client().get("/v1/health/service/web?passing").unwrap().json();
    assert_eq!(healthy.as_array().unwrap().len(), 1);
}
