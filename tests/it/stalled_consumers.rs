//! Stalls the consumer of each output and each shared resource, and checks that the agent serves
//! everybody else.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::OFlags;
use serde_json::json;
use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, Client, dig, dig_tcp, eventually, run};

use crate::edge_routes::requests::Sample;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A FIFO that the test reads only when it wants to.
struct Fifo {
    path: PathBuf,
    _dir: TempDir,
}

impl Fifo {
    fn new() -> Fifo {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fifo");
        run("mkfifo", &[path.to_str().unwrap()]).unwrap();
        Fifo { path, _dir: dir }
    }

    fn open(&self) -> File {
        let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
        File::options().read(true).write(true).custom_flags(flags).open(&self.path).unwrap()
    }
}

fn fill(pipe: &mut File) {
    while pipe.write_all(b"\n").is_ok() {}
}

/// Reads from a pipe until the text has a marker.
fn read_until(pipe: &mut File, marker: &str) -> String {
    let mut bytes = Vec::new();
    eventually(marker, TIMEOUT, || {
        // Fails once the pipe is empty.
        let _ = pipe.read_to_end(&mut bytes);
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if text.contains(marker) { Ok(text) } else { Err(format!("{} bytes", text.len())) }
    })
}

/// Returns a server with the service `web`, which is its own HTTP API, behind a logged upstream.
fn spec() -> AgentSpec {
    let spec = AgentSpec { in_memory: true, ..AgentSpec::server("server") };
    let ip = spec.loopback.0;
    spec.with(&format!("services: [{{ name: web, address: {ip}, port: 8500 }}]")).with(&format!(
        "upstreams: [{{ service: web, listen: \"{ip}:9001\", protocol: http, access_log: true, \
         drain: 1s }}]"
    ))
}

fn with_audit_log(mut spec: AgentSpec, path: &str) -> AgentSpec {
    spec.http = format!("listen: [\"{}\"], audit_log: \"{path}\"", spec.loopback.http());
    spec
}

