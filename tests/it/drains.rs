//! A drain takes a node out of service, visibly and until it is ended.

use remora_testkit::{Agent, AgentSpec, fails, run_ok, wait_until};

fn start_edge(server: &Agent) -> Agent {
    let spec = AgentSpec::edge("host", vec![server.spec.loopback.peer()]);
    Agent::start(spec.with_cluster("presence_ttl: 10m").with("services: [{ name: web, port: 1 }]"))
}

fn is_listed(server: &Agent) -> bool {
    server.client().get("/v1/health/service/web?passing").unwrap().text().contains("host")
}

#[test]
fn a_lasting_drain_is_reported_and_one_command_ends_it() {
    let server = Agent::start(AgentSpec::server("server"));
    let host = start_edge(&server);
    let is_reported = |at: &Agent| run_ok(at, "remora status || true").contains("node is drained");
    run_ok(&host, "remora drain");
    assert!(!is_listed(&server));
    assert!(run_ok(&host, "remora maint").contains("remora drain"));
    wait_until("both agents report it", || is_reported(&host) && is_reported(&server));
    run_ok(&host, "remora maint --disable");
    assert!(is_listed(&server) && !is_reported(&host));
    wait_until("the server no longer does", || !is_reported(&server));
}

#[test]
fn a_drain_and_its_end_are_kept_through_an_outage() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let host = start_edge(&server);
    for (command, expected) in [("remora drain", false), ("remora maint --disable", true)] {
        server.kill();
        assert_eq!(fails(&host, &format!("{command} > /dev/null")).0, Some(3));
        assert!(run_ok(&host, "remora maint 2>&1").contains("what is pending"));
        server.start_again();
        wait_until(command, || is_listed(&server) == expected);
    }
}
