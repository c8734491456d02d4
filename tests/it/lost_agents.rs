//! What an upstream does while no agent vouches for its instances.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, App, Client, wait_until};

use crate::run_process::TIMEOUT;

fn spec_of_caller(server: &Agent, protocol: &str) -> AgentSpec {
    let spec = AgentSpec::edge("caller", vec![server.spec.loopback.peer()]);
    let listen = format!("{}:9000", spec.loopback.0);
    spec.with(&format!(
        "upstreams: [{{ service: db, listen: \"{listen}\", protocol: {protocol} }}]"
    ))
}

fn register(server: &Agent, node: &serde_json::Value) {
    assert_eq!(server.client().put("/v1/catalog/register", node.to_string()).unwrap().status, 200);
}

#[test]
fn the_instance_of_a_lost_agent_is_tried_until_its_address_is_taken() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let ip = spec.loopback.0;
    let _app = App::start("db", ip, 8080);
    let service = format!("services: [{{ name: db, address: {ip}, port: 8080 }}]");
    let mut callee = Agent::start(spec.with(&service));
    let caller = Agent::start(spec_of_caller(&server, "http"));
    let upstream = Client::new(&format!("{}:9000", caller.spec.loopback.0));
    let call = || upstream.get("/who").unwrap().status;
    assert_eq!(call(), 200);

    callee.kill();
    caller.wait_for_log("tries those whose agents are lost");
    assert_eq!(call(), 200);
    let calls = || server.client().get("/status/cluster/traffic").unwrap().json()["calls"].clone();
    wait_until("the traffic view warns", || {
        let row = &calls()[0];
        row["hosts_failing_open"] == 1 && row["level"] == "warning"
    });

    register(&server, &json!({ "Node": "successor", "Address": ip }));
    wait_until("the address gets no calls", || call() == 503);
}

#[test]
fn a_lost_agents_port_gets_no_calls_once_it_has_refused_one() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let ip = spec.loopback.0;
    let service = format!("services: [{{ name: db, address: {ip}, port: 8080 }}]");
    let mut callee = Agent::start(spec.with(&service));
    let caller = Agent::start(spec_of_caller(&server, "http"));
    let upstream = Client::new(&format!("{}:9000", caller.spec.loopback.0));
    let call = || upstream.get("/who").unwrap().status;
    callee.kill();
    caller.wait_for_log("tries those whose agents are lost");
    assert_eq!(call(), 502);
    let _stranger = App::start("mail", ip, 8080);
    assert_eq!(call(), 503);
    assert_eq!(caller.client().get("/status").unwrap().json()["upstreams"][0]["state"], "ejected");
    callee.launch_again();
    wait_until("the agent vouches for the port again", || call() == 200);
}

#[test]
fn a_returning_agents_instance_is_tried_until_its_first_probe_unless_it_had_failed() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let (ip, dir) = (spec.loopback.0, tempfile::tempdir().unwrap());
    let _app = App::start("db", ip, 8080);
    let (hold, failure) = (dir.path().join("hold"), dir.path().join("failure"));
    let probe = format!(
        "while test -e {}; do sleep 0.1; done; test ! -e {} || exit 2",
        hold.display(),
        failure.display()
    );
    let check = json!({ "exec": ["sh", "-c", probe], "interval": "1s", "timeout": "5m" });
    let service =
        format!("services: [{{ name: db, address: {ip}, port: 8080, checks: [{check}] }}]");
    let mut callee = Agent::start(spec.with(&service));
    let caller = Agent::start(spec_of_caller(&server, "http"));
    let upstream = Client::new(&format!("{}:9000", caller.spec.loopback.0));
    let call = || upstream.get("/who").unwrap().status;
    let is_agent_alive = || {
        let checks = caller.client().get("/v1/health/node/callee?stale").unwrap().json();
        let mut checks = checks.as_array().unwrap().iter();
        checks.any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing")
    };
    wait_until("the instance is healthy", || call() == 200);

    // The probe fails after the first return, and so before the second loss.
    for expected in [200, 503] {
        callee.kill();
        wait_until("the agent is lost", || !is_agent_alive());
        std::fs::write(&hold, "").unwrap();
        callee.launch_again();
        wait_until("the agent is back", is_agent_alive);
        for _ in 0..20 {
            assert_eq!(call(), expected);
        }
        std::fs::write(&failure, "").unwrap();
        std::fs::remove_file(&hold).unwrap();
        wait_until("the probe has failed", || call() == 503);
    }
}

#[test]
fn a_returning_agents_instance_is_tried_until_its_app_reports_again() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let ip = spec.loopback.0;
    let _app = App::start("db", ip, 8080);
    let service = json!({ "name": "db", "address": ip, "port": 8080, "checks": [{ "ttl": "5m" }] });
    let mut callee = Agent::start(spec.with(&format!("services: [{service}]")));
    let caller = Agent::start(spec_of_caller(&server, "http"));
    let upstream = Client::new(&format!("{}:9000", caller.spec.loopback.0));
    let call = || upstream.get("/who").unwrap().status;
    let checks = || caller.client().get("/v1/health/node/callee?stale").unwrap().text();
    let report = |callee: &Agent, result: &str| {
        let response = callee.client().put(&format!("/v1/agent/check/{result}/service:db"), "");
        assert_eq!(response.unwrap().status, 200);
    };
    report(&callee, "pass");
    wait_until("the instance is healthy", || call() == 200);
    callee.kill();
    wait_until("the agent is lost", || checks().contains("critical"));
    callee.launch_again();
    wait_until("the agent is back", || checks().contains("since the agent returned"));
    assert_eq!(call(), 200);
    report(&callee, "fail");
    wait_until("the app has said no", || call() == 503);
}

