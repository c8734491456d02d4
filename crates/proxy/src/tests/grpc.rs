//! HTTP/2 upstreams: calls of one connection spread, trailers, statuses, older instances.

use ::http::{HeaderMap, Request, Response};
use allocation_counter::AllocationInfo;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::runtime::Builder;

use super::*;

/// An instance that responds to every call with its name, and with this status in the trailers.
async fn instance(name: &'static str, status: &'static str) -> App {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let app = App::tcp(name, move |stream| {
        stream.set_nodelay(true).unwrap();
        let counted = counted.clone();
        let answer = service_fn(move |request: Request<Incoming>| {
            let counted = counted.clone();
            async move {
                counted.fetch_add(1, Ordering::SeqCst);
                let via = request.headers().get("via").cloned();
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", status.parse().unwrap());
                let text = Bytes::from([name.as_bytes(), b" ", &body].concat());
                let frames = [Frame::data(text), Frame::trailers(trailers)];
                let body = StreamBody::new(futures::stream::iter(frames.map(Ok::<_, !>)));
                let mut response = Response::new(body);
                response.headers_mut().insert("seen-via", via.unwrap());
                Ok::<_, !>(response)
            }
        });
        async move {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let _ = server.serve_connection(TokioIo::new(stream), answer).await;
        }
    })
    .await;
    App { requests, ..app }
}

