//! What an edge does for its apps while all servers are down.

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, Client, run, wait_until};

fn register(client: &Client, id: &str, name: &str) -> u16 {
    let body = json!({ "ID": id, "Name": name, "Port": 80 }).to_string();
    client.put("/v1/agent/service/register", body).unwrap().status
}

fn create_token(manager: &Client, service: &str) -> String {
    let token = json!({ "ServiceIdentities": [{ "ServiceName": service }] }).to_string();
    manager.put("/v1/acl/token", token).unwrap().json()["SecretID"].as_str().unwrap().to_owned()
}

#[test]
fn a_pending_registration_is_shown_and_protected_and_reaches_the_catalog() {
    let mut server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let bootstrap = server.client().put("/v1/acl/bootstrap", "").unwrap().json();
    let secret = bootstrap["SecretID"].as_str().unwrap();
    let manager = server.client().with_token(secret);
    let tokens = ["web", "db"].map(|service| create_token(&manager, service));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let [web, db] = tokens.map(|token| edge.client().with_token(&token));
    server.kill();

    assert_eq!(register(&web, "app", "web"), 200);
    assert_eq!(web.get("/v1/agent/service/app").unwrap().json()["Service"], "web");
    let status = || edge.client().with_token(secret).get("/status").unwrap().text();
    assert!(status().contains("which the catalog lacks: app"), "{}", status());
    assert_eq!(register(&web, "other", "db"), 403);
    assert_eq!(register(&db, "app", "db"), 403);
    assert_eq!(db.put("/v1/agent/service/deregister/app", "").unwrap().status, 403);

    server.start_again();
    wait_until("the catalog has it", || {
        manager.get("/v1/health/service/web?passing").unwrap().text().contains(r#""app""#)
    });
    wait_until("nothing is pending", || !status().contains("pending changes"));
}

#[test]
#[ignore = "needs dig"]
fn dns_answers_from_the_stored_catalog_and_marks_it_stale() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let node = json!({ "Node": "a", "Address": "10.0.0.1", "Service": { "Service": "db" } });
    assert_eq!(server.client().put("/v1/catalog/register", node.to_string()).unwrap().status, 200);
    let dir = tempfile::tempdir().unwrap();
    let spec = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let config = format!("role: edge\ndata_dir: {}", dir.path().join("data").display());
    let mut edge = Agent::start(spec.with(&config));
    wait_until("the catalog is stored", || dir.path().join("data/catalog").exists());
    server.kill();
    edge.kill();
    edge.launch_again();

    let address = format!("@{}", edge.spec.loopback.0);
    let ask = || run("dig", &[&address, "-p", "8600", "db.service.remora"]).unwrap_or_default();
    wait_until("DNS answers", || ask().contains("10.0.0.1"));
    assert!(ask().contains("EDE: 3 "), "{}", ask());
    server.start_again();
    wait_until("the answer is current", || {
        let answer = ask();
        answer.contains("10.0.0.1") && !answer.contains("EDE")
    });
}
