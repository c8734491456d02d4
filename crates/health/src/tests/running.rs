//! The check runner against apps that answer, fail, hang and die.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::TcpListener;
use tokio::sync::mpsc;

use remora_lifecycle::TaskContext;
use remora_model::{
    CheckDef, CheckKind, Flaps, Folded, Health, HttpTarget, Target, TlsTarget, limits,
};
use remora_net::reserve_port;
use remora_telemetry::Metrics;

use super::app::{App, answer};
use crate::{CheckUpdate, Runner};

const INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(3);

struct Harness {
    context: TaskContext,
    runner: Runner,
    findings: mpsc::Receiver<CheckUpdate>,
}

impl Harness {
    fn new() -> Harness {
        let context = TaskContext::default();
        let (runner, findings) =
            Runner::new(Default::default(), Duration::ZERO, &context, &Metrics::default()).unwrap();
        Harness { context, runner, findings }
    }

    async fn next(&mut self) -> (Health, String) {
        let next = tokio::time::timeout(Duration::from_secs(30), self.findings.recv());
        let finding = next.await.expect("a finding in time").expect("the runner lives");
        assert!(self.runner.is_current(&finding));
        (finding.status, finding.output)
    }
}

impl Drop for Harness {
    fn drop(&mut self) {
        self.context.shutdown.begin();
    }
}

fn http(url: String) -> CheckDef {
    probe(Target::Http(HttpTarget::get(&url)))
}

fn tcp(address: String) -> CheckDef {
    probe(Target::Tcp { address, tls: None })
}

fn probe(target: Target) -> CheckDef {
    CheckDef::new("c", "c", CheckKind::probe(target, INTERVAL, TIMEOUT))
}

/// Returns the request of an HTTP check, to be changed.
fn request(check: &mut CheckDef) -> &mut HttpTarget {
    let CheckKind::Probe { target, .. } = &mut check.kind else { panic!("no probe") };
    let Target::Http(http) = &mut **target else { panic!("no HTTP check") };
    http
}

#[tokio::test]
async fn the_http_status_decides_the_health() {
    for (status, health) in [
        ("200 OK", Health::Passing),
        ("204 No Content", Health::Passing),
        ("429 Too Many Requests", Health::Warning),
        ("304 Not Modified", Health::Critical),
        ("404 Not Found", Health::Critical),
        ("503 Service Unavailable", Health::Critical),
    ] {
        let app = App::start(vec![answer(status, "so")]).await;
        let mut watched = Harness::new();
        watched.runner.put(&http(app.url()), None, false);
        let body = if status.starts_with("204") || status.starts_with("304") { "" } else { "so" };
        let output = format!("HTTP GET {}: {status} Output: {body}", app.url());
        assert_eq!(watched.next().await, (health, output));
    }
}

#[tokio::test]
async fn the_request_follows_the_check_definition() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let mut check = http(app.url());
    let HttpTarget { method, headers, body, .. } = request(&mut check);
    *method = "post".to_owned();
    *body = "ping".to_owned();
    headers.insert("X-A".to_owned(), vec!["1".to_owned(), "2".to_owned()]);
    headers.insert("Host".to_owned(), vec!["some.host".to_owned()]);
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    assert_eq!(watched.next().await.0, Health::Passing);
    let requests = app.requests().remove(0).to_lowercase();
    assert!(requests.starts_with("post /healthz http/1.1\r\n"), "{requests}");
    for line in ["user-agent: consul health check", "x-a: 1", "x-a: 2", "host: some.host"] {
        assert!(requests.contains(&format!("{line}\r\n")), "{line} is missing in {requests}");
    }
    assert!(requests.ends_with("\r\n\r\nping"), "{requests}");
}

#[tokio::test]
async fn a_name_is_resolved() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let named = format!("localhost:{}", app.addr.port());
    for check in [http(format!("http://{named}/")), tcp(named)] {
        let mut watched = Harness::new();
        watched.runner.put(&check, None, false);
        let (health, output) = watched.next().await;
        assert_eq!(health, Health::Passing, "{output}");
    }
}

