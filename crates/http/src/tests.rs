//! The HTTP server on a real socket: versions, limits, errors and graceful shutdown.

use std::net::SocketAddr;
use std::time::Duration;

use http::{Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;

use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_net::bind_tcp;
use remora_tls::ClientName;

use crate::{HostRules, HttpListener, Limits, serve};

mod https;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Notified when the handling of `/slow?announce` begins. Only one test may request that.
static SLOW_BEGUN: Notify = Notify::const_new();

/// Keeps a paused clock from jumping while I/O is pending, until the result is dropped: tokio does
/// not advance the clock while a blocking task runs.
fn hold_clock() -> std::sync::mpsc::Sender<()> {
    let (hold, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv_timeout(TIMEOUT * 3));
    hold
}

/// Responds with the path and reads no body. `/slow` takes a while, `/who` returns the client's
/// name.
async fn echo<B>(request: Request<B>) -> Result<Response<axum::body::Body>, !> {
    if request.uri().path() == "/slow" {
        if request.uri().query() == Some("announce") {
            SLOW_BEGUN.notify_one();
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    if request.uri().path() == "/who" {
        let name = request.extensions().get::<ClientName>();
        let name = name.map_or_else(|| "nobody".to_owned(), |name| name.0.to_string());
        return Ok(Response::new(name.into()));
    }
    Ok(Response::new(request.uri().path().to_owned().into()))
}

async fn serving(limits: Limits) -> (SocketAddr, TaskContext) {
    open(HttpListener::Plain, limits).await
}

async fn open(
    wrap: impl FnOnce(TcpListener) -> HttpListener,
    limits: Limits,
) -> (SocketAddr, TaskContext) {
    let listener = bind_tcp("http.listen", ([127, 0, 0, 1], 0).into(), &[]).expect("a port");
    let addr = listener.local_addr().expect("an address");
    let context = TaskContext::default();
    let rules = HostRules::new(addr, &[]);
    let serving = serve(
        wrap(listener),
        crate::Handler::new(tower::service_fn(echo), crate::Routes(&[])),
        rules,
        limits,
        None,
        context.clone(),
    );
    context.tasks.spawn("http", serving);
    (addr, context)
}

/// Sends the bytes, and returns everything that is received until the server closes.
async fn round_trip(addr: SocketAddr, bytes: &str) -> String {
    let mut stream = TcpStream::connect(addr).await.expect("a connection");
    stream.write_all(bytes.as_bytes()).await.expect("sent");
    let mut answer = Vec::new();
    let _ = timeout(TIMEOUT, stream.read_to_end(&mut answer)).await.expect("closed in time");
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn old_and_new_clients_are_answered_and_foreign_hosts_rejected() {
    let (addr, _context) = serving(Limits::default()).await;
    let cases = [
        ("GET /a HTTP/1.0\r\n\r\n", "HTTP/1.0 200", "/a"),
        ("GET /b HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", "HTTP/1.1 200", "/b"),
        ("GET /c HTTP/1.1\r\nConnection: close\r\n\r\n", "HTTP/1.1 400", "missing required Host"),
        (
            "GET /d HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n",
            "HTTP/1.1 421",
            "http.hosts",
        ),
        (
            "PUT /e HTTP/1.1\r\nHost: 127.0.0.1\r\nOrigin: http://evil.example\r\n\
             Connection: close\r\n\r\n",
            "HTTP/1.1 403",
            "origin",
        ),
    ];
    for (request, status, text) in cases {
        let answer = round_trip(addr, request).await;
        assert!(answer.starts_with(status) && answer.contains(text), "{request}: {answer}");
    }
}

/// Sends a request, and another one behind it. Asserts the status line, and that the second request
/// is served only if the first one is.
async fn assert_framing(addr: SocketAddr, request: &str, status: &str) {
    let next = "GET /next HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let response = round_trip(addr, &format!("{request}{next}")).await;
    let first_line = response.lines().next().unwrap_or_default();
    assert!(first_line.ends_with(status), "{request:?}: {response}");
    assert_eq!(response.ends_with("/next"), status == "200 OK", "{request:?}: {response}");
}

#[tokio::test]
async fn a_request_needs_exactly_one_valid_host() {
    let (addr, _context) = serving(Limits::default()).await;
    let malformed = "400 Bad Request: malformed Host header";
    for (fields, status) in [
        ("Host: localhost:1\r\n", "200 OK"),
        ("Host: [::1]:1\r\n", "200 OK"),
        ("", "400 Bad Request: missing required Host header"),
        ("Host: localhost\r\nHost: localhost\r\n", "400 Bad Request"),
        ("Host: localhost\r\nhost: other.example\r\n", "400 Bad Request"),
        ("Host: localhost\r\nHost:\r\n", "400 Bad Request"),
        ("Host: localhost, other.example\r\n", malformed),
        ("Host: localhost/a\r\n", malformed),
        ("Host: user@localhost\r\n", malformed),
        ("Host: é\r\n", malformed),
    ] {
        for line in ["/ HTTP/1.1", "http://localhost/ HTTP/1.1", "/ HTTP/1.0"] {
            let status = if fields.is_empty() && line.ends_with("1.0") { "200 OK" } else { status };
            let request = format!("GET {line}\r\nConnection: keep-alive\r\n{fields}\r\n");
            assert_framing(addr, &request, status).await;
        }
    }
}

#[tokio::test]
async fn a_host_over_http2_must_be_equivalent_to_the_authority() {
    let (addr, _context) = serving(Limits::default()).await;
    let stream = TcpStream::connect(addr).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let cases: [(&str, &[&str], u16); 13] = [
        ("http://localhost/", &["other.example"], 400),
        ("http://localhost/", &["127.0.0.1"], 400),
        ("http://localhost/", &[""], 400),
        ("http://localhost/", &["localhost", "other.example"], 400),
        ("http://localhost/", &["localhost:443"], 400),
        ("http://localhost:8500/", &["localhost"], 400),
        ("http://localhost/", &[], 200),
        ("http://localhost:8500/", &["LocalHost:8500"], 200),
        ("http://localhost/", &["localhost.:80"], 200),
        ("http://localhost/", &["localhost:"], 200),
        ("https://localhost:443/", &["localhost"], 200),
        ("http://[::1]:1/", &["[0:0:0:0:0:0:0:1]:1"], 200),
        // The placeholder for the invalid authority of an etcd client.
        ("http://-@--/", &["localhost"], 200),
    ];
    for (uri, hosts, status) in cases {
        let request = hosts.iter().fold(Request::get(uri), |it, host| it.header("host", *host));
        client = client.ready().await.unwrap();
        let (response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
        assert_eq!(response.await.unwrap().status().as_u16(), status, "{uri} {hosts:?}");
    }
}

/// Returns an HTTP/2 frame (RFC 9113, section 4.1).
fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags][..], &stream.to_be_bytes()[..], payload].concat()
}

/// An agent that has stalled reads the calls of a client together with their cancellations.
#[tokio::test]
async fn calls_that_are_cancelled_before_they_are_read_do_not_close_the_connection() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const END_STREAM_AND_HEADERS: u8 = 5;
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    const GET: &[u8] = b"\x82\x86\x84\x01\x09localhost";
    const LAST: u32 = 201;

    let (addr, _context) = serving(Limits::default()).await;
    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    sent.extend(http2_frame(SETTINGS, 0, 0, &[]));
    for id in (1..LAST).step_by(2) {
        sent.extend(http2_frame(HEADERS, END_STREAM_AND_HEADERS, id, GET));
        sent.extend(http2_frame(RST_STREAM, 0, id, &CANCEL));
    }
    sent.extend(http2_frame(HEADERS, END_STREAM_AND_HEADERS, LAST, GET));
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(&sent).await.unwrap();
    loop {
        let mut head = [0; 9];
        timeout(TIMEOUT, stream.read_exact(&mut head)).await.unwrap().unwrap();
        assert_ne!(head[3], GOAWAY);
        if head[3] == HEADERS && head[5..] == LAST.to_be_bytes() {
            break;
        }
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        stream.read_exact(&mut payload).await.unwrap();
    }
}

#[tokio::test]
async fn the_only_transfer_coding_is_chunked() {
    let (addr, _context) = serving(Limits::default()).await;
    for (version, coding, status) in [
        ("1.1", "chunked", "200 OK"),
        ("1.1", "Chunked ", "200 OK"),
        ("1.1", "gzip, chunked", "501 Not Implemented"),
        ("1.1", "identity, chunked", "501 Not Implemented"),
        ("1.1", "chunked, chunked", "501 Not Implemented"),
        ("1.1", ",chunked", "501 Not Implemented"),
        ("1.1", "gzip\r\nTransfer-Encoding: chunked", "501 Not Implemented"),
        ("1.1", "chunked\r\nTransfer-Encoding: chunked", "501 Not Implemented"),
        // The end of these bodies is unknown (RFC 9112, section 6.3).
        ("1.1", "", "400 Bad Request"),
        ("1.1", "identity", "400 Bad Request"),
        ("1.1", "chunked, gzip", "400 Bad Request"),
        ("1.1", "chunked;a=b", "400 Bad Request"),
        ("1.0", "chunked", "400 Bad Request"),
    ] {
        let head =
            format!("PUT / HTTP/{version}\r\nHost: localhost\r\nTransfer-Encoding: {coding}");
        assert_framing(addr, &format!("{head}\r\n\r\n1\r\na\r\n0\r\n\r\n"), status).await;
    }
}

#[tokio::test]
async fn a_client_that_half_closes_gets_its_response() {
    let (addr, _context) = serving(Limits::default()).await;
    for request in ["GET /slow HTTP/1.0\r\n\r\n", "GET /slow HTTP/1.1\r\nHost: localhost\r\n\r\n"] {
        let mut stream = TcpStream::connect(addr).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("sent");
        stream.shutdown().await.expect("closed");
        let mut answer = String::new();
        let read = timeout(TIMEOUT, stream.read_to_string(&mut answer)).await;
        read.expect("closed in time").expect("closed cleanly");
        assert!(answer.ends_with("/slow"), "{answer:?}");
    }
}

#[tokio::test]
async fn an_unread_body_is_drained_and_the_connection_reused() {
    let (addr, _context) = serving(Limits::default()).await;
    let answer = async |stream: &mut TcpStream| {
        let mut answer = [0; 1024];
        let read = timeout(TIMEOUT, stream.read(&mut answer)).await.expect("answered");
        String::from_utf8_lossy(&answer[..read.expect("read")]).into_owned()
    };
    let foreign = "Origin: http://evil.example\r\n";
    for (header, status) in [(foreign, "HTTP/1.1 403"), ("", "HTTP/1.1 200")] {
        // The clock stands still, so the body is in time however long it takes.
        tokio::time::pause();
        let hold = hold_clock();
        let mut stream = TcpStream::connect(addr).await.expect("a connection");
        let head = format!("PUT /a HTTP/1.1\r\nHost: localhost\r\n{header}");
        let whole = format!("{head}Content-Length: 4\r\n\r\n");
        stream.write_all(whole.as_bytes()).await.expect("sent");
        // By now the server has read the header; the body comes later.
        let delay = || std::thread::sleep(limits::REJECTED_BODY_DRAIN / 25);
        tokio::task::spawn_blocking(delay).await.expect("no panic");
        stream.write_all(b"body").await.expect("sent");
        let response = answer(&mut stream).await;
        assert!(response.starts_with(status), "{response}");
        assert!(!response.to_lowercase().contains("connection: close"), "{response}");
        stream.write_all(b"GET /next HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("sent");
        assert!(answer(&mut stream).await.ends_with("/next"));
        tokio::time::resume();
        drop(hold);

        // A client that never sends the body gets a response too, with `Expect` and without.
        for more in ["", "Expect: 100-continue\r\n"] {
            let response =
                round_trip(addr, &format!("{head}{more}Content-Length: 4\r\n\r\n")).await;
            assert!(response.starts_with(status), "{response}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_response_reaches_a_client_that_reads_only_after_sending() {
    let _hold = hold_clock();
    let (addr, _context) = serving(Limits { header_bytes: 8192, ..Limits::default() }).await;
    let body = vec![b'x'; 32 << 20];
    let framings = [
        format!("Content-Length: {}\r\n\r\n", body.len()),
        format!("Expect: 100-continue\r\nContent-Length: {}\r\n\r\n", body.len()),
        format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n", body.len()),
    ];
    for (headers, status) in [
        ("Host: localhost", 200),
        ("Host: localhost\r\nOrigin: http://other.example", 403),
        ("Host: other.example", 421),
        ("Host: a\r\nHost: b", 400),
        ("not a header", 400),
        (&format!("X: {}", "x".repeat(20_000)), 431),
    ] {
        for framing in &framings {
            let mut stream = TcpStream::connect(addr).await.unwrap();
            let head = format!("PUT /a HTTP/1.1\r\n{headers}\r\n{framing}");
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(&body).await.unwrap_or_else(|why| panic!("{status} {framing}: {why}"));
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.contains(&format!("HTTP/1.1 {status}")), "{framing}: {response}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_response_over_http2_neither_waits_for_the_upload_nor_resets_it() {
    let _hold = hold_clock();
    let (addr, _context) = serving(Limits::default()).await;
    for (name, value) in [("content-length", "999999999"), ("expect", "100-continue"), ("x", "y")] {
        let stream = TcpStream::connect(addr).await.unwrap();
        let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let request = Request::put("http://localhost/a").header(name, value).body(()).unwrap();
        let (response, mut upload) = client.send_request(request, false).unwrap();
        upload.send_data(vec![0; 8 * limits::HTTP_BODY].into(), false).unwrap();
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.data().await.unwrap().unwrap(), "/a");
        // There is capacity only once all earlier data is sent.
        upload.reserve_capacity(1);
        while upload.capacity() == 0 {
            std::future::poll_fn(|cx| upload.poll_capacity(cx)).await.expect(name).expect(name);
        }
    }
}

#[tokio::test]
async fn incomplete_and_oversized_headers_close_the_connection() {
    let limits = Limits { header_timeout: Duration::from_millis(100), ..Limits::default() };
    let (addr, _context) = serving(limits).await;
    let half = round_trip(addr, "GET / HTTP/1.1\r\nHost: loc").await;
    assert!(!half.contains("200"), "{half}");
    let (addr, _context) = serving(Limits { header_bytes: 8192, ..Limits::default() }).await;
    let long = format!("GET / HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "x".repeat(20_000));
    assert!(round_trip(addr, &long).await.starts_with("HTTP/1.1 431"));
    assert!(!round_trip(addr, "\0\0garbage\r\n\r\n").await.contains("200"));
}

#[tokio::test]
async fn a_connection_may_be_idle_longer_than_a_head_may_take() {
    let head = Duration::from_secs(3);
    let limits = Limits {
        header_timeout: head,
        idle_timeout: Duration::from_secs(3600),
        ..Limits::default()
    };
    let (addr, _context) = serving(limits).await;
    let mut stream = TcpStream::connect(addr).await.expect("a connection");
    for path in ["/one", "/two"] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut answer = [0; 1024];
        let read = timeout(TIMEOUT, stream.read(&mut answer)).await.expect("answered");
        let answer = String::from_utf8_lossy(&answer[..read.expect("read")]).into_owned();
        assert!(answer.ends_with(path), "{path}: {answer:?}");
        tokio::time::sleep(head + Duration::from_millis(500)).await;
    }
    // The header of the next request begins on the same connection, and never ends.
    stream.write_all(b"GET /three HTTP/1.1\r\n").await.expect("sent");
    let end = timeout(TIMEOUT, stream.read(&mut [0; 64])).await.expect("closed by the head limit");
    assert_eq!(end.unwrap_or(0), 0);

    let limits = Limits { header_timeout: head, idle_timeout: head, ..Limits::default() };
    let (addr, _context) = serving(limits).await;
    let mut idle = TcpStream::connect(addr).await.expect("a connection");
    idle.write_all(b"GET /a HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("sent");
    let mut all = Vec::new();
    let ended = timeout(TIMEOUT, idle.read_to_end(&mut all)).await.expect("closed in time");
    assert!(ended.is_ok() && all.ends_with(b"/a"), "closed cleanly: {ended:?}");
}

#[tokio::test]
async fn connections_beyond_the_limit_wait() {
    let (addr, _context) = serving(Limits { connections: 1, ..Limits::default() }).await;
    let mut first = TcpStream::connect(addr).await.expect("a connection");
    first.write_all(b"GET /1 HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("sent");
    let mut some = [0; 64];
    let read = timeout(TIMEOUT, first.read(&mut some)).await.expect("answered");
    assert!(read.expect("read") > 0);
    let second = tokio::spawn(round_trip(addr, "GET /2 HTTP/1.0\r\n\r\n"));
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!second.is_finished());
    drop(first);
    assert!(second.await.expect("no panic").ends_with("/2"));
}

#[tokio::test]
async fn a_request_in_flight_is_answered_before_shutdown() {
    let (addr, context) = serving(Limits::default()).await;
    let request = "GET /slow?announce HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let slow = tokio::spawn(round_trip(addr, request));
    timeout(TIMEOUT, SLOW_BEGUN.notified()).await.expect("the request is in flight");
    context.shutdown.begin();
    assert!(slow.await.expect("no panic").ends_with("/slow"));
    assert!(context.tasks.join(TIMEOUT).await);
    assert!(TcpStream::connect(addr).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_open_connection_gets_one_more_request_at_shutdown() {
    let _clock = hold_clock();
    let (addr, context) = serving(Limits::default()).await;
    let request = b"GET /last HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let unused = TcpStream::connect(addr).await.expect("a connection");
    let mut used = TcpStream::connect(addr).await.expect("a connection");
    used.write_all(request).await.expect("sent");
    let mut first = Vec::new();
    while !first.ends_with(b"/last") {
        first.push(used.read_u8().await.expect("a response"));
    }
    context.shutdown.begin();
    while TcpStream::connect(addr).await.is_ok() {}
    for mut client in [unused, used] {
        client.write_all(request).await.expect("sent");
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("a response");
        assert!(
            response.contains("Connection: close") && response.ends_with("/last"),
            "{response}"
        );
    }
}

/// Sends two HTTP/2 requests. The second one refers to the authority of the first by its index in
/// the server's dynamic table.
async fn ask_twice(addr: SocketAddr, authority: &str) -> Vec<u8> {
    let literal = [&[0x41, u8::try_from(authority.len()).unwrap()], authority.as_bytes()].concat();
    let request = |stream: u8, authority: &[u8]| {
        let block = [b"\x82\x86\x84", authority].concat();
        let len = u8::try_from(block.len()).unwrap();
        [&[0, 0, len, 1, 5, 0, 0, 0, stream], &block[..]].concat()
    };
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let mut stream = TcpStream::connect(addr).await.expect("a connection");
    for bytes in [preface, &request(1, &literal)[..], &request(3, b"\xbe")] {
        stream.write_all(bytes).await.expect("sent");
    }
    // One byte per response: the first of its header block, or the reason of its reset.
    let mut said = Vec::new();
    while said.len() < 2 {
        let mut head = [0; 9];
        timeout(TIMEOUT, stream.read_exact(&mut head)).await.expect("answered").expect("read");
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        stream.read_exact(&mut payload).await.expect("a frame");
        match head[3] {
            1 => said.push(payload[0]),
            3 => said.push(payload[3]),
            _ => {}
        }
    }
    said
}

#[tokio::test]
async fn an_authority_that_only_go_accepts_is_accepted() {
    const OK: u8 = 0x88;
    let (addr, _context) = serving(Limits::default()).await;
    for authority in ["localhost:1", "http://127.0.0.1:2379", "#initially=[127.0.0.1:1;b:2]"] {
        assert_eq!(ask_twice(addr, authority).await, [OK, OK], "{authority}");
    }
    // 421 is sent as a literal, not as an index. `/x` is too short to be replaced.
    let foreign = ask_twice(addr, "evil.example").await;
    assert!(foreign.iter().all(|byte| *byte != OK), "{foreign:?}");
    let protocol_error = 1;
    assert_eq!(ask_twice(addr, "/x").await, [protocol_error; 2]);
}

/// Only this scheduler runs a woken task next, and only this type of socket keeps writes apart.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_responses_of_a_busy_connection_share_their_writes() {
    use std::io::Read as _;

    use socket2::{Domain, SockAddr, Socket, Type};

    const STREAMS: usize = 32;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let address = SockAddr::unix(&path).unwrap();
    let server = Socket::new(Domain::UNIX, Type::SEQPACKET.nonblocking(), None).unwrap();
    server.bind(&address).unwrap();
    server.listen(1).unwrap();
    let mut client = Socket::new(Domain::UNIX, Type::SEQPACKET, None).unwrap();
    client.connect(&address).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    // Empty SETTINGS, then a GET on each stream.
    let mut frames = vec![0, 0, 0, 4, 0, 0, 0, 0, 0];
    let fields = b"\x82\x86\x04\x05/echo\x01\x09localhost";
    for id in (1..).step_by(2).take(STREAMS) {
        frames.extend([0, 0, u8::try_from(fields.len()).unwrap(), 1, 5, 0, 0, 0, id]);
        frames.extend(fields);
    }
    client.send(&frames).unwrap();

    let listener = tokio::net::UnixListener::from_std(server.into()).unwrap();
    let listener = HttpListener::Unix(crate::UnixSocketListener::new(listener, path));
    let _serving = open(|_| listener, Limits::default()).await;
    let (mut responses, mut writes, mut buffer) = (0, 0, [0; 16 * 1024]);
    while responses < STREAMS {
        let len = client.read(&mut buffer).unwrap();
        assert!(len > 0, "closed after {responses} responses");
        let bodies = buffer[..len].windows(5).filter(|it| it == b"/echo").count();
        responses += bodies;
        writes += usize::from(bodies > 0);
    }
    assert!(writes <= 4, "{writes} writes");
}
