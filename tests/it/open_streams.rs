//! Stops each kind of agent while each kind of long-lived request is open. The clients never read,
//! close, or acknowledge anything. An agent that waited for one would reach its deadline, and log
//! that it aborted requests.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Client, eventually, tokens};

use crate::edge_policies::RestrictedCluster;

const TIMEOUT: Duration = Duration::from_secs(60);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The key or name `lock`, which the lease 1 holds.
const LOCK: &str = r#"{"name":"bG9jaw=="}"#;

/// What a client gets before the agent stops.
#[derive(Clone, Copy, PartialEq)]
enum Expected {
    Nothing,
    Response,
    /// The head of a chunked response, which must end with an error or without its last chunk.
    FailingStream,
    GrpcResponse,
}

fn head(request: &str, token: &str, headers: &str) -> String {
    let token =
        if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    format!("{request} HTTP/1.1\r\nHost: localhost\r\n{token}{headers}\r\n")
}

fn get(path: &str, token: &str) -> Vec<u8> {
    head(&format!("GET {path}"), token, "").into_bytes()
}

fn post(path: &str, token: &str, body: &str) -> Vec<u8> {
    let length = format!("Content-Length: {}\r\n", body.len());
    (head(&format!("POST {path}"), token, &length) + body).into_bytes()
}

/// Returns a request whose body stays open after one chunk.
fn open_body(request: &str, token: &str, chunk: &str) -> Vec<u8> {
    let head = head(request, token, "Transfer-Encoding: chunked\r\n");
    format!("{head}{:x}\r\n{chunk}\r\n", chunk.len()).into_bytes()
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let len = u8::try_from(payload.len()).unwrap();
    [&[0, 0, len, kind, flags, 0, 0, 0, 1][..], payload].concat()
}

/// Returns a gRPC call with one message. A library would acknowledge GOAWAY and PING.
fn grpc(path: &str, token: &str, message: &[u8], flags: u8) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "localhost"),
        (":path", path),
        ("content-type", "application/grpc"),
        ("token", token),
    ] {
        if value.is_empty() {
            continue;
        }
        // A literal field without indexing (RFC 7541, section 6.2.2).
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend_from_slice(text.as_bytes());
        }
    }
    let mut data = vec![0, 0, 0, 0, u8::try_from(message.len()).unwrap()];
    data.extend_from_slice(message);
    [PREFACE.to_vec(), frame(HEADERS, END_HEADERS, &block), frame(DATA, flags, &data)].concat()
}