#[tokio::test]
async fn an_app_of_localhost_may_listen_at_either_address() {
    let named = |addr: SocketAddr| format!("localhost:{}", addr.port());
    for ip in ["127.0.0.1", "::1"] {
        let listening = TcpListener::bind((ip, 0)).await.unwrap();
        let taking = tokio::net::UdpSocket::bind((ip, 0)).await.unwrap();
        for target in [
            Target::Tcp { address: named(listening.local_addr().unwrap()), tls: None },
            Target::Udp { address: named(taking.local_addr().unwrap()) },
        ] {
            let mut watched = Harness::new();
            watched.runner.put(&probe(target), None, false);
            let (health, output) = watched.next().await;
            assert_eq!(health, Health::Passing, "{ip}: {output}");
        }
    }
    let closed = reserve_port().unwrap();
    let mut watched = Harness::new();
    watched.runner.put(&tcp(named(closed)), None, false);
    let said = format!("dial tcp {closed}: connect: connection refused");
    assert_eq!(watched.next().await, (Health::Critical, said));
}

#[tokio::test]
async fn a_redirect_is_followed() {
    let target = App::start(vec![answer("200 OK", "here")]).await;
    let to = format!("{}?city=Zürich", target.url());
    let moved = format!(
        "HTTP/1.1 302 Found\r\nlocation: {to}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    );
    let app = App::start(vec![moved]).await;
    let mut watched = Harness::new();
    watched.runner.put(&http(app.url()), None, false);
    let (health, output) = watched.next().await;
    assert_eq!(health, Health::Passing);
    assert!(output.ends_with("Output: here"), "{output}");
}

#[tokio::test]
async fn an_unreachable_target_is_critical_with_the_reason() {
    let closed = reserve_port().unwrap();
    let plain = App::start(vec![answer("200 OK", "")]).await;
    let refused = format!("dial tcp {closed}: connect: connection refused");
    let get = |url: &str, why: &str| format!("Get {url:?}: {why}");
    let tls = TlsTarget::default();
    let port = closed.port();
    for (target, said) in [
        (
            Target::Http(HttpTarget::get(&format!("http://{closed}/"))),
            get(&format!("http://{closed}/"), &refused),
        ),
        (
            Target::Http(HttpTarget::get("nonsense")),
            get("nonsense", "unsupported protocol scheme \"\""),
        ),
        (Target::Tcp { address: closed.to_string(), tls: None }, refused.clone()),
        (
            Target::Tcp { address: "127.0.0.1".into(), tls: None },
            "dial tcp: address 127.0.0.1: missing port in address".to_owned(),
        ),
        (
            Target::Tcp { address: plain.addr.to_string(), tls: Some(tls.clone()) },
            "tls: ".to_owned(),
        ),
        (
            Target::Udp { address: format!("127.0.0.1:{port}") },
            format!("read udp {closed}: read: connection refused"),
        ),
        (Target::H2Ping { address: closed.to_string(), tls: None }, refused.clone()),
        (Target::H2Ping { address: plain.addr.to_string(), tls: None }, "http2: ".to_owned()),
        (
            Target::Grpc { address: closed.to_string(), service: String::new(), tls: None },
            format!(
                "rpc error: code = Unavailable desc = connection error: desc = \"transport: Error while dialing {refused}\""
            ),
        ),
        (
            Target::Exec { argv: vec!["/does/not/exist".into()] },
            "fork/exec /does/not/exist: no such file or directory".to_owned(),
        ),
        (
            Target::Exec { argv: vec!["does-not-exist".into()] },
            "exec: \"does-not-exist\": executable file not found in $PATH".to_owned(),
        ),
    ] {
        let mut watched = Harness::new();
        watched.runner.put(&probe(target), None, false);
        let (health, output) = watched.next().await;
        assert_eq!(health, Health::Critical);
        assert!(output.starts_with(&said), "{output} is not {said}");
    }
    let mut watched = Harness::new();
    watched.runner.put(&http(format!("https://{}/", plain.addr)), None, false);
    let (health, output) = watched.next().await;
    assert_eq!(health, Health::Critical);
    let said = "tls: first record does not look like a TLS handshake";
    assert!(output.ends_with(said), "{output}");
}

#[tokio::test]
async fn rise_and_fall_are_counted_in_answers() {
    let ok = |body| answer("200 OK", body);
    let ill = |body| answer("500 Internal Server Error", body);
    let script =
        vec![ok("1"), ill("2"), ok("3"), ill("4"), ill("5"), ok("6"), ill("7"), ok("8"), ok("9")];
    let app = App::start(script).await;
    let mut check = http(app.url());
    check.flaps = Flaps { rise: 2, warn: None, fall: 2 };
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    // A result that contradicts the status isn't reported. One that confirms it is, if its output
    // is new.
    for (health, body) in [
        (Health::Passing, "1"),
        (Health::Passing, "3"),
        (Health::Critical, "5"),
        (Health::Critical, "7"),
        (Health::Passing, "9"),
    ] {
        let (told, output) = watched.next().await;
        assert_eq!((told, &output[output.len() - 1..]), (health, body));
    }
}

#[tokio::test]
async fn a_check_that_fails_warns_before_it_is_critical() {
    let ill = |body| answer("500 Internal Server Error", body);
    let script = vec![answer("200 OK", "1"), ill("2"), ill("3"), ill("4"), ill("5")];
    let app = App::start(script).await;
    let mut check = http(app.url());
    check.flaps = Flaps { rise: 1, warn: Some(2), fall: 4 };
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    for (health, body) in [
        (Health::Passing, "1"),
        (Health::Warning, "3"),
        (Health::Warning, "4"),
        (Health::Critical, "5"),
    ] {
        let (told, output) = watched.next().await;
        assert_eq!((told, &output[output.len() - 1..]), (health, body));
    }
}

#[tokio::test]
async fn only_status_changes_and_new_outputs_are_reported() {
    let same = || answer("200 OK", "same");
    let app = App::start(vec![same(), same(), same(), answer("200 OK", "new")]).await;
    let mut watched = Harness::new();
    watched.runner.put(&http(app.url()), None, false);
    assert!(watched.next().await.1.ends_with("same"));
    let (health, output) = watched.next().await;
    assert_eq!(health, Health::Passing);
    assert!(output.ends_with("new"), "{output}");
}

#[tokio::test]
async fn a_dead_app_is_detected() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let mut check = tcp(app.addr.to_string());
    check.flaps.fall = 3;
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    let output = format!("TCP connect {}: Success", app.addr);
    assert_eq!(watched.next().await, (Health::Passing, output));
    app.die().await;
    assert_eq!(watched.next().await.0, Health::Critical);
}