async fn client(harness: &Harness) -> SendRequest<Full<Bytes>> {
    let stream = TcpStream::connect(harness.addr).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (client, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Makes a call. Returns the headers, the body and the trailers.
async fn call(
    client: &mut SendRequest<Full<Bytes>>,
    kind: &str,
) -> (Response<()>, String, HeaderMap) {
    call_with(client, kind, Bytes::from_static(b"question")).await
}

async fn call_with(
    client: &mut SendRequest<Full<Bytes>>,
    kind: &str,
    message: Bytes,
) -> (Response<()>, String, HeaderMap) {
    let request = Request::post("http://api/pkg.Service/Method")
        .header("content-type", kind)
        .header("te", "trailers")
        .body(Full::new(message))
        .unwrap();
    let response = soon(client.send_request(request)).await.unwrap();
    let (head, body) = response.into_parts();
    let body = soon(body.collect()).await.unwrap();
    let trailers = body.trailers().cloned().unwrap_or_default();
    let text = String::from_utf8(body.to_bytes().to_vec()).unwrap();
    (Response::from_parts(head, ()), text, trailers)
}

/// Returns what the proxy allocates for the cheapest of several calls whose message is echoed. The
/// others also pay for opening connections, for growing their buffers, or for background tasks.
fn measure_call(message_size: usize) -> AllocationInfo {
    // Allocations are counted per thread, so only the proxy runs on this one.
    let proxy = Builder::new_current_thread().enable_all().build().unwrap();
    let peers = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let app = peers.block_on(instance("one", "0"));
    let harness = proxy.block_on(Harness::with(upstream(Protocol::Http), &[&app]));
    proxy.block_on(harness.wait_for_instances(1));
    let client = peers.block_on(client(&harness));
    let message = Bytes::from(vec![b'x'; message_size]);
    let calls = (0..20).map(|_| {
        let mut client = client.clone();
        let message = message.clone();
        let calling = peers.spawn(async move {
            let (_, text, trailers) = call_with(&mut client, "application/grpc", message).await;
            assert_eq!(text.len(), "one ".len() + message_size);
            assert_eq!(trailers["grpc-status"], "0");
        });
        allocation_counter::measure(|| proxy.block_on(calling).unwrap())
    });
    calls.min_by_key(|allocated| allocated.bytes_total).unwrap()
}

#[test]
fn a_call_takes_few_allocations() {
    let AllocationInfo { count_total, bytes_total, .. } = measure_call(8);
    println!("{count_total} allocations of {bytes_total} bytes");
    // With a margin of a fifth, for small changes and for updates of libraries.
    assert!(count_total <= 45 && bytes_total <= 13_000);
}

/// h2 allocates the buffers into which it reads. Each copy would add one byte per byte.
#[test]
fn a_large_message_is_not_copied() {
    const SIZE: usize = 1024 * 1024;
    let per_byte = measure_call(SIZE).bytes_total as f64 / (2 * SIZE) as f64;
    println!("{per_byte:.2} bytes allocated per forwarded byte");
    assert!(per_byte < 2.0);
}

#[tokio::test]
async fn the_calls_of_one_connection_go_to_all_instances() {
    let apps = [instance("one", "0").await, instance("two", "0").await];
    let mut upstream = upstream(Protocol::Http);
    upstream.balance = Policy::RoundRobin;
    let harness = Harness::with(upstream, &[&apps[0], &apps[1]]).await;
    eventually("two instances", async || harness.metric("remora_proxy_endpoints", "api") == 2.0)
        .await;
    let mut client = client(&harness).await;
    for _ in 0..20 {
        let (head, text, trailers) = call(&mut client, "application/grpc").await;
        assert!(text == "one question" || text == "two question", "{text}");
        assert_eq!(trailers["grpc-status"], "0");
        assert!(head.headers()["seen-via"].to_str().unwrap().starts_with("2.0 here-127.0.0.1"));
    }
    assert_eq!((apps[0].requests(), apps[1].requests()), (10, 10));
    assert_eq!((apps[0].connections(), apps[1].connections()), (1, 1));
    assert_eq!(harness.metric("remora_proxy_grpc_calls_total", "OK"), 20.0);
}

#[tokio::test]
async fn an_instance_that_is_unavailable_is_left_out() {
    let apps = [instance("one", "14").await, instance("two", "0").await];
    let mut upstream = upstream(Protocol::Http);
    upstream.balance = Policy::RoundRobin;
    let harness = Harness::with(upstream, &[&apps[0], &apps[1]]).await;
    let mut client = client(&harness).await;
    eventually("it is ejected", async || {
        call(&mut client, "application/grpc").await;
        harness.metric("remora_proxy_ejections_total", "api") == 1.0
    })
    .await;
    for _ in 0..5 {
        assert_eq!(call(&mut client, "application/grpc").await.1, "two question");
    }
    assert_eq!(harness.metric("remora_proxy_grpc_calls_total", "UNAVAILABLE"), 5.0);
}

#[tokio::test]
async fn without_an_instance_a_call_has_a_status_and_a_reason() {
    let harness = Harness::of(upstream(Protocol::Http)).await;
    let mut client = client(&harness).await;
    let (head, _, _) = call(&mut client, "application/grpc+proto").await;
    assert_eq!(head.status(), 200);
    assert_eq!(head.headers()["grpc-status"], "14");
    let expected = "remora: service api: no healthy instance";
    assert_eq!(head.headers()["grpc-message"], expected);
    let (head, text, _) = call(&mut client, "text/plain").await;
    assert_eq!((head.status().as_u16(), text), (503, format!("{expected}\n")));
    let reason = head.headers()["proxy-status"].to_str().unwrap();
    assert!(reason.ends_with("error=destination_unavailable"), "{reason}");
}

/// The types of frames (RFC 9113, section 6).
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;

/// Responds to a request's body with `refusal`, a frame for its stream or for the connection.
async fn refuse(mut stream: TcpStream, refusal: &[u8]) {
    stream.read_exact(&mut [0; 24]).await.unwrap();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    stream.write_all(&settings).await.unwrap();
    let mut head = [0; 9];
    while stream.read_exact(&mut head).await.is_ok() {
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        stream.read_exact(&mut payload).await.unwrap();
        if head[3] == DATA {
            let mut refusal = refusal.to_vec();
            if refusal[3] == RST_STREAM {
                refusal[5..9].copy_from_slice(&head[5..9]);
            }
            stream.write_all(&refusal).await.unwrap();
        }
    }
}

/// Runs a call that one of two instances refuses after it has read the body.
async fn refused_call(refusal: &'static [u8]) {
    let willing = instance("two", "0").await;
    let refusing = App::tcp("one", move |stream| refuse(stream, refusal)).await;
    let mut upstream = upstream(Protocol::Http);
    upstream.balance = Policy::RoundRobin;
    let harness = Harness::with(upstream, &[&refusing, &willing]).await;
    let mut client = client(&harness).await;
    for _ in 0..4 {
        let (_, text, trailers) = call(&mut client, "application/grpc").await;
        assert_eq!((&*text, &trailers["grpc-status"].to_str().unwrap()), ("two question", &"0"));
    }
    assert!(refusing.connections() > 0);
}

#[tokio::test]
async fn a_call_whose_stream_is_refused_goes_to_another_instance() {
    refused_call(&[0, 0, 4, RST_STREAM, 0, 0, 0, 0, 0, 0, 0, 0, 7]).await;
}

#[tokio::test]
async fn a_call_that_crosses_a_goaway_is_sent_again() {
    refused_call(&[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]).await;
}

#[tokio::test]
async fn an_instance_of_http1_serves_clients_of_http2() {
    let app = App::tcp("one", |mut stream| async move {
        while let Some(head) = read_head(&mut stream).await {
            if head.starts_with("PRI ") {
                let refusal = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n";
                stream.write_all(refusal).await.unwrap();
                return;
            }
            assert!(head.to_lowercase().contains("host: api\r\n"), "{head}");
            stream.read_exact(&mut [0; 8]).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\none").await.unwrap();
        }
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let mut client = client(&harness).await;
    for _ in 0..5 {
        let (head, text, _) = call(&mut client, "text/plain").await;
        assert_eq!((head.status().as_u16(), &*text), (200, "one"));
    }
}

#[tokio::test]
async fn an_ejected_instance_gets_a_trial_on_a_new_connection() {
    let apps = [instance("one", "0").await, instance("two", "0").await];
    let mut upstream = upstream(Protocol::Http);
    upstream.balance = Policy::RoundRobin;
    let harness = Harness::of(upstream).await;
    // At first nobody listens there.
    let late = reserve_port().unwrap();
    harness.register("late", "127.0.0.1", late.port(), 1).await;
    harness.register("two", "127.0.0.1", apps[1].addr.port(), 1).await;
    let mut client = client(&harness).await;
    eventually("it is ejected", async || {
        call(&mut client, "application/grpc").await;
        harness.metric("remora_proxy_ejections_total", "api") >= 1.0
    })
    .await;
    let relay = TcpListener::bind(late).await.unwrap();
    let behind = apps[0].addr;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = relay.accept().await {
            tokio::spawn(async move {
                let mut app = TcpStream::connect(behind).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut stream, &mut app).await;
            });
        }
    });
    eventually("it is asked again", async || {
        // A request that cannot be repeated would be the trial only ten seconds later.
        let request = Request::get("http://api/").body(Full::default()).unwrap();
        let response = client.send_request(request).await.unwrap();
        response.into_body().collect().await.unwrap();
        apps[0].requests() > 0
    })
    .await;
}

#[tokio::test]
async fn an_upload_that_an_instance_leaves_unread_blocks_no_later_call() {
    // In the last case, the streams have room, but the uploads fill the connection's window.
    for (window, size, calls) in [(0, 500, 4), (100, 500, 4), (65_535, 8_000, 40)] {
        let app = App::tcp("one", move |stream| async move {
            let mut server = h2::server::Builder::new();
            server.initial_window_size(window).max_concurrent_streams(1);
            let mut connection = server.handshake::<_, Bytes>(stream).await.unwrap();
            let mut unread = Vec::new();
            while let Some(Ok((request, mut responder))) = connection.accept().await {
                let head = Response::builder().header("content-type", "application/grpc");
                let head = head.header("grpc-status", "3").body(()).unwrap();
                responder.send_response(head, true).unwrap();
                unread.push(request);
            }
        })
        .await;
        let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
        harness.wait_for_instances(1).await;
        let mut client = client(&harness).await;
        for _ in 0..calls {
            let (head, ..) = call_with(&mut client, "application/grpc", vec![0; size].into()).await;
            assert_eq!(head.headers()["grpc-status"], "3");
        }
    }
}

/// The instance's h2 closes a connection that has too many tiny frames.
#[tokio::test]
async fn concurrent_uploads_share_a_small_window() {
    let app = App::tcp("one", |stream| async move {
        stream.set_nodelay(true).unwrap();
        let count = service_fn(async |request: Request<Incoming>| {
            let len = request.into_body().collect().await?.to_bytes().len();
            Ok::<_, hyper::Error>(Response::new(len.to_string()))
        });
        let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        server.initial_connection_window_size(65_535);
        _ = server.serve_connection(TokioIo::new(stream), count).await;
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    harness.wait_for_instances(1).await;
    let uploads = (0..40).map(async |_| {
        let message = vec![0; 500_000].into();
        call_with(&mut client(&harness).await, "application/grpc", message).await.1
    });
    assert_eq!(futures::future::join_all(uploads).await, ["500000"; 40]);
}

/// The messages of a stream in [`a_stalled_stream_of_small_messages_loses_nothing_and_is_joined`].
const SMALL_MESSAGES: usize = 2_000;

/// Sends one frame for each message, as a stream of gRPC does.
fn send_small_messages(mut stream: h2::SendStream<Bytes>) {
    for number in 0..SMALL_MESSAGES {
        stream.send_data(format!("{number:07}").into(), false).unwrap();
    }
    stream.send_trailers(HeaderMap::new()).unwrap();
}

/// Reads the messages, and returns the number of frames in which they have arrived.
async fn read_small_messages(mut body: h2::RecvStream) -> usize {
    let (mut text, mut frames) = (Vec::new(), 0);
    while let Some(data) = soon(body.data()).await {
        text.extend_from_slice(&data.unwrap());
        frames += 1;
    }
    let expected: String = (0..SMALL_MESSAGES).map(|number| format!("{number:07}")).collect();
    assert_eq!(text, expected.as_bytes());
    assert!(soon(body.trailers()).await.unwrap().is_some());
    frames
}

/// Frames that the proxy leaves with h2 count against a budget of the connection, which calls share.
#[tokio::test]
async fn a_stalled_stream_of_small_messages_loses_nothing_and_is_joined() {
    let (instance_ends, mut connections) = mpsc::unbounded_channel();
    let app = App::tcp("one", move |stream| {
        let instance_ends = instance_ends.clone();
        async move { instance_ends.send(stream).unwrap() }
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    harness.wait_for_instances(1).await;
    // Neither end takes any data at first.
    let stream = TcpStream::connect(harness.addr).await.unwrap();
    let handshake = h2::client::Builder::new().initial_window_size(0).handshake::<_, Bytes>(stream);
    let (mut client, mut to_proxy) = handshake.await.unwrap();
    let request = Request::post("http://api/a.B/C").header("content-type", "application/grpc");
    let (response, upload) = client.send_request(request.body(()).unwrap(), false).unwrap();
    send_small_messages(upload);
    let mut client_pings = to_proxy.ping_pong().unwrap();

    let (open_windows, windows_opened) = watch::channel(false);
    let mut opened = windows_opened.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = &mut to_proxy => return,
            _ = opened.changed() => to_proxy.set_initial_window_size(65_535).unwrap(),
        }
        _ = to_proxy.await;
    });
    let stream = soon(connections.recv()).await.unwrap();
    let handshake = h2::server::Builder::new().initial_window_size(0).handshake::<_, Bytes>(stream);
    let mut from_proxy = handshake.await.unwrap();
    let (request, mut responder) = soon(from_proxy.accept()).await.unwrap().unwrap();
    send_small_messages(responder.send_response(Response::new(()), false).unwrap());
    let mut instance_pings = from_proxy.ping_pong().unwrap();
    let mut opened = windows_opened;
    tokio::spawn(async move {
        tokio::select! {
            _ = from_proxy.accept() => return,
            _ = opened.changed() => from_proxy.set_initial_window_size(65_535).unwrap(),
        }
        from_proxy.accept().await;
    });

    let response = soon(response).await.unwrap();
    // The first ping may overtake the last frames.
    for _ in 0..3 {
        soon(client_pings.ping(h2::Ping::opaque())).await.unwrap();
        soon(instance_pings.ping(h2::Ping::opaque())).await.unwrap();
    }
    open_windows.send(true).unwrap();
    for body in [request.into_body(), response.into_body()] {
        let frames = read_small_messages(body).await;
        assert!(frames < SMALL_MESSAGES / 10, "{frames} frames");
    }
}
