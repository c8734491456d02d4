//! Requests to the API that queue at the sockets of an agent while a service manager restarts it.

use std::fs;
use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::Path;

use remora_testkit::{Agent, AgentSpec, send_signal, wait_for_process_state};

/// Runs the agent below a manager that keeps its sockets, and writes its process id to `pidfile`.
pub fn with_service_manager(spec: AgentSpec, pidfile: &Path) -> AgentSpec {
    let manager = concat!(env!("CARGO_MANIFEST_DIR"), "/it/clients/service_manager.py");
    AgentSpec { before: format!("exec python3 {manager} {} \"$@\"", pidfile.display()), ..spec }
}

fn send(agent: &Agent, method_and_path: &str, body: &str) -> TcpStream {
    let (address, length) = (agent.spec.loopback.http(), body.len());
    let mut stream = TcpStream::connect(&address).unwrap();
    let headers = format!("Host: {address}\r\nContent-Length: {length}\r\nConnection: close");
    write!(stream, "{method_and_path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
    stream
}

#[test]
fn queued_requests_are_answered_once_the_agent_has_caught_up() {
    let server = Agent::start(AgentSpec::server("server").with_cluster("voters: 1"));
    let peer = server.spec.loopback.peer();
    assert_eq!(server.client().put("/v1/kv/key", "value").unwrap().status, 200);
    let cases = [
        ("PUT /v1/agent/service/register", r#"{"Name": "web"}"#, ""),
        ("GET /v1/kv/key?raw", "", "value"),
        ("GET /v1/status/leader", "", &peer),
        ("GET /v1/status/peers", "", &peer),
        ("POST /v3/cluster/member/list", "{}", "server"),
    ];
    let dir = tempfile::tempdir().unwrap();
    let disk = format!("role: edge\ndata_dir: {}/data", dir.path().display());
    for spec in [
        AgentSpec::edge("with-disk", vec![peer.clone()]).with(&disk),
        AgentSpec::edge("without-disk", vec![peer.clone()]),
        AgentSpec::server("standby").with_cluster("voters: 1").joining(vec![peer.clone()]),
    ] {
        let name = spec.name.clone();
        let pidfile = dir.path().join(&name);
        let mut agent = Agent::start(with_service_manager(spec, &pidfile));

        // The paused manager starts no new process, and leaves the old one a zombie.
        agent.pause();
        let pid = fs::read_to_string(&pidfile).unwrap();
        send_signal("-TERM", &pid).unwrap();
        wait_for_process_state(&pid, 'Z');
        let queued = cases.map(|(request, body, _)| send(&agent, request, body));
        agent.resume();

        for ((request, _, expected), stream) in cases.iter().zip(queued) {
            let response = io::read_to_string(stream).unwrap();
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            let is_right = head.starts_with("HTTP/1.1 200") && body.contains(expected);
            assert!(is_right, "{name}: {request}: {response}");
        }
        assert!(agent.stop().success());
    }
}
