//! What a check's result means: a timeout is weak evidence, and a result belongs to an address.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Client, run_ok, wait_until};

/// Serves every path with 200, but `/health` with what `health` returns. None: it never responds.
fn start_app(ip: Ipv4Addr, health: impl Fn() -> Option<u16> + Send + Sync + 'static) {
    let (listener, health) = (TcpListener::bind((ip, 8080)).unwrap(), Arc::new(health));
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let health = health.clone();
            thread::spawn(move || {
                let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = Vec::from_iter(lines.by_ref().take_while(|line| !line.is_empty()));
                let is_probe = head.first().is_some_and(|line| line.starts_with("GET /health"));
                let Some(status) = (if is_probe { health() } else { Some(200) }) else {
                    return lines.for_each(drop);
                };
                let rest = "Content-Length: 0\r\nConnection: close\r\n\r\n";
                let _ = (&stream).write_all(format!("HTTP/1.1 {status} X\r\n{rest}").as_bytes());
            });
        }
    });
}

fn check_of_web(agent: &Agent) -> Value {
    agent.client().get("/v1/health/checks/web").unwrap().json()[0].clone()
}

#[test]
fn an_upstream_fails_open_only_if_the_last_answer_of_an_instance_was_yes() {
    let spec = AgentSpec::server("host");
    let ip = spec.loopback.0;
    let answer = Arc::new(Mutex::new(Some(200)));
    start_app(ip, {
        let answer = answer.clone();
        move || *answer.lock().unwrap()
    });
    let check =
        json!({ "http": format!("http://{ip}:8080/health"), "interval": "100ms", "timeout": "2s" });
    let upstream = json!({ "service": "web", "listen": format!("{ip}:9000"), "protocol": "http" });
    let config =
        format!("services: [{{ name: web, port: 8080, check: {check} }}]\nupstreams: [{upstream}]");
    let mut host = Agent::start(spec.with(&config));
    let call = || Client::new(&format!("{ip}:9000")).get("/").unwrap().status;
    let change = |host: &Agent, status: Option<u16>, expected: u16| {
        *answer.lock().unwrap() = status;
        let output = status.map_or("timeout".to_owned(), |status| format!(": {status}"));
        wait_until(&output, || check_of_web(host)["Output"].as_str().unwrap().contains(&output));
        wait_until(&format!("calls get {expected} after {status:?}"), || call() == expected);
    };
    let reports = |host: &Agent| run_ok(host, "remora status || true").contains("fails open");

    change(&host, Some(200), 200);
    change(&host, None, 200);
    wait_until("the status says so", || reports(&host));
    assert_eq!(call(), 200);
    run_ok(&host, "remora maint --enable --service web");
    wait_until("maintenance counts", || call() == 503);
    run_ok(&host, "remora maint --disable --service web");
    for expected in [200, 503] {
        host.stop();
        host.start_again();
        wait_until("the new agent has probed", || {
            !host.client().get("/status/checks").unwrap().text().contains("null")
        });
        assert_eq!(call(), expected, "after a restart");
        change(&host, Some(503), 503);
        change(&host, None, 503);
        assert!(!reports(&host));
    }
}

#[test]
fn a_probe_that_fails_before_the_agent_has_synced_changes_no_check() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let spec = AgentSpec::edge("host", vec![server.spec.loopback.peer()]);
    let (ip, api) = (spec.loopback.0, spec.loopback.http().to_string());
    start_app(ip, move || {
        let lookup = Client::new(&api).get("/v1/catalog/services?stale");
        Some(if lookup.is_ok_and(|it| it.status == 200) { 200 } else { 503 })
    });
    let check =
        json!({ "http": format!("http://{ip}:8080/health"), "interval": "1h", "timeout": "1m" });
    let config = format!("services: [{{ name: web, port: 8080, check: {check} }}]");
    let mut host = Agent::start(spec.with_cluster("presence_ttl: 10m").with(&config));
    wait_until("it passes", || check_of_web(&server)["Status"] == "passing");
    host.stop();
    let before = check_of_web(&server);
    server.stop();
    host.launch_again();
    host.wait_for_log("the check is now critical");
    server.start_again();
    host.wait_ready();
    assert_eq!(check_of_web(&server), before);
}

#[test]
fn an_instance_that_moves_does_not_keep_its_results() {
    let host = Agent::start(AgentSpec::server("host"));
    let put = |path: &str, body: Value| {
        let response = host.client().put(&format!("/v1/agent/{path}"), body.to_string()).unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    };
    let ttl = json!({ "TTL": "1h" });
    for (change, expected) in [
        (json!({ "Tags": ["new"], "Check": ttl }), "passing"),
        (json!({ "Address": host.spec.loopback.0, "Check": ttl }), "passing"),
        (json!({ "Address": "10.0.0.9", "Check": ttl }), "critical"),
        (json!({ "Port": 81, "Check": ttl }), "critical"),
        (json!({ "Port": 81 }), "critical"),
        (json!({ "Port": 81, "Check": { "TTL": "1h", "Status": "warning" } }), "warning"),
    ] {
        let mut service = json!({ "Name": "web", "Port": 80 });
        put("service/register", json!({ "Name": "web", "Port": 80, "Check": ttl }));
        put("check/pass/service:web", Value::Null);
        service.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        put("service/register", service);
        assert_eq!(check_of_web(&host)["Status"], expected, "{change}");
        let own = host.client().get("/v1/agent/checks").unwrap().json();
        assert_eq!(own["service:web"]["Status"], expected, "{change}");
    }
}