#[tokio::test]
async fn an_app_that_starts_after_its_agent_is_found_before_the_interval_is_over() {
    let closed = reserve_port().unwrap();
    let mut check = tcp(closed.to_string());
    if let CheckKind::Probe { interval, .. } = &mut check.kind {
        *interval = Duration::from_secs(3600);
    }
    check.flaps.rise = 2;
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    assert_eq!(watched.next().await.0, Health::Critical);
    let _app = TcpListener::bind(closed).await.unwrap();
    assert_eq!(watched.next().await.0, Health::Passing);
}

#[tokio::test]
async fn a_hanging_probe_times_out_and_probes_never_overlap() {
    let app = App::start(vec![String::new()]).await;
    let mut check = http(app.url());
    check.flaps.fall = 3;
    let cut = INTERVAL * 4;
    if let CheckKind::Probe { timeout, .. } = &mut check.kind {
        *timeout = cut;
    }
    let began = Instant::now();
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    let (health, output) = watched.next().await;
    assert_eq!(health, Health::Critical);
    assert!(output.ends_with("no response within the timeout"), "{output}");
    let limit = Instant::now() + Duration::from_secs(10);
    while app.requests().len() < 4 {
        assert!(Instant::now() < limit, "it goes on probing");
        tokio::time::sleep(INTERVAL).await;
    }
    // Each of the three before has used its whole timeout, one after another.
    assert!(began.elapsed() >= 3 * cut, "{:?}", began.elapsed());
}

#[tokio::test]
async fn the_status_counts_for_an_endless_body() {
    let begun = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nwell, so far";
    let app = App::start(vec![begun.to_owned()]).await;
    let mut watched = Harness::new();
    watched.runner.put(&http(app.url()), None, false);
    let output = format!("HTTP GET {}: 200 OK Output: well, so far", app.url());
    assert_eq!(watched.next().await, (Health::Passing, output));
}

#[tokio::test]
async fn old_results_of_a_redefined_check_are_stale() {
    let old = App::start(vec![answer("200 OK", "old")]).await;
    let mut watched = Harness::new();
    watched.runner.put(&http(old.url()), None, false);
    let said = watched.findings.recv().await.unwrap();
    watched.runner.put(&http(old.url()), None, false);
    assert!(watched.runner.is_current(&said), "the same definition goes on undisturbed");
    let new = App::start(vec![answer("200 OK", "new")]).await;
    watched.runner.put(&http(new.url()), None, false);
    assert!(!watched.runner.is_current(&said));
    assert!(watched.next().await.1.ends_with("new"));
    watched.runner.remove("c");
    assert!(!watched.runner.is_current(&said));
}