#[test]
fn a_lost_agents_instance_is_tried_after_a_replica_that_has_served_beside_it() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let (ip, replica_ip) = (spec.loopback.0, server.spec.loopback.0);
    let _apps = [App::start("lost", ip, 8080), App::start("replica", replica_ip, 8080)];
    let service = json!({ "Service": "db", "Port": 8080 });
    register(&server, &json!({ "Node": "replica", "Address": replica_ip, "Service": service }));
    let service = format!("services: [{{ name: db, address: {ip}, port: 8080 }}]");
    let mut callee = Agent::start(spec.with(&service));
    let caller = Agent::start(spec_of_caller(&server, "http"));
    let rows =
        || caller.client().get("/status").unwrap().json()["upstreams"].as_array().unwrap().len();
    wait_until("both are used", || rows() == 2);
    callee.kill();
    wait_until("only the replica is used", || rows() == 1);

    let removal = json!({ "Node": "replica" }).to_string();
    assert_eq!(server.client().put("/v1/catalog/deregister", removal).unwrap().status, 200);
    let upstream = Client::new(&format!("{}:9000", caller.spec.loopback.0));
    wait_until("the other is tried", || upstream.get("/who").unwrap().text().contains("lost"));
}

#[test]
fn a_lost_agents_instance_that_another_has_replaced_is_not_tried_again() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let (old_ip, new_ip) = (spec.loopback.0, server.spec.loopback.0);
    let _apps = [App::start("old", old_ip, 8080), App::start("new", new_ip, 8080)];
    let service = format!("services: [{{ name: db, address: {old_ip}, port: 8080 }}]");
    let mut callee = Agent::start(spec.with(&service));
    let caller = Agent::start(spec_of_caller(&server, "http"));
    let upstream = Client::new(&format!("{}:9000", caller.spec.loopback.0));
    let call = || upstream.get("/who").unwrap();
    callee.kill();
    caller.wait_for_log("tries those whose agents are lost");

    let service = json!({ "Service": "db", "Port": 8080 });
    register(&server, &json!({ "Node": "new", "Address": new_ip, "Service": service }));
    wait_until("the new primary gets the calls", || call().text().contains("new"));
    let removal = json!({ "Node": "new" }).to_string();
    assert_eq!(server.client().put("/v1/catalog/deregister", removal).unwrap().status, 200);
    wait_until("no instance gets calls", || call().status == 503);
}

#[test]
fn a_connection_to_a_lost_agents_app_outlasts_its_node_until_a_better_instance_comes() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 0s"));
    let spec = AgentSpec::edge("callee", vec![server.spec.loopback.peer()]);
    let ip = spec.loopback.0;
    let database = TcpListener::bind((ip, 5432)).unwrap();
    let service = format!("services: [{{ name: db, address: {ip}, port: 5432 }}]");
    let mut callee = Agent::start(spec.with(&service));
    let caller = Agent::start(spec_of_caller(&server, "tcp, drain: 1s"));
    callee.kill();
    caller.wait_for_log("tries those whose agents are lost");
    let mut connection = TcpStream::connect((caller.spec.loopback.0, 9000)).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (mut accepted, _) = database.accept().unwrap();

    let removal = json!({ "Node": "callee" }).to_string();
    assert_eq!(server.client().put("/v1/catalog/deregister", removal).unwrap().status, 200);
    wait_until("the upstream is empty", || {
        caller.client().get("/status").unwrap().json()["upstreams"][0]["state"] == "none"
    });
    accepted.write_all(b"x").unwrap();
    assert_eq!(connection.read(&mut [0]).unwrap(), 1);

    let service = json!({ "Service": "db", "Port": 5433 });
    register(&server, &json!({ "Node": "new", "Address": ip, "Service": service }));
    let end = connection.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{end:?}");
}

#[test]
fn a_connection_that_the_stored_catalog_has_misdirected_ends_at_the_sync() {
    let server = Agent::start(AgentSpec::server("server"));
    let ip = server.spec.loopback.0;
    let _databases = [5432, 5433].map(|port| TcpListener::bind((ip, port)).unwrap());
    let promote = |port: u16| {
        let service = json!({ "Service": "db", "Port": port });
        register(&server, &json!({ "Node": "primary", "Address": ip, "Service": service }));
    };
    promote(5432);
    let dir = tempfile::tempdir().unwrap();
    // With a longer time than the test's, no other rule can end the connection.
    let spec = spec_of_caller(&server, "tcp, drain: 1h");
    let mut caller =
        Agent::start(spec.with(&format!("role: edge\ndata_dir: {}", dir.path().display())));
    wait_until("the catalog is stored", || dir.path().join("catalog").exists());
    caller.kill();
    promote(5433);

    server.pause();
    caller.launch_again();
    let is_connected = || {
        let status = caller.client().get("/status").map(|it| it.json());
        status.is_ok_and(|it| it["upstreams"][0]["active"] == 1)
    };
    wait_until("it listens", || caller.client().get("/livez").is_ok());
    let mut connection = TcpStream::connect((caller.spec.loopback.0, 9000)).unwrap();
    wait_until("the former primary has the connection", is_connected);
    server.resume();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let end = connection.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{end:?}");
}
