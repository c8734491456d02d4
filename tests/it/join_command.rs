//! `exec=COMMAND` in `cluster.join`.

use std::fs;

use remora_testkit::{Agent, AgentSpec, wait_until};

fn status(agent: &Agent) -> String {
    agent.client().get("/status").map(|status| status.text()).unwrap_or_default()
}

#[test]
fn a_failing_command_shows_in_the_status_and_runs_again_until_the_agent_has_joined() {
    let server = Agent::start(AgentSpec::server("server"));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("servers");
    let edge = Agent::launch(AgentSpec::edge("edge", vec![format!("exec=cat {}", file.display())]));
    wait_until("the status has the error", || status(&edge).contains("No such file"));
    // The port is the default one.
    fs::write(&file, format!("{}\n", server.spec.loopback.0)).unwrap();
    edge.wait_ready();
    assert!(!status(&edge).contains("cluster.join"));
}

#[test]
fn a_command_that_hangs_does_not_delay_other_entries_or_the_stop() {
    let server = Agent::start(AgentSpec::server("server"));
    let join = vec!["exec=sleep 600".to_owned(), server.spec.loopback.peer()];
    let mut edge = Agent::start(AgentSpec::edge("edge", join));
    assert!(!edge.log().contains("in cluster.join"), "it was ready before the timeout");
    assert!(edge.stop().success());
}

#[test]
fn a_server_joins_by_a_command_and_does_not_publish_its_arguments() {
    let first = Agent::start(AgentSpec::server("first"));
    let join = vec![format!("exec=env KEY=s3cret echo {}", first.spec.loopback.peer())];
    let second = Agent::start(AgentSpec::server("second").joining(join));
    let servers = second.client().get("/admin/servers").unwrap().text();
    assert!(servers.contains("first") && !servers.contains("s3cret"), "{servers}");
}