#[tokio::test]
async fn a_redirect_is_the_result_if_redirects_are_disabled() {
    let moved = "HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\
                 connection: close\r\n\r\n";
    let app = App::start(vec![moved.to_owned()]).await;
    let mut check = http(app.url());
    request(&mut check).redirects = false;
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    let (health, output) = watched.next().await;
    assert_eq!(health, Health::Critical);
    assert!(output.contains("302 Found"), "{output}");
}

fn shell(script: &str) -> CheckDef {
    let argv = ["sh", "-c", script].map(str::to_owned).to_vec();
    probe(Target::Exec { argv })
}

#[tokio::test]
async fn a_programs_exit_code_is_the_apps_health() {
    for (script, health, said) in [
        ("echo out; echo err >&2", Health::Passing, "out\nerr\n"),
        ("echo one; exit 1", Health::Warning, "one\n"),
        ("exit 2", Health::Critical, ""),
        ("kill -9 $$", Health::Critical, ""),
    ] {
        let mut watched = Harness::new();
        watched.runner.put(&shell(script), None, false);
        assert_eq!(watched.next().await, (health, said.to_owned()), "{script}");
    }
}

#[tokio::test]
async fn a_program_that_does_not_end_is_stopped_with_its_children() {
    let dir = tempfile::tempdir().unwrap();
    let pid = dir.path().join("pid");
    let script = format!("sleep 600 & echo $! > {}; wait", pid.display());
    let mut watched = Harness::new();
    watched.runner.put(&shell(&script), None, false);
    let said = "Timed out (3s) running check".to_owned();
    assert_eq!(watched.next().await, (Health::Critical, said));
    let child = std::fs::read_to_string(&pid).unwrap();
    let alive = || std::path::Path::new("/proc").join(child.trim()).join("fd/0").exists();
    let limit = Instant::now() + Duration::from_secs(10);
    while alive() {
        assert!(Instant::now() < limit, "the child lives");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_long_output_keeps_its_tail_and_reports_its_length() {
    let mut check = shell("yes 0123456789 | head -1000; echo END");
    check.output_max = 15;
    let mut watched = Harness::new();
    watched.runner.put(&check, None, false);
    let (health, output) = watched.next().await;
    assert_eq!(health, Health::Passing);
    assert_eq!(output, "Captured 15 of 11004 bytes\n...\n0123456789\nEND\n");
    let app = App::start(vec![answer("200 OK", &"0123456789".repeat(1000))]).await;
    let mut check = http(app.url());
    check.output_max = 3;
    watched.runner.put(&check, None, false);
    assert!(watched.next().await.1.ends_with("200 OK Output: 789"));
}

#[tokio::test]
async fn a_udp_check_passes_with_or_without_a_reply() {
    let quiet = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = quiet.local_addr().unwrap().to_string();
    let mut watched = Harness::new();
    watched.runner.put(&probe(Target::Udp { address: address.clone() }), None, false);
    let said = format!("UDP connect {address}: Success");
    assert_eq!(watched.next().await, (Health::Passing, said.clone()));
    let mut sent = [0; 64];
    let (count, from) = quiet.recv_from(&mut sent).await.unwrap();
    assert!(count > 0);
    quiet.send_to(b"yes", from).await.unwrap();
}

/// Starts an HTTP/2 app that responds to every request with a body and a status in the trailers.
async fn grpc_app(status: &'static str, framed: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut connection) = h2::server::handshake(stream).await else { continue };
            tokio::spawn(async move {
                while let Some(Ok((requests, mut respond))) = connection.accept().await {
                    assert_eq!(requests.uri().path(), "/grpc.health.v1.Health/Check");
                    let head = http::Response::builder().header("content-type", "application/grpc");
                    let mut body = respond.send_response(head.body(()).unwrap(), false).unwrap();
                    body.send_data(bytes::Bytes::from_static(framed), false).unwrap();
                    let mut trailers = http::HeaderMap::new();
                    trailers.insert("grpc-status", status.parse().unwrap());
                    trailers.insert("grpc-message", "why".parse().unwrap());
                    body.send_trailers(trailers).unwrap();
                }
            });
        }
    });
    addr
}

