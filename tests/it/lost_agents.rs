//! What an upstream does while no agent vouches for its instances.

use std::io::Read as _;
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
