//! The traffic and the files of all agents in a browser. The checks are in `cluster_view.py`.

use remora_testkit::{Agent, AgentSpec, App, sandbox};

use super::play;

#[test]
#[ignore = "needs namespaces and Chromium"]
fn a_server_shows_the_calls_and_files_of_an_edge() {
    if !sandbox::enter() {
        return;
    }
    let spec = AgentSpec::server("s1");
    let (ip, peer) = (spec.loopback.0, spec.loopback.peer());
    let _app = App::start("api", ip, 8080);
    let server =
        Agent::start(spec.with(&format!("services: [{{ name: api, address: {ip}, port: 8080 }}]")));
    let dir = tempfile::tempdir().unwrap();
    let spec = AgentSpec::edge("shop-1", vec![peer]);
    let (ip, file) = (spec.loopback.0, dir.path().join("shop.conf"));
    let edge = Agent::start(spec.with(&format!(
        "services: [{{ name: shop, port: 1 }}]\n\
         upstreams:\n\
         - {{ service: api, listen: \"{ip}:9000\", protocol: http }}\n\
         - {{ service: absent, listen: \"{ip}:9001\", protocol: http }}\n\
         templates: [{{ contents: \"{{{{ key_or('shop/size', '1') | int }}}}\", destination: {} }}]",
        file.display()
    )));
    play("cluster_view", "calls_and_files", &[&server, &edge]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn the_map_stays_legible_with_200_services() {
    if !sandbox::enter() {
        return;
    }
    play("cluster_view", "large_map", &[&Agent::start(AgentSpec::server("s1"))]);
}
