//! Apps that a scheduler runs: they outlive their agent, which reports on them without its servers.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Cluster, eventually, fails, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);
const NODE_CHECKS: &str = "/v1/health/node/host";

/// Returns a server, an edge with a data directory, and one without.
fn hosts(server: &Agent) -> [AgentSpec; 3] {
    let edge = || AgentSpec::edge("host", vec![server.spec.loopback.peer()]);
    [AgentSpec::server("host"), AgentSpec { server: true, role: "edge", ..edge() }, edge()]
}

fn put(agent: &Agent, path: &str, body: &Value) {
    let answer = agent.client().put(&format!("/v1/agent/{path}"), body.to_string()).unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
}

fn get(agent: &Agent, path: &str) -> String {
    agent.client().get(path).unwrap().text()
}

fn wait_until(agent: &Agent, path: &str, holds: impl Fn(&str) -> bool) {
    eventually(path, TIMEOUT, || {
        let text = agent.client().get(path)?.text();
        if holds(&text) { Ok(()) } else { Err(text) }
    });
}

/// Registers `web` with a TCP check, and returns its listener.
fn start_app(agent: &Agent, interval: &str) -> TcpListener {
    let app = TcpListener::bind((agent.spec.loopback.0, 8080)).unwrap();
    let check = json!({ "TCP": app.local_addr().unwrap(), "Interval": interval });
    put(agent, "service/register", &json!({ "Name": "web", "Port": 8080, "Check": check }));
    wait_until(agent, "/v1/health/service/web?passing", |rows| rows.contains("8080"));
    app
}

#[test]
fn a_clean_restart_changes_no_check() {
    for kind in 0..3 {
        let server = Agent::start(AgentSpec::server("server"));
        // The program is slower than the agent's start.
        let checks = json!([{ "ttl": "1h" }, { "args": ["sleep", "1"], "interval": "1h" }]);
        let config = format!("exec_checks: true\nservices: [{{ name: a, checks: {checks} }}]");
        let spec = hosts(&server)[kind].clone().with_cluster("presence_ttl: 1m").with(&config);
        let mut host = Agent::start(spec);
        // Without a data directory, an agent runs no program that it finds in the catalog.
        let checks = if host.spec.server {
            checks
        } else {
            json!([checks[0], { "ttl": "1h", "status": "passing" }])
        };
        put(&host, "service/register", &json!({ "Name": "b", "Checks": checks }));
        let alias = json!({ "Name": "c", "Check": { "AliasService": "a" } });
        put(&host, "service/register", &alias);
        let _app = start_app(&host, "1h");
        for check in ["service:a:1", "service:b:1"] {
            put(&host, &format!("check/pass/{check}"), &Value::Null);
        }
        wait_until(&host, NODE_CHECKS, |checks| !checks.contains("critical"));
        // Each row has the index of its last change.
        let before = get(&host, NODE_CHECKS);
        assert!(host.stop().success());
        if kind > 0 {
            assert!(
                !get(&server, "/status/catalog/instances?service=web")
                    .contains(r#""status":"left""#)
            );
        }
        host.start_again();
        assert_eq!(get(&host, NODE_CHECKS), before, "kind {kind}");
    }
}

#[test]
fn stopped_agents_expire_even_if_they_are_the_majority() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("max_expiry_pause: 1h"));
    let edges = ["a", "b", "c"].map(|name| {
        let spec = AgentSpec::edge(name, vec![server.spec.loopback.peer()]);
        Agent::start(spec.with("services: [{ name: web, port: 1 }]"))
    });
    edges.iter().for_each(|edge| edge.signal("-TERM"));
    wait_until(&server, "/v1/catalog/services", |services| !services.contains("web"));
    run_ok(&server, "remora status --check && remora checks --check");
}

#[test]
fn an_app_that_stops_before_its_agent_does_not_wait_for_the_ttl() {
    for is_drained in [false, true] {
        let server = Agent::start(AgentSpec::server("server"));
        let [.., edge] = hosts(&server);
        let mut host = Agent::start(edge.with_cluster("presence_ttl: 1h"));
        let app = start_app(&host, "24h");
        if is_drained {
            run_ok(&host, "remora drain");
        } else {
            drop(app);
        }
        assert!(host.stop().success());
        assert_eq!(get(&server, "/v1/health/service/web?passing").trim(), "[]");
    }
}