fn requests(token: &str) -> Vec<(Expected, Vec<u8>)> {
    use Expected::{FailingStream, GrpcResponse, Nothing, Response};
    let watch = r#"{"create_request":{"key":"aw=="}}"#;
    let campaign = r#"{"name":"bG9jaw==","lease":3}"#;
    vec![
        (Nothing, Vec::new()),
        (Nothing, b"GET /v1/kv/k HTTP/1.1\r\nHo".to_vec()),
        (Nothing, PREFACE[..10].to_vec()),
        (Nothing, PREFACE.to_vec()),
        (Nothing, open_body("PUT /v1/kv/k", token, "half")),
        (Nothing, open_body("PUT /v1/snapshot", token, "h")),
        (Nothing, open_body("POST /v3/kv/put", token, "{")),
        (Nothing, open_body("POST /v3/lease/keepalive", token, "{")),
        (Nothing, grpc("/etcdserverpb.KV/Put", token, b"\x0a\x01k", 0)),
        (Nothing, get("/v1/kv/k?index=999999", token)),
        (Nothing, get("/v1/health/service/web?index=999999", token)),
        (Nothing, post("/v3/lock/lock", token, r#"{"name":"bG9jaw==","lease":2}"#)),
        (Nothing, post("/v3/election/campaign", token, campaign)),
        (Nothing, post("/v3/election/observe", token, r#"{"name":"bm9uZQ=="}"#)),
        (Nothing, grpc("/v3lockpb.Lock/Lock", token, b"\x0a\x04lock\x10\x04", END_STREAM)),
        (Nothing, get("/v1/agent/monitor", token)),
        (Response, get("/livez", token)),
        (Response, get("/v1/watch?key=k", token)),
        (Response, get("/v1/agent/metrics/stream", token)),
        (Response, get("/status/stream", token)),
        (Response, get("/v1/snapshot", token)),
        (Response, get("/v1/kv/large/?recurse", token)),
        (FailingStream, open_body("POST /v3/watch", token, watch)),
        (FailingStream, open_body("POST /v3/lease/keepalive", token, r#"{"ID":1}"#)),
        (FailingStream, post("/v3/election/observe", token, LOCK)),
        (FailingStream, post("/v3/maintenance/snapshot", token, "{}")),
        (GrpcResponse, grpc("/etcdserverpb.Watch/Watch", token, b"\x0a\x03\x0a\x01k", 0)),
        (GrpcResponse, grpc("/etcdserverpb.Lease/LeaseKeepAlive", token, b"\x08\x01", 0)),
        (GrpcResponse, grpc("/v3electionpb.Election/Observe", token, b"\x0a\x04lock", END_STREAM)),
        (GrpcResponse, grpc("/etcdserverpb.Maintenance/Snapshot", token, b"", END_STREAM)),
        (GrpcResponse, grpc("/grpc.health.v1.Health/Watch", token, b"", END_STREAM)),
    ]
}

/// Stores the leases 1 to 4, the lock, and more data than the buffers of a connection hold.
fn prepare(client: &Client) {
    for id in 1..=4 {
        let lease = format!(r#"{{"ID":{id},"TTL":600}}"#);
        assert_eq!(client.post("/v3/lease/grant", lease).unwrap().status, 200);
    }
    let holder = r#"{"name":"bG9jaw==","lease":1}"#;
    assert_eq!(client.post("/v3/lock/lock", holder).unwrap().status, 200);
    for number in 0..16 {
        let mut value = vec![0; 500_000];
        File::open("/dev/urandom").unwrap().read_exact(&mut value).unwrap();
        assert_eq!(client.put(&format!("/v1/kv/large/{number}"), value).unwrap().status, 200);
    }
}

fn send(address: &str, request: &[u8]) -> TcpStream {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection.write_all(request).unwrap();
    connection
}

fn read_bytes(connection: &mut TcpStream, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    connection.read_exact(&mut bytes).unwrap();
    bytes
}

/// Returns the head of a response, in lower case.
fn read_head(connection: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(read_bytes(connection, 1)[0].to_ascii_lowercase().into());
    }
    head
}

fn wait_for_grpc_response(connection: &mut TcpStream, name: &str) {
    let mut kind = HEADERS;
    while kind != DATA {
        let head = read_bytes(connection, 9);
        read_bytes(connection, usize::from(u16::from_be_bytes([head[1], head[2]])));
        kind = head[3];
        assert!(kind != HEADERS || head[4] & END_STREAM == 0, "the call has ended: {name}");
    }
}

fn read_rest(mut connection: TcpStream) -> String {
    let mut rest = Vec::new();
    // The connection may be reset.
    let _ = connection.read_to_end(&mut rest);
    String::from_utf8_lossy(&rest).into_owned()
}

/// The open connections of one agent, each with its request as text.
struct Connections(Vec<(String, Expected, TcpStream)>);

impl Connections {
    fn open(agent: &Agent, token: &str) -> Connections {
        let loopback = agent.spec.loopback;
        let mut open = Vec::new();
        // The first byte of a DNS message's length, and of a TLS handshake.
        let listens = agent.spec.server || agent.spec.role == "relay";
        let peer = listens.then(|| (loopback.peer(), 0x16));
        for (address, byte) in [(format!("{}:8600", loopback.0), 0)].into_iter().chain(peer) {
            let connection = send(&address, &[byte]);
            open.push((address, Expected::Nothing, connection));
        }
        for (expected, request) in requests(token) {
            let name = format!("{} at {}", request.escape_ascii(), agent.spec.name);
            let mut connection = send(&loopback.http(), &request);
            match expected {
                Expected::Nothing => {}
                Expected::GrpcResponse => wait_for_grpc_response(&mut connection, &name),
                Expected::Response | Expected::FailingStream => {
                    let status = read_bytes(&mut connection, 12);
                    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200", "{name}");
                }
            }
            open.push((name, expected, connection));
        }
        let client =
            if token.is_empty() { agent.client() } else { agent.client().with_token(token) };
        eventually("the holder and three waiters", TIMEOUT, || {
            let queue = client.get("/v1/kv/lock/?keys")?.json();
            if queue.as_array().map(Vec::len) == Some(4) { Ok(()) } else { Err(queue.to_string()) }
        });
        Connections(open)
    }

    fn assert_streams_fail(self) {
        for (name, expected, connection) in self.0 {
            if expected == Expected::FailingStream {
                let rest = read_rest(connection);
                let has_failed = rest.contains(r#""error""#) || !rest.ends_with("\r\n0\r\n\r\n");
                assert!(has_failed, "the response looks complete: {name}");
            }
        }
    }
}

fn stop(agent: &mut Agent) {
    assert!(agent.stop().success(), "{}", agent.log());
    assert_stopped_in_time(agent);
}

fn assert_stopped_in_time(agent: &Agent) {
    let log = agent.log();
    assert!(!log.contains("were aborted") && !log.contains("did not stop"), "{log}");
}

#[test]
fn no_client_delays_the_stop_of_a_server() {
    let mut server = Agent::start(AgentSpec::server("server"));
    prepare(&server.client());
    let connections = Connections::open(&server, "");
    stop(&mut server);
    connections.assert_streams_fail();
}

#[test]
fn no_client_delays_the_stop_of_an_edge_or_a_relay() {
    for (name, token) in [("edge", &tokens().edge), ("relay", &tokens().relay)] {
        let server = Agent::start(AgentSpec::server("server"));
        prepare(&server.client());
        let spec = AgentSpec::edge(name, vec![server.spec.loopback.peer()]);
        let mut agent = Agent::start(AgentSpec { token: token.clone(), role: name, ..spec });
        let connections = Connections::open(&agent, "");
        stop(&mut agent);
        connections.assert_streams_fail();
    }
}

#[test]
fn no_forwarded_request_delays_the_stop_of_either_end() {
    for stops_edge in [true, false] {
        let mut agents = RestrictedCluster::start_with(|spec| spec);
        prepare(&agents.manager());
        let connections = Connections::open(&agents.edge, &agents.manager);
        if stops_edge {
            stop(&mut agents.edge);
            connections.assert_streams_fail();
        } else {
            stop(&mut agents.server);
        }
    }
}

/// Sends requests that arrive together with the signal to stop, and returns their status lines.
fn send_during_stop(agent: &mut Agent, requests: &[Vec<u8>]) -> Vec<String> {
    let mut connections = Vec::from_iter(requests.iter().map(|_| {
        let probe = head("HEAD /livez", "", "");
        let mut connection = send(&agent.spec.loopback.http(), probe.as_bytes());
        read_head(&mut connection);
        connection
    }));
    agent.pause();
    agent.signal("-TERM");
    for (connection, request) in connections.iter_mut().zip(requests) {
        connection.write_all(request).unwrap();
    }
    agent.resume();
    assert!(agent.ended().success(), "{}", agent.log());
    assert_stopped_in_time(agent);
    connections.iter_mut().map(|it| read_head(it).lines().next().unwrap().to_owned()).collect()
}

fn short_requests(token: &str) -> Vec<Vec<u8>> {
    vec![
        get("/v1/kv/?keys", token),
        get("/v1/kv/?keys&stale", token),
        get("/v1/session/list", token),
        get("/v1/health/service/web", token),
        head("PUT /v1/kv/k", token, "Content-Length: 0\r\n").into_bytes(),
        head("DELETE /v1/kv/gone", token, "").into_bytes(),
        post("/v3/kv/range", token, r#"{"key":"aw=="}"#),
        post("/v3/kv/put", token, r#"{"key":"aw=="}"#),
        post("/v3/kv/txn", token, "{}"),
        post("/v3/lease/grant", token, r#"{"TTL":600}"#),
    ]
}

#[test]
fn a_stopping_agent_answers_the_last_request_of_each_connection() {
    let mut agents = RestrictedCluster::start_with(|it| it);
    assert_eq!(agents.manager().put("/v1/kv/k", "").unwrap().status, 200);
    let requests = short_requests(&agents.manager);
    for agent in [&mut agents.edge, &mut agents.server] {
        let statuses = send_during_stop(agent, &requests);
        assert_eq!(statuses, vec!["http/1.1 200 ok"; requests.len()], "{}", agent.spec.name);
    }
}

#[test]
fn an_outage_does_not_make_a_stopping_edge_abort_its_last_request() {
    let outages: [fn(&mut Agent); 2] = [Agent::kill, |server| server.pause()];
    for outage in outages {
        for has_forwarded in [false, true] {
            let mut agents = RestrictedCluster::start_with(|it| it);
            if has_forwarded {
                let client = agents.edge.client().with_token(&agents.manager);
                assert_eq!(client.get("/v1/kv/k").unwrap().status, 404);
            }
            outage(&mut agents.server);
            let statuses = send_during_stop(&mut agents.edge, &[get("/v1/kv/k", &agents.manager)]);
            assert_eq!(statuses, ["http/1.1 500 internal server error"]);
        }
    }
}

#[test]
fn an_upload_at_an_edge_outlasts_the_restart_of_its_server() {
    let RestrictedCluster { mut server, edge, manager, .. } = RestrictedCluster::start_with(|it| {
        if it.server { it.with("limits: { value: 3MiB }") } else { it }
    });
    let address = edge.spec.loopback.http();
    let above_the_edges_limit = vec![b'x'; 3 << 20];
    let backup = server.client().with_token(&manager).get("/v1/snapshot").unwrap().body;
    let mut call = send(&address, &grpc("/etcdserverpb.KV/Put", &manager, b"\x0a\x01k", 0));
    let uploads = [
        ("PUT /v1/kv/k", &b"value"[..]),
        ("PUT /v1/kv/large", &above_the_edges_limit),
        ("PUT /v1/txn", br#"[{"KV":{"Verb":"set","Key":"k"}}]"#),
        ("PUT /v1/catalog/register", br#"{"Node":"n","Address":"127.0.0.9"}"#),
        ("POST /v3/kv/put", br#"{"key":"aw=="}"#),
        ("PUT /v1/snapshot", &backup),
    ];
    let uploads = uploads.map(|(request, body)| {
        let headers = format!("Content-Length: {}\r\nExpect: 100-continue\r\n", body.len());
        let mut connection = send(&address, head(request, &manager, &headers).as_bytes());
        assert_eq!(read_bytes(&mut connection, 25), b"HTTP/1.1 100 Continue\r\n\r\n");
        (request, body, connection)
    });
    stop(&mut server);
    server.start_again();
    for (request, body, mut connection) in uploads {
        connection.write_all(body).unwrap();
        let status = read_bytes(&mut connection, 12);
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200", "{request}");
    }
    call.write_all(&frame(DATA, END_STREAM, b"")).unwrap();
    wait_for_grpc_response(&mut call, "Put");
}

#[test]
fn a_download_at_an_edge_outlasts_its_server() {
    let mut agents = RestrictedCluster::start_with(|it| it);
    prepare(&agents.manager());
    let token = &agents.manager;
    let downloads = [
        get("/v1/kv/?recurse", token),
        get("/v1/snapshot", token),
        post("/v3/kv/range", token, r#"{"key":"AA==","range_end":"AA=="}"#),
        post("/v3/kv/deleterange", token, r#"{"key":"AA==","range_end":"AA==","prev_kv":true}"#),
    ];
    let downloads = downloads.map(|request| {
        let mut connection = send(&agents.edge.spec.loopback.http(), &request);
        let head = read_head(&mut connection);
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        (len.expect(&head).parse().unwrap(), connection)
    });
    stop(&mut agents.server);
    for (len, mut connection) in downloads {
        assert!(len > 6 << 20, "{len} bytes fit into the buffers of the sockets");
        read_bytes(&mut connection, len);
    }
}

#[test]
fn a_keep_alive_stream_ends_with_etcds_error() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let request = open_body("POST /v3/lease/keepalive", "", r#"{"ID":1}"#);
    let mut connection = send(&server.spec.loopback.http(), &request);
    read_bytes(&mut connection, 1);
    stop(&mut server);
    let rest = read_rest(connection);
    assert!(rest.contains("etcdserver: server stopped"), "{rest}");
}
