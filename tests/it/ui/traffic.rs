//! The overview and the upstreams in a browser. The checks are in `traffic.py`.

use remora_testkit::{Agent, AgentSpec, Cluster, sandbox};

use super::play;

#[test]
#[ignore = "needs namespaces and Chromium"]
fn an_outage_shows_its_requests_and_errors_whatever_the_protocol() {
    if !sandbox::enter() {
        return;
    }
    let spec = AgentSpec::server("outage");
    let ip = spec.loopback.0;
    let agent = Agent::start(spec.with(&format!(
        "services: [{{ name: refusing, address: {ip}, port: 1 }}]\n\
         upstreams:\n\
         - {{ service: absent, listen: \"{ip}:9000\", protocol: http }}\n\
         - {{ service: absent, listen: \"{ip}:9001\", protocol: tcp }}\n\
         - {{ service: absent, listen: \"{ip}:9002\", protocol: udp }}\n\
         - {{ service: refusing, listen: \"{ip}:9003\", protocol: http }}\n\
         - {{ service: refusing, listen: \"{ip}:9004\", protocol: tcp }}\n\
         - {{ service: refusing, listen: \"{ip}:9005\", protocol: udp }}"
    )));
    play("traffic", "outage", &[&agent]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn problems_stand_under_their_cause_and_instances_are_ejected_and_readmitted() {
    if !sandbox::enter() {
        return;
    }
    let spec = AgentSpec::server("controls");
    let ip = spec.loopback.0;
    let server = Agent::start(spec.with(&format!(
        "upstreams:\n\
         - {{ service: pair, listen: \"{ip}:9000\", protocol: http }}\n\
         - {{ service: many, tag: blue, listen: \"{ip}:9001\" }}"
    )));
    play("traffic", "controls", &[&server]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn a_dead_server_comes_first_with_the_services_that_it_took_down() {
    if !sandbox::enter() {
        return;
    }
    let mut cluster = Cluster::with(3, |index, spec| {
        if index == 2 { spec.with("services: [{ name: mail, port: 25 }]") } else { spec }
    });
    cluster.servers[2].kill();
    play("traffic", "dead_server", &[&cluster.servers[0]]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn all_counts_of_problems_agree() {
    if !sandbox::enter() {
        return;
    }
    play("traffic", "problem_counts", &[&Agent::start(AgentSpec::server("s1"))]);
}
