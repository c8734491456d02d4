//! What the agent reports to systemd.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, eventually};

/// Returns the notifications up to the first that contains `text`.
fn receive_until(socket: &UnixDatagram, text: &str) -> String {
    let mut all = String::new();
    let mut buffer = [0; 4096];
    while !all.contains(text) {
        let len = socket.recv(&mut buffer).unwrap_or_else(|error| panic!("{text}: {error}: {all}"));
        all += &format!("{}\n", String::from_utf8_lossy(&buffer[..len]));
    }
    all
}

#[test]
fn a_unit_is_ready_only_with_its_cluster_and_a_healthy_app() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let before = format!("export NOTIFY_SOCKET={}", path.display());
    let server = AgentSpec::server("server");
    let spec = |name| AgentSpec {
        before: before.clone(),
        ..AgentSpec::edge(name, vec![server.loopback.peer()])
    };
    let app = spec("app")
        .with("services: [{ name: web, checks: [{ id: up, ttl: 1h }] }]")
        .with("run: { command: [sleep, infinity] }");

    let mut edge = Agent::launch(spec("edge"));
    assert!(!receive_until(&socket, "STATUS=starting: ").contains("READY"));
    let _server = Agent::start(server);
    assert!(receive_until(&socket, "STATUS=edge; leader: server").contains("READY=1"));
    edge.signal("-HUP");
    assert!(receive_until(&socket, "READY=1").contains("RELOADING=1\nMONOTONIC_USEC="));
    assert!(edge.stop().success());
    receive_until(&socket, "STOPPING=1");

    let mut app = Agent::launch(app);
    assert!(!receive_until(&socket, "a check of the app is critical").contains("READY"));
    assert_eq!(app.client().put("/v1/agent/check/pass/up", "").unwrap().status, 200);
    receive_until(&socket, "READY=1");
    app.stop();
    receive_until(&socket, "STOPPING=1");
}

#[test]
fn a_reload_does_not_make_a_starting_unit_ready() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let before = format!("export NOTIFY_SOCKET={}", path.display());
    let spec = AgentSpec { before, ..AgentSpec::server("server") }
        .with("services: [{ name: web, checks: [{ id: up, ttl: 1h }] }]")
        .with("run: { command: [sh, -c, \"trap '' HUP; exec sleep infinity\"] }");
    let mut agent = Agent::launch(spec);
    receive_until(&socket, "a check of the app is critical");
    agent.signal("-HUP");
    eventually("the config is reloaded", Duration::from_secs(60), || {
        let log = agent.log();
        if log.contains("config reloaded") { Ok(()) } else { Err(log) }
    });
    agent.stop();
    let sent = receive_until(&socket, "STOPPING=1");
    assert!(!sent.contains("READY") && !sent.contains("RELOADING"), "{sent}");
}
