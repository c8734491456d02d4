//! Commands that outlast an outage end at a denial.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, Loopback, Process, fails, paths, run_ok, wait_until};

use crate::edge_policies::create_token;
use crate::follow_consul::setup::{TOKEN, put};

const UNKNOWN_TOKEN: &str = "5b0ef2b6-6f4c-4b5e-9d55-0c1f3a7e8d21";

fn secured_server() -> Agent {
    let spec = AgentSpec::server("server").with("acl: { enabled: true, default_policy: deny }");
    let server = Agent::start(spec);
    put(&server.client(), "/v1/acl/bootstrap", json!({ "BootstrapSecret": TOKEN }));
    server
}

#[test]
fn commands_wait_for_an_unknown_token_but_not_for_a_missing_permission() {
    let server = secured_server();
    let rules = r#"key_prefix "" { policy = "read" }"#;
    let reader = create_token(&server.client().with_token(TOKEN), "reader", rules);
    for command in [
        "remora snapshot restore --if-empty backup.snap --wait 2s",
        "remora servers resize --prefix server- --replicas 1 --timeout 2s",
        "remora kubernetes login --wait 2s",
    ] {
        for flags in [String::new(), format!("--token {reader}")] {
            let (code, stderr) = fails(&server, &format!("{command} {flags}"));
            assert_eq!(code, Some(1), "{command} {flags}: {stderr}");
            assert!(stderr.contains("permission denied"), "{command} {flags}: {stderr}");
            assert!(!stderr.contains("waiting: permission"), "{command} {flags}: {stderr}");
        }
    }
    let mut command = Command::new(paths::program());
    command.args(["kubernetes", "login", "--wait", "10m", "--token", UNKNOWN_TOKEN]);
    command.env("REMORA_HTTP_ADDR", server.spec.loopback.http());
    let mut waiting = Process::spawn(command.stderr(Stdio::piped()));
    let mut lines = BufReader::new(waiting.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("waiting: the token is invalid")));
}

#[test]
fn render_does_without_an_unreachable_agent_but_not_without_one_that_denies() {
    let (server, nobody) = (secured_server(), Loopback::new());
    fs::write(server.path("node.j2"), "node: {{ env('REMORA_NODE', '') }}").unwrap();
    let offline = run_ok(&server, &format!("remora render node.j2 --http-addr {}", nobody.http()));
    assert_eq!(offline.trim(), "node:");
    let (code, stderr) = fails(&server, &format!("remora render node.j2 --token {UNKNOWN_TOKEN}"));
    assert!(code == Some(1) && stderr.contains("the token is invalid"), "{stderr}");
}

#[test]
fn an_export_fails_only_if_it_lacks_keys() {
    let server = secured_server();
    let rules = r#"key_prefix "app/a" { policy = "read" }"#;
    let reader = create_token(&server.client().with_token(TOKEN), "reader", rules);
    let export = format!("remora kv export app/ --token {reader}");
    run_ok(&server, &format!("remora kv put app/a 1 --token {TOKEN}; {export}"));
    run_ok(&server, &format!("remora kv put app/b 2 --token {TOKEN}"));
    let (code, stderr) = fails(&server, &format!("{export} > keys.json"));
    assert!(code == Some(1) && stderr.contains("the export is incomplete"), "{stderr}");
    assert!(fs::read_to_string(server.path("keys.json")).unwrap().contains("app/a"));

    let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    let policies = json!({ "Policies": [{ "Name": "reader" }] });
    put(&server.client().with_token(TOKEN), anonymous, policies);
    run_ok(&server, "remora kv export app/a");
    let (code, stderr) = fails(&server, "remora kv export app/ > keys.json");
    assert!(code == Some(1) && stderr.contains("the export is incomplete"), "{stderr}");
}

/// Reads one request, and responds with the status and no body.
fn respond(stream: &TcpStream, status: &str) -> io::Result<()> {
    let (mut reader, mut writer) = (BufReader::new(stream), stream);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let line = line?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length: ") {
            length = value.parse().unwrap();
        }
    }
    reader.read_exact(&mut vec![0; length])?;
    write!(writer, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}

#[test]
fn a_watch_reconnects_after_an_outage_but_not_after_a_denial() {
    let agent = Loopback::new();
    let listener = TcpListener::bind(agent.http()).unwrap();
    std::thread::spawn(move || {
        let statuses = ["200 OK", "503 Service Unavailable", "403 Forbidden"];
        for (status, stream) in statuses.into_iter().zip(listener.incoming().flatten()) {
            respond(&stream, status).unwrap();
        }
    });
    let mut command = Command::new(paths::program());
    command.args(["kv", "watch", "a", "--http-addr", &agent.http()]);
    let mut watch = Process::spawn(command.stderr(Stdio::piped()));
    wait_until("the end of the watch", || watch.try_wait().unwrap().is_some());
    let stderr = io::read_to_string(watch.stderr.take().unwrap()).unwrap();
    assert_eq!(watch.wait().unwrap().code(), Some(1), "{stderr}");
    assert!(stderr.contains("reconnecting") && stderr.contains("denied access"), "{stderr}");
}