/// Starts an agent with the lease 1.
fn start(spec: AgentSpec) -> Agent {
    let agent = Agent::start(spec);
    let granted = agent.client().post("/v3/lease/grant", r#"{"ID": 1, "TTL": 600}"#).unwrap();
    assert_eq!(granted.status, 200);
    agent
}

fn upstream(agent: &Agent) -> Client {
    Client::new(&format!("{}:9001", agent.spec.loopback.0))
}

/// Checks DNS, reads, the upstream, and the renewal of a lease.
fn assert_serves(agent: &Agent) {
    let ip = agent.spec.loopback.0;
    assert_eq!(dig(ip, "web.service.consul", "A"), [ip.to_string()]);
    assert_eq!(dig_tcp(ip, "web.service.consul", "A"), [ip.to_string()]);
    assert_eq!(agent.client().get("/v1/kv/none").unwrap().status, 404);
    assert_eq!(upstream(agent).get("/readyz").unwrap().status, 200);
    let renewed = agent.client().post("/v3/lease/keepalive", r#"{"ID": 1}"#).unwrap();
    assert_eq!(renewed.json()["result"]["TTL"], "600");
}

/// Sends long requests, each of which is logged, until a counter is above zero.
fn overflow(agent: &Agent, counter: &str) {
    let path = format!("/{}", "x".repeat(4000));
    eventually(counter, TIMEOUT, || {
        for _ in 0..400 {
            upstream(agent).get(&path)?;
        }
        let metrics = agent.client().get("/metrics")?.text();
        let count = metrics.lines().find_map(|line| line.strip_prefix(counter)).unwrap();
        if count == " 0" { Err("nothing is dropped".to_owned()) } else { Ok(()) }
    });
}

fn open(agent: &Agent, method: &'static str, target: &str) -> TcpStream {
    let sample = Sample { method, target: target.to_owned(), body: Vec::new() };
    sample.open(&agent.spec.loopback.http(), "")
}

#[test]
#[ignore = "needs dig"]
fn a_stalled_log_drops_lines_in_each_format() {
    for args in [&[][..], &["--log-json"]] {
        let fifo = Fifo::new();
        let mut pipe = fifo.open();
        fill(&mut pipe);
        let before = format!("exec 2>{}", fifo.path.display());
        let mut agent = start(AgentSpec { before, ..spec().with_args(args) });
        overflow(&agent, r#"remora_output_dropped_total{output="stderr"}"#);
        assert_serves(&agent);
        assert_eq!(agent.client().put("/v1/kv/a", "").unwrap().status, 200);
        assert!(agent.stop().success());
    }
}

#[test]
fn the_last_lines_before_an_exit_are_written() {
    let mut agent = start(spec());
    assert!(agent.stop().success());
    assert!(agent.log().ends_with("stopped\n"), "{}", agent.log());
}

#[test]
#[ignore = "needs dig"]
fn a_stalled_audit_log_stops_only_writes() {
    let fifo = Fifo::new();
    let mut pipe = fifo.open();
    let before = format!("exec >{}", fifo.path.display());
    let mut agent = start(AgentSpec { before, ..with_audit_log(spec(), "-") });
    let check = json!({ "Name": "alive", "TTL": "10m", "Status": "passing" }).to_string();
    assert_eq!(agent.client().put("/v1/agent/check/register", check).unwrap().status, 200);
    fill(&mut pipe);

    // The log is not known to be stalled yet, so this write is applied. It gets no response.
    // DNS shows when it is, because the line of an HTTP read could be queued first.
    let service = json!({ "Name": "applied", "Address": "127.0.0.9" }).to_string();
    let target = "/v1/agent/service/register".to_owned();
    let write = Sample { method: "PUT", target, body: service.into() };
    let _unanswered = write.open(&agent.spec.loopback.http(), "");
    eventually("the applied write", TIMEOUT, || {
        dig(agent.spec.loopback.0, "applied.service.consul", "A").pop().ok_or_else(String::new)
    });
    assert_eq!(agent.client().get("/livez").unwrap().status, 200);
    assert_eq!(agent.client().put("/v1/kv/refused", "").unwrap().status, 503);
    assert_eq!(agent.client().get("/v1/kv/refused").unwrap().status, 404);
    overflow(&agent, "remora_audit_log_lost_total");
    assert_serves(&agent);
    assert_eq!(agent.client().put("/v1/agent/check/pass/alive", "").unwrap().status, 200);
    assert!(agent.stop().success());
    let log = agent.log();
    for path in ["/v1/agent/service/register", "/v1/agent/check/pass/alive"] {
        assert!(log.contains(&format!(r#""method":"PUT","path":"{path}""#)), "{path}");
    }
}

#[test]
#[ignore = "needs dig"]
fn an_audit_log_waits_for_the_reader_of_its_fifo() {
    let fifo = Fifo::new();
    let mut agent = Agent::start(with_audit_log(spec(), fifo.path.to_str().unwrap()));
    let ip = agent.spec.loopback.0;
    assert_eq!(dig(ip, "web.service.consul", "A"), [ip.to_string()]);
    let mut pipe = fifo.open();
    assert_eq!(agent.client().put("/v1/kv/a", "").unwrap().status, 200);
    assert!(read_until(&mut pipe, "/v1/kv/a").contains("/readyz"));
    fill(&mut pipe);
    assert_eq!(upstream(&agent).get("/readyz").unwrap().status, 200);
    assert!(agent.stop().success());
}

#[test]
#[ignore = "needs dig"]
fn a_stalled_service_manager_gets_its_notifications_later() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    // A new socket each time, so that the receiver's queue is full, and not a sender's buffer.
    let send = || {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        sender.send_to(b"", &path)
    };
    while send().is_ok() {}
    let before = format!("export NOTIFY_SOCKET={}", path.display());
    let mut agent = start(AgentSpec { before, ..spec() });
    assert_serves(&agent);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut message = [0; 64];
    while socket.recv(&mut message).unwrap() == 0 {}
    assert!(message.starts_with(b"FDSTORE=1"));
    assert!(agent.stop().success());
}

#[test]
#[ignore = "needs dig"]
fn stalled_streams_delay_no_other_client() {
    let mut agent = start(spec());
    let streams = ["/v1/agent/monitor", "/v1/agent/metrics/stream", "/status/stream"];
    let _stalled = streams.map(|target| open(&agent, "GET", target));
    overflow(&agent, r#"remora_output_dropped_total{output="monitor"}"#);
    assert_serves(&agent);
    assert!(agent.stop().success());
}

#[test]
#[ignore = "needs dig"]
fn stalled_downloads_and_queries_delay_no_other_client() {
    let mut agent = start(spec());
    let client = agent.client();
    // More than the buffers of a connection hold, also when it is compressed.
    for number in 0..16 {
        let mut value = vec![0; 500_000];
        File::open("/dev/urandom").unwrap().read_exact(&mut value).unwrap();
        assert_eq!(client.put(&format!("/v1/kv/large/{number}"), value).unwrap().status, 200);
    }
    let requests = [
        ("GET", "/v1/snapshot"),
        ("GET", "/admin/snapshot"),
        ("POST", "/v3/maintenance/snapshot"),
        ("GET", "/v1/kv/large/?recurse&index=1"),
    ];
    let stalled = [requests, requests].concat().into_iter().map(|(method, target)| {
        let mut connection = open(&agent, method, target);
        connection.read_exact(&mut [0]).unwrap();
        connection
    });
    let stalled: Vec<TcpStream> = stalled.collect();
    assert_serves(&agent);
    assert_eq!(client.post("/v3/maintenance/hashkv", "{}").unwrap().status, 200);
    for target in ["/admin/snapshot", "/v1/kv/large/?recurse&index=1"] {
        assert!(client.get(target).unwrap().body.len() > 8_000_000, "{target}");
    }
    assert!(agent.stop().success());
    drop(stalled);
}

#[test]
#[ignore = "needs dig"]
fn a_dns_client_that_does_not_read_delays_no_other_client() {
    let mut agent = start(spec());
    let mut connection = TcpStream::connect((agent.spec.loopback.0, 8600)).unwrap();
    connection.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    let query = b"\0\x24\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x21\0\x01";
    // The agent stops reading once its answers fill the connection.
    while connection.write_all(&query.repeat(1000)).is_ok() {}
    assert_serves(&agent);
    assert!(agent.stop().success());
}
