//! What an edge does for its apps while all servers are down.

use std::path::Path;
use std::thread;

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, Client, fails, run, run_ok, wait_until};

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
    assert!(status().contains("which the catalog lacks: instance app"), "{}", status());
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
fn no_command_reports_a_pending_change_as_done() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let commands = [
        "register --name web --port 80",
        "maint --enable",
        "drain",
        "maint --disable",
        "deregister web",
    ];
    for command in commands {
        run_ok(&edge, &format!("remora {command}"));
    }
    server.kill();
    for command in commands {
        let (code, error) = fails(&edge, &format!("remora {command} > /dev/null"));
        assert!(code == Some(3) && error.contains("pending"), "{command}: {code:?} {error}");
    }
    let printed = run_ok(&edge, "remora register --json --name db --port 1; test $? = 3");
    assert!(printed.contains(r#""db""#), "{printed}");
}

#[test]
fn a_reload_during_an_outage_is_pending_only_if_it_changes_the_catalog() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    server.kill();
    run_ok(&edge, "remora reload");
    run_ok(&edge, "echo 'services: [{ name: web, port: 80 }]' >> remora.yaml");
    let (code, error) = fails(&edge, "remora reload > /dev/null");
    assert!(code == Some(3) && error.contains("pending"), "{code:?} {error}");
}

#[test]
fn a_command_waits_for_a_pending_change_through_a_short_outage() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    server.pause();
    thread::scope(|scope| {
        scope.spawn(|| run_ok(&edge, "remora register --name web --port 80"));
        wait_until("the change is pending", || has_pending_changes(&edge));
        server.resume();
    });
    assert_eq!(server.client().get("/v1/catalog/service/web").unwrap().json()[0]["Node"], "edge");
}

#[test]
fn a_command_waits_for_a_pending_change_without_the_right_to_read_the_agent() {
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let bootstrap = server.client().put("/v1/acl/bootstrap", "").unwrap().json();
    let manager = server.client().with_token(bootstrap["SecretID"].as_str().unwrap());
    let token = create_token(&manager, "web");
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let command = format!("CONSUL_HTTP_TOKEN={token} remora register --name web --port 80");
    server.pause();
    thread::scope(|scope| {
        scope.spawn(|| run_ok(&edge, &command));
        wait_until("the change is pending", || has_pending_changes(&edge));
        server.resume();
    });
    assert_eq!(manager.get("/v1/catalog/service/web").unwrap().json()[0]["Node"], "edge");
}

fn has_pending_changes(agent: &Agent) -> bool {
    agent.client().get("/status").unwrap().json()["changes_pending"] == true
}

/// Starts an edge with a data directory, and waits until it has stored its catalog.
fn start_edge_with_disk(server: &Agent, dir: &Path) -> Agent {
    let spec = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let config = format!("role: edge\ndata_dir: {}", dir.join("data").display());
    let edge = Agent::start(spec.with(&config));
    wait_until("the catalog is stored", || dir.join("data/catalog").exists());
    edge
}

fn restart_during_the_outage(edge: &mut Agent) {
    edge.launch_again();
    wait_until("it listens", || edge.client().get("/v1/status/leader").is_ok());
}

#[test]
fn an_edge_that_restarts_during_an_outage_keeps_registrations_and_results() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let dir = tempfile::tempdir().unwrap();
    let mut edge = start_edge_with_disk(&server, dir.path());
    let put = |edge: &Agent, path: &str, body: &str| {
        let response = edge.client().put(&format!("/v1/agent/{path}"), body).unwrap();
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    };
    let register = |edge: &Agent, id: &str| {
        let body = json!({ "ID": id, "Name": "web", "Check": { "TTL": "10m" } });
        put(edge, "service/register", &body.to_string());
        put(edge, &format!("check/pass/service:{id}"), "");
    };
    for id in ["untouched", "removed", "failed"] {
        register(&edge, id);
    }
    assert!(edge.stop().success());
    server.kill();

    restart_during_the_outage(&mut edge);
    register(&edge, "new");
    put(&edge, "service/deregister/removed", "");
    put(&edge, "check/fail/service:failed", "");
    edge.kill();
    restart_during_the_outage(&mut edge);
    register(&edge, "newer");

    server.start_again();
    let ids = |query: &str| {
        let rows = server.client().get(&format!("/v1/health/service/web{query}")).unwrap().json();
        let ids = rows.as_array().unwrap().iter().map(|row| row["Service"]["ID"].as_str().unwrap());
        Vec::from_iter(ids).join(" ")
    };
    wait_until("the healthy ones are listed", || ids("?passing") == "new newer untouched");
    assert_eq!(ids(""), "failed new newer untouched");
}

