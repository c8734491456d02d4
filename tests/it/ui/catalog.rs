//! The web UI's pages of services, instances and nodes.

use remora_testkit::{Agent, AgentSpec, sandbox};

use super::play;

fn server_and_edge() -> (Agent, Agent) {
    let config = |id: &str| format!("services: [{{ name: web, id: {id}, port: 80 }}]");
    let server = Agent::start(AgentSpec::server("s1").with(&config("conf-s1")));
    let edge = AgentSpec::edge("e1", vec![server.spec.loopback.peer()]);
    (server, Agent::start(edge.with(&config("conf-e1"))))
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn large_catalogs_are_searched_sorted_and_paged_by_the_agent() {
    if !sandbox::enter() {
        return;
    }
    play("catalog", "tables", &[&Agent::start(AgentSpec::server("s1"))]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn dialogs_of_instances_state_what_then_happens() {
    if !sandbox::enter() {
        return;
    }
    let (server, mut edge) = server_and_edge();
    play("catalog", "instances", &[&server, &edge]);
    edge.kill();
    play("catalog", "dead_agent", &[&server]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn the_page_of_a_node_controls_it_as_far_as_agent_and_token_can() {
    if !sandbox::enter() {
        return;
    }
    let (server, edge) = server_and_edge();
    let join = vec![server.spec.loopback.peer()];
    let others =
        ["s2", "s3"].map(|name| Agent::start(AgentSpec::server(name).joining(join.clone())));
    play("catalog", "nodes", &[&server, &edge, &others[0]]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn six_services_fit_on_a_phone() {
    if !sandbox::enter() {
        return;
    }
    play("catalog", "phone", &[&Agent::start(AgentSpec::server("s1"))]);
}