#[test]
fn every_report_has_the_latest_result_without_a_leader() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let [.., edge] = hosts(&server);
    let host = Agent::start(edge);
    let mut app = Some(start_app(&host, "1s"));
    put(&host, "service/register", &json!({ "Name": "c", "Check": { "AliasService": "web" } }));
    // First the catalog has a passing check, then a critical one.
    for fails in [true, false] {
        let has_failed = |text: &str| text.contains("refused");
        wait_until(&host, NODE_CHECKS, |checks| has_failed(checks) != fails);
        server.kill();
        drop(app.take());
        app = (!fails).then(|| TcpListener::bind((host.spec.loopback.0, 8080)).unwrap());
        for path in [
            "/v1/agent/checks",
            "/v1/agent/checks?filter=Status==critical",
            "/v1/agent/health/service/id/web",
            "/v1/agent/health/service/name/web",
            "/v1/agent/health/service/id/c",
            "/status/catalog/instances?service=web",
        ] {
            let is_current = |text: &str| (has_failed(text) && text.contains("critical")) == fails;
            wait_until(&host, path, is_current);
        }
        for command in ["checks", "checks web", "services web", "services web --json", "services"] {
            let output = run_ok(&host, &format!("remora {command}"));
            assert_eq!(output.contains("critical"), fails, "{command}: {output}");
        }
        server.start_again();
    }
}

#[test]
fn a_pod_is_ready_from_the_first_time_that_one_of_its_instances_passes() {
    let services = ["a", "b"].map(|name| json!({ "name": name, "checks": [{ "ttl": "1h" }] }));
    let host =
        Agent::start(AgentSpec::server("host").with(&format!("services: {}", json!(services))));
    assert!(fails(&host, "remora ready --instances").1.contains("has not passed yet"));
    for report in ["pass", "fail"] {
        put(&host, &format!("check/{report}/service:a"), &Value::Null);
        run_ok(&host, "remora ready --instances");
    }
}

#[test]
fn a_latch_keeps_only_its_own_pod_ready_through_a_restart_without_servers() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let mut pod = Agent::start(AgentSpec::edge("pod", vec![server.spec.loopback.peer()]));
    let probe = |uid| format!("POD_UID={uid} remora ready --instances --latch latch");
    run_ok(&pod, &(probe(1) + " --wait"));
    run_ok(&pod, &probe(3));
    server.kill();
    pod.kill();
    fails(&pod, &probe(1));
    pod.launch_again();
    run_ok(&pod, &(probe(1) + " --wait"));
    assert!(fails(&pod, &probe(2)).1.contains("not ready"));
}

#[test]
fn calls_reach_an_only_instance_that_has_restarted_or_is_drained() {
    let spec = AgentSpec::server("host").with_args(&["--sidecar"]);
    let ip = spec.loopback.0;
    let upstream =
        json!({ "service": "web", "listen": format!("{ip}:9000"), "connect_timeout": "1m" });
    let host = Agent::start(spec.with(&format!("upstreams: [{upstream}]")));
    let call = |app: &TcpListener| {
        let mut client = TcpStream::connect((ip, 9000)).unwrap();
        client.write_all(b"x").unwrap();
        app.set_nonblocking(true).unwrap();
        eventually("the call", TIMEOUT, || {
            // Probes send nothing.
            app.accept()
                .and_then(|(mut it, _)| it.read_exact(&mut [0]))
                .map_err(|it| it.to_string())
        });
    };
    call(&start_app(&host, "3s"));
    wait_until(&host, "/status", |status| status.contains("no healthy instance"));
    let app = TcpListener::bind((ip, 8080)).unwrap();
    call(&app);
    run_ok(&host, "remora drain");
    call(&app);
}