#[test]
fn an_edge_that_restarts_during_an_outage_trusts_no_caller_if_acls_were_enabled() {
    let mut server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let bootstrap = server.client().put("/v1/acl/bootstrap", "").unwrap().json();
    let dir = tempfile::tempdir().unwrap();
    let mut edge = start_edge_with_disk(&server, dir.path());
    server.kill();
    edge.kill();
    restart_during_the_outage(&mut edge);
    let manager = edge.client().with_token(bootstrap["SecretID"].as_str().unwrap());
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(register(&manager, "app", "web"), 500));
        assert_eq!(register(&edge.client(), "app", "web"), 500);
    });
}

#[test]
fn changes_without_a_token_are_discarded_if_acls_were_enabled_meanwhile() {
    for restarts_again in [false, true] {
        let mut server = Agent::start(AgentSpec::server("server"));
        let dir = tempfile::tempdir().unwrap();
        let mut edge = start_edge_with_disk(&server, dir.path());
        edge.stop();
        edge.spec.extra += "\nservices: [{ name: configured }]";
        edge.start_again();
        for id in ["removed", "replaced"] {
            let check = json!({ "TCP": server.spec.loopback.http(), "Interval": "1s" });
            let body = json!({ "ID": id, "Name": "web", "Check": check }).to_string();
            assert_eq!(edge.client().put("/v1/agent/service/register", body).unwrap().status, 200);
        }
        edge.stop();
        run_ok(&server, "remora acl enable --default-policy allow");
        server.kill();

        restart_during_the_outage(&mut edge);
        for id in ["new", "replaced", "configured"] {
            assert_eq!(register(&edge.client(), id, "rogue"), 200, "{id}");
        }
        let removal = edge.client().put("/v1/agent/service/deregister/removed", "").unwrap();
        assert_eq!(removal.status, 200);
        if restarts_again {
            edge.kill();
            restart_during_the_outage(&mut edge);
        }
        server.start_again();
        edge.wait_for_log("discarding pending changes");
        // It follows whatever the edge had to send.
        assert_eq!(register(&edge.client(), "last", "web"), 200);
        let node = server.client().get(&format!("/v1/catalog/node/{}", edge.spec.name));
        let node = node.unwrap().json();
        let services = node["Services"].as_object().unwrap().iter();
        let services =
            services.map(|(id, row)| format!("{id}={}", row["Service"].as_str().unwrap()));
        let mut services = Vec::from_iter(services);
        services.sort();
        assert_eq!(services.join(" "), "configured=configured last=web removed=web replaced=web");
        wait_until("their checks run again", || {
            let passing = server.client().get("/v1/health/service/web?passing").unwrap().json();
            passing.as_array().unwrap().len() == 3
        });
    }
}

#[test]
#[ignore = "needs dig"]
fn a_dns_query_waits_for_the_first_catalog() {
    let server = Agent::start(AgentSpec::server("server"));
    server.pause();
    let edge = Agent::launch(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    wait_until("it listens", || edge.client().get("/livez").is_ok());
    let address = format!("@{}", edge.spec.loopback.0);
    let ask = |transport, timeout| {
        let query = [&address, "-p", "8600", "+tries=1", transport, timeout, "server.node.remora"];
        run("dig", &query).unwrap_or_default()
    };
    thread::scope(|scope| {
        let waiting = ["+notcp", "+tcp"].map(|it| scope.spawn(move || ask(it, "+timeout=30")));
        assert!(!ask("+notcp", "+timeout=1").contains("status:"));
        server.resume();
        for query in waiting {
            assert!(query.join().unwrap().contains("status: NOERROR"));
        }
    });
}

#[test]
#[ignore = "needs dig"]
fn dns_answers_from_the_stored_catalog_and_marks_it_stale() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let node = json!({ "Node": "a", "Address": "10.0.0.1", "Service": { "Service": "db" } });
    assert_eq!(server.client().put("/v1/catalog/register", node.to_string()).unwrap().status, 200);
    let dir = tempfile::tempdir().unwrap();
    let mut edge = start_edge_with_disk(&server, dir.path());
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