#[tokio::test]
async fn a_grpc_check_uses_the_health_service() {
    let unwell = "gRPC application didn't report service healthy".to_owned();
    let missing = "rpc error: code = NotFound desc = why".to_owned();
    for (status, framed, health, said) in [
        ("0", &[0, 0, 0, 0, 2, 8, 1][..], Health::Passing, None),
        ("0", &[0, 0, 0, 0, 2, 8, 2], Health::Critical, Some(unwell.clone())),
        ("0", &[0, 0, 0, 0, 0], Health::Critical, Some(unwell)),
        ("5", &[], Health::Critical, Some(missing)),
    ] {
        let address = grpc_app(status, framed).await.to_string();
        let said = said.unwrap_or_else(|| format!("gRPC check {address}: success"));
        let mut watched = Harness::new();
        watched.runner.put(
            &probe(Target::Grpc { address, service: "a.B".into(), tls: None }),
            None,
            false,
        );
        assert_eq!(watched.next().await, (health, said));
    }
}

#[tokio::test]
async fn every_kind_of_check_takes_consuls_forms_of_an_address() {
    let web = App::start(vec![answer("200 OK", "")]).await;
    let port = web.addr.port();
    let grpc = grpc_app("0", &[0, 0, 0, 0, 2, 8, 1]).await.port();
    let udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for host in ["", "127.0.0.1"] {
        for target in [
            Target::Http(HttpTarget::get(&format!("HTTP://u:p%40ss@{host}:{port}"))),
            Target::Tcp { address: format!("{host}:{port}"), tls: None },
            Target::Udp { address: format!("{host}:{}", udp.local_addr().unwrap().port()) },
            Target::H2Ping { address: format!("{host}:{grpc}"), tls: None },
            Target::Grpc { address: format!("{host}:{grpc}"), service: String::new(), tls: None },
        ] {
            let mut watched = Harness::new();
            watched.runner.put(&probe(target), None, false);
            let (status, output) = watched.next().await;
            assert_eq!(status, Health::Passing, "{output}");
        }
    }
    // `u:p@ss` in base64.
    assert!(web.requests()[0].contains("Basic dTpwQHNz"), "{:?}", web.requests());
}

#[tokio::test]
async fn an_http2_ping_passes_when_acknowledged() {
    let address = grpc_app("0", &[]).await.to_string();
    let mut watched = Harness::new();
    watched.runner.put(&probe(Target::H2Ping { address, tls: None }), None, false);
    let said = "HTTP2 ping was successful".to_owned();
    assert_eq!(watched.next().await, (Health::Passing, said));
}

#[tokio::test]
async fn the_times_of_a_check_are_known_while_it_runs() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let mut watched = Harness::new();
    let times = watched.runner.times();
    watched.runner.put(&http(app.url()), None, false);
    watched.next().await;
    let [time] = &times.status()[..] else { panic!("one check") };
    assert_eq!(&*time.check, "c");
    assert!(time.last.is_some() && time.last <= time.next, "{time:?}");
    watched.runner.remove("c");
    assert!(times.status().is_empty());
}

#[tokio::test]
async fn hanging_probes_of_one_service_delay_no_other() {
    let stalled = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", stalled.local_addr().unwrap());
    let mut watched = Harness::new();
    for id in 0..limits::PROBES_IN_FLIGHT {
        let target = Target::Http(HttpTarget::get(&url));
        let kind = CheckKind::probe(target, INTERVAL, Duration::from_secs(600));
        let check = CheckDef::new(&id.to_string(), "c", kind);
        watched.runner.put(&check, Some(Folded::new("stalled")), false);
    }
    let app = App::start(vec![answer("200 OK", "")]).await;
    watched.runner.put(&http(app.url()), Some(Folded::new("web")), false);
    assert_eq!(watched.next().await.0, Health::Passing);
}

#[tokio::test]
async fn a_probe_restarts_when_its_rights_change() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let mut watched = Harness::new();
    watched.runner.put(&http(app.url()), None, true);
    let finding = watched.findings.recv().await.unwrap();
    for is_configured in [true, false] {
        watched.runner.put(&http(app.url()), None, is_configured);
        assert_eq!(watched.runner.is_current(&finding), is_configured);
    }
}
