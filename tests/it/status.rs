//! `remora status`, `checks` and `top` as scripts and operators use them.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Loopback, paths, run, run_ok};

use crate::terminal::IN_TERMINAL;

/// Returns the exit codes of `status --check` and `checks --check`.
fn codes(agent: &Agent, flags: &str) -> String {
    let script = "for c in status checks; do code=0; \
                  remora $c --check FLAGS > /dev/null 2>&1 || code=$?; printf %s $code; done";
    run_ok(agent, &script.replace("FLAGS", flags))
}

fn register_external(agent: &Agent, node_status: &str) {
    let node = json!({
        "Node": "db-host", "Address": "192.0.2.1", "Service": { "Service": "db", "Port": 5432 },
        "Check": { "CheckID": "ping", "Name": "ping", "Status": node_status, "Output": "no route" },
    });
    let response = agent.client().put("/v1/catalog/register", node.to_string()).unwrap();
    assert_eq!(response.status, 200);
}

#[test]
fn the_exit_code_follows_the_health_and_what_the_token_may_see() {
    let server = Agent::start(AgentSpec::server("s1"));
    for (status, expected) in [("passing", "00"), ("warning", "11"), ("critical", "22")] {
        register_external(&server, status);
        assert_eq!(codes(&server, ""), expected);
        assert_eq!(codes(&server, "--json"), expected);
    }
    let page = run_ok(&server, "remora status");
    assert!(page.starts_with("CRITICAL  Node db-host is failing"), "{page}");
    assert!(page.contains("| no route\n          - service db: no healthy instance"), "{page}");
    assert!(!page.contains("holds_all_keys"), "{page}");
    assert!(run_ok(&server, "remora status --verbose").contains("holds_all_keys"));
    let nobody = Loopback::new();
    assert_eq!(codes(&server, &format!("--http-addr {}", nobody.http())), "33");

    run_ok(&server, "remora acl enable; remora acl bootstrap --json > first");
    let first: Value = serde_json::from_slice(&fs::read(server.path("first")).unwrap()).unwrap();
    assert_eq!(codes(&server, &format!("--token {}", first["SecretID"].as_str().unwrap())), "22");
    assert_eq!(codes(&server, ""), "33");
    assert_eq!(codes(&server, "--token wrong"), "33");
    let hidden = server.client().get("/status/problems").unwrap().json();
    assert_eq!((&hidden["complete"], &hidden["problems"]), (&json!(false), &json!([])));
}

#[test]
fn an_advised_command_works_as_printed() {
    let server = Agent::start(AgentSpec::server("s1"));
    for name in ["a;echo hi;b", "--it's"] {
        let service = json!({ "Name": name, "Port": 1, "Check": { "TTL": "1h" } }).to_string();
        let response = server.client().put("/v1/agent/service/register", &service).unwrap();
        assert_eq!(response.status, 200);
    }
    let page =
        run_ok(&server, &format!("remora status --http-addr {}", server.spec.loopback.http()));
    let commands: Vec<_> = page.lines().filter_map(|line| line.trim().strip_prefix("$ ")).collect();
    assert_eq!(commands.len(), 2, "{page}");
    let nobody = Loopback::new();
    for (command, name) in commands.into_iter().zip(["--it's", "a;echo hi;b"]) {
        let checks = run_ok(&server, &format!("REMORA_HTTP_ADDR={} {command}", nobody.http()));
        assert!(checks.starts_with(&format!("critical  {name} on s1")), "{command}: {checks}");
    }
}

#[test]
fn top_scrolls_to_the_last_service() {
    let server = Agent::start(AgentSpec::server("s1"));
    fs::write(server.path("in_terminal.py"), IN_TERMINAL).unwrap();
    for n in 10..40 {
        let service =
            json!({ "Name": format!("web-{n}{}", "x".repeat(90)), "Port": 1 }).to_string();
        let response = server.client().put("/v1/agent/service/register", &service).unwrap();
        assert_eq!(response.status, 200);
    }
    let script = r"python3 in_terminal.py 'q quit' '\x1b[F' web-39 q -- remora top --interval 1h";
    let frames = run_ok(&server, script);
    let (first, scrolled) = frames.split_once("q quit").unwrap();
    assert!(first.contains("Services (lines 1-") && !first.contains("web-39"), "{first:?}");
    assert!(scrolled.contains("leader"), "the servers stay: {scrolled:?}");
    assert!(scrolled.contains("HEALTH"), "long names leave room: {scrolled:?}");
}

#[test]
fn an_agent_of_an_older_release_is_diagnosed_by_the_command() {
    let loopback = Loopback::new();
    let listener = TcpListener::bind(loopback.http()).unwrap();
    let status = json!({ "node": "s1", "id": 1, "leader": 1, "voters": [1], "board": [], "members": [
        { "id": 1, "name": "s1", "role": "server", "alive": true },
        { "id": 2, "name": "e1", "role": "edge", "alive": false },
    ] });
    let services = json!([{ "name": "web", "passing": 0, "warning": 0, "critical": 1,
                            "maintenance": 0, "nodes": 1, "tags": [] }]);
    thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (code, body) = match head[0].split(' ').nth(1) {
                Some("/status") => (200, &status),
                Some("/status/services") => (200, &services),
                _ => (404, &Value::Null),
            };
            write!(stream, "HTTP/1.1 {code} \r\nConnection: close\r\n\r\n{body}").unwrap();
        }
    });
    let page = run(paths::program(), &["status", "--http-addr", &loopback.http()]).unwrap();
    assert!(page.starts_with("CRITICAL  Service web: no healthy instance"), "{page}");
    assert!(page.contains("node e1: edge is unreachable"), "{page}");
}
