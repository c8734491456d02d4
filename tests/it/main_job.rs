//! Each part of an agent's main job, from end to end, with no other program than Python and a shell.
//! The modules on each subject go further, many of them with real clients.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use remora_testkit::{Agent, AgentSpec, App, Client, Cluster, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);

fn wait_for<T: PartialEq<E> + Debug, E>(
    what: &str,
    expected: E,
    observe: impl Fn() -> Result<T, String>,
) {
    eventually(what, TIMEOUT, || {
        let actual = observe()?;
        if actual == expected { Ok(()) } else { Err(format!("{actual:?}")) }
    });
}

fn edge_of(server: &Agent) -> AgentSpec {
    AgentSpec::edge("edge", vec![server.spec.loopback.peer()])
}

fn put(agent: &Agent, key: &str, value: &str) {
    wait_for("the write succeeds", "true", || {
        Ok(agent.client().put(&format!("/v1/kv/{key}"), value)?.text().trim().to_owned())
    });
}

fn read_file(agent: &Agent, name: &str) -> Result<String, String> {
    fs::read_to_string(agent.path(name)).map_err(|error| format!("{name}: {error}"))
}

/// Returns the addresses of `web.service.remora`.
fn look_up_by_dns(agent: &Agent) -> Result<Vec<String>, String> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii("web.service.remora.").unwrap(), RecordType::A));
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(&query.to_vec().unwrap(), (agent.spec.loopback.0, 8600)).unwrap();
    let mut buffer = [0; 512];
    let len = socket.recv(&mut buffer).map_err(|error| error.to_string())?;
    let response = Message::from_vec(&buffer[..len]).unwrap();
    Ok(response.answers.iter().map(|record| record.data.to_string()).collect())
}

/// Returns the addresses of the healthy instances of `web`.
fn look_up_by_http(agent: &Agent) -> Result<Vec<String>, String> {
    let rows = agent.client().get("/v1/health/service/web?passing")?.json();
    let addresses = rows.as_array().unwrap().iter().map(|row| &row["Node"]["Address"]);
    Ok(addresses.map(|address| address.as_str().unwrap().to_owned()).collect())
}

#[test]
fn a_cluster_keeps_its_data_and_takes_writes_after_its_leader_has_crashed() {
    let mut cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    put(&edge, "before", "1");

    let leader = cluster.leader();
    cluster.servers.remove(leader).kill();

    put(&edge, "after", "2");
    for agent in cluster.servers.iter().chain([&edge]) {
        wait_for("it has both keys", serde_json::json!(["after", "before"]), || {
            Ok(agent.client().get("/v1/kv/?keys&stale")?.json())
        });
    }
}

#[test]
fn an_app_is_found_by_dns_and_http_until_its_heartbeats_stop() {
    let server = Agent::start(AgentSpec::server("server"));
    let spec = edge_of(&server);
    let address = spec.loopback.0.to_string();
    let spec = spec.with_cluster(&format!("advertise: {address}"));
    let mut edge = Agent::start(spec.with("services: [{ name: web, port: 8080 }]"));
    for agent in [&server, &edge] {
        wait_for("DNS has the instance", [address.as_str()], || look_up_by_dns(agent));
        wait_for("HTTP has the instance", [address.as_str()], || look_up_by_http(agent));
    }

    edge.kill();

    wait_for("DNS has no instance", 0, || Ok(look_up_by_dns(&server)?.len()));
    assert_eq!(look_up_by_http(&server), Ok(Vec::new()));
}

#[test]
fn calls_are_balanced_over_the_healthy_instances() {
    let spec = AgentSpec::server("server");
    let ip = spec.loopback.0;
    let _one = App::start("one", ip, 8081);
    let mut two = App::start("two", ip, 8082);
    let instance = |port| {
        let check =
            format!("{{ http: \"http://{ip}:{port}/who\", interval: 200ms, timeout: 30s }}");
        format!("{{ name: web, id: web-{port}, port: {port}, checks: [{check}] }}")
    };
    let agent = Agent::start(spec.with(&format!(
        "services: [{}, {}]\nupstreams: [{{ service: web, listen: \"{ip}:9000\", protocol: http }}]",
        instance(8081),
        instance(8082),
    )));
    let upstream = Client::new(&format!("{ip}:9000"));
    let responders = || -> Result<BTreeSet<String>, String> {
        (0..20).map(|_| Ok(upstream.get("/who")?.text())).collect()
    };
    wait_for("both instances get calls", BTreeSet::from(["one".into(), "two".into()]), responders);

    two.kill();

    wait_for("its check fails", 1, || Ok(look_up_by_http(&agent)?.len()));
    assert_eq!(responders(), Ok(BTreeSet::from(["one".into()])));
}

#[test]
fn a_file_follows_its_key_and_is_reloaded() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "color", "blue");
    let dir = server.path("");
    let _edge = Agent::start(edge_of(&server).with(&format!(
        "templates: [{{ contents: \"color={{{{ key('color') }}}}\", destination: {dir}/app.conf, \
         reload: [cp, {dir}/app.conf, {dir}/loaded] }}]",
        dir = dir.display(),
    )));
    assert_eq!(read_file(&server, "app.conf").unwrap(), "color=blue");

    put(&server, "color", "green");

    wait_for("the reload has seen the new file", "color=green", || read_file(&server, "loaded"));
}

#[test]
fn an_app_gets_its_keys_is_restarted_when_they_change_and_stops_with_its_agent() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "app/COLOR", "blue");
    let app =
        "trap 'echo stopped >> $0; exit 0' TERM; echo $COLOR >> $0; while :; do sleep 0.1; done";
    let mut edge = Agent::start(edge_of(&server).with(&format!(
        "run: {{ command: [sh, -c, \"{app}\", {}], env: [app/], on_change: restart }}",
        server.path("events").display(),
    )));
    wait_for("the app runs", "blue\n", || read_file(&server, "events"));

    put(&server, "app/COLOR", "green");
    wait_for("the app is restarted", "blue\nstopped\ngreen\n", || read_file(&server, "events"));

    assert!(edge.stop().success(), "{}", edge.log());
    assert_eq!(read_file(&server, "events").unwrap(), "blue\nstopped\ngreen\nstopped\n");
}