#[test]
fn an_edge_that_restarts_without_a_leader_runs_its_checks() {
    let mut cluster = Cluster::of(3);
    let spec = AgentSpec { server: true, role: "edge", ..AgentSpec::edge("host", cluster.peers()) };
    let mut host = Agent::start(spec.with_cluster("presence_ttl: 1m"));
    let url = format!("http://user:hunter2@{}/livez", cluster.servers[0].spec.loopback.http());
    put(
        &host,
        "service/register",
        &json!({ "Name": "b", "Check": { "HTTP": url, "Interval": "1h" } }),
    );
    let app = start_app(&host, "1s");
    wait_until(&cluster.servers[0], "/v1/health/service/web?passing", |rows| rows.contains("8080"));
    cluster.servers[1..].iter_mut().for_each(Agent::kill);
    host.stop();
    drop(app);
    host.launch_again();
    wait_until(&host, "/v1/agent/checks", |checks| checks.contains("refused"));
    cluster.servers[1].start_again();
    wait_until(&cluster.servers[0], NODE_CHECKS, |checks| checks.contains("refused"));
    run_ok(&cluster.servers[0], "grep -rq refused data && ! grep -rq hunter2 data");
}

#[test]
fn a_service_with_a_new_port_does_not_inherit_its_health() {
    let service =
        |port| format!("services: [{{ name: a, port: {port}, checks: [{{ ttl: 1h }}] }}]");
    let mut host = Agent::start(AgentSpec::server("host").with(&service(1)));
    put(&host, "check/pass/service:a", &Value::Null);
    host.stop();
    host.spec.extra = service(2);
    host.start_again();
    assert!(get(&host, NODE_CHECKS).contains("critical"));
}

#[test]
fn an_agent_with_a_long_ttl_holds_up_neither_its_successor_nor_the_expiry_pause() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = |name| AgentSpec::edge(name, vec![server.spec.loopback.peer()]);
    let mut first = Agent::start(edge("sync").with_cluster("presence_ttl: 24h"));
    let second = Agent::launch(edge("sync").with_cluster("presence_ttl: 24h"));
    second.wait_for_log("give each agent its own");
    first.kill();
    second.wait_ready();
    let others = ["a", "b"].map(|name| Agent::start(edge(name)));
    Agent::pause_all(&others);
    wait_until(&server, "/status", |status| status.contains(r#""paused_expiries":2"#));
}

#[test]
fn a_restart_does_not_bypass_the_threshold_of_a_check() {
    let spec = AgentSpec::server("host");
    let app = TcpListener::bind((spec.loopback.0, 8080)).unwrap();
    let check = json!({ "tcp": app.local_addr().unwrap(), "interval": "1h", "failures_before_critical": 9 });
    let mut host = Agent::start(spec.with(&format!("services: [{{ name: a, check: {check} }}]")));
    put(&host, "service/register", &json!({ "Name": "b", "Check": check }));
    wait_until(&host, NODE_CHECKS, |checks| !checks.contains("critical"));
    drop(app);
    host.stop();
    host.start_again();
    wait_until(&host, "/status/checks", |times| !times.contains("null"));
    assert!(!get(&host, "/v1/agent/checks").contains("critical"));
}

#[test]
fn a_drained_app_is_unhealthy_until_it_reports_to_the_next_agent() {
    let mut host = Agent::start(AgentSpec::server("host"));
    put(
        &host,
        "service/register",
        &json!({ "Name": "a", "Check": { "TTL": "1h", "Status": "passing" } }),
    );
    let status = |host: &Agent| host.client().get("/v1/agent/health/service/id/a").unwrap().status;
    for crashes in [false, true] {
        run_ok(&host, "remora drain");
        assert_eq!(status(&host), 503);
        if crashes {
            host.kill();
        } else {
            host.stop();
        }
        host.start_again();
        assert_eq!(status(&host), 503);
        put(&host, "check/pass/service:a", &Value::Null);
        assert_eq!(status(&host), 200);
    }
}

#[test]
fn a_threshold_continues_from_a_result_that_the_catalog_lacks() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let [_, edge, _] = hosts(&server);
    let mut host = Agent::start(edge.with_cluster("presence_ttl: 1m"));
    let address = SocketAddr::from((host.spec.loopback.0, 8080));
    let app = TcpListener::bind(address).unwrap();
    let check = json!({ "TCP": address, "Interval": "1s", "SuccessBeforePassing": 900 });
    put(&host, "service/register", &json!({ "Name": "a", "Check": check }));
    wait_until(&host, NODE_CHECKS, |checks| !checks.contains("critical"));
    server.kill();
    drop(app);
    wait_until(&host, "/v1/agent/checks", |checks| checks.contains("critical"));
    host.stop();
    let _app = TcpListener::bind(address).unwrap();
    server.start_again();
    host.start_again();
    assert!(get(&host, NODE_CHECKS).contains("critical"));
}
