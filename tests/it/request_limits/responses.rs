//! Large responses that nobody reads together need bounded memory.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use prost::Message as _;
use tokio::runtime::Runtime;
use tokio::task::block_in_place;
use tokio::time::timeout;

use remora_etcd_proto::WatchResponse;
use remora_testkit::exchange::TIMEOUT;
use remora_testkit::{Agent, AgentSpec, Cluster, eventually};

use super::{capped, get, http2, outcome, text};
use crate::limits;
use crate::planned_work::restricted_edge;

const MEMORY: usize = 512 << 20;
/// The default window of a stream.
const WINDOW: u32 = 65_535;
const KEYS: usize = 32;
/// Their responses together are larger than the agent's memory.
const CLIENTS: usize = 40;

fn start_with_keys() -> Agent {
    let agent = Agent::start(capped());
    for n in 0..KEYS {
        let put = agent.client().put(&format!("/v1/kv/big/{n}"), text(limits::KV_VALUE));
        assert_eq!(outcome(put).0, 200);
    }
    agent
}

/// Returns the number of bytes in a response, and its gRPC status.
async fn drain(mut body: RecvStream) -> Result<(usize, String), h2::Error> {
    let mut len = 0;
    while let Some(data) = body.data().await {
        let received = data?.len();
        len += received;
        body.flow_control().release_capacity(received)?;
    }
    let trailers = body.trailers().await?.unwrap();
    Ok((len, trailers["grpc-status"].to_str().unwrap().to_owned()))
}

async fn send(
    agent: &Agent,
    client: &SendRequest<Bytes>,
    method: &str,
    message: &[u8],
) -> ResponseFuture {
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut body) =
        client.send_request(http2::grpc_request(agent, method), false).unwrap();
    let framed = [&http2::prefix(message.len())[..], message].concat();
    body.send_data(framed.into(), true).unwrap();
    response
}

/// Calls a method of the KV service, and reads only the head of the response.
async fn call(
    agent: &Agent,
    client: &SendRequest<Bytes>,
    name: &str,
    message: &[u8],
) -> RecvStream {
    send(agent, client, &format!("KV/{name}"), message).await.await.unwrap().into_body()
}

#[test]
fn unread_grpc_responses_end_with_an_error_and_their_connection_goes_on() {
    let agent = start_with_keys();
    let range = [http2::field(1, b"big/"), http2::field(2, b"big0")].concat();
    let operations = [http2::field(1, &range), http2::field(2, &put_request(b"k", 1))];
    let txn = operations.map(|operation| http2::field(2, &operation)).concat();
    Runtime::new().unwrap().block_on(async {
        let client = connect_and_read(&agent, 1 << 20).await;
        let mut stalled = Vec::new();
        for _ in 0..CLIENTS {
            let response = send(&agent, &client, "KV/Range", &range).await.await.unwrap();
            match response.headers().get("grpc-status") {
                Some(status) => assert_eq!(status, "8"),
                None => stalled.push(response.into_body()),
            }
        }
        // A transaction is refused only before it writes, and only until those clients count as slow.
        let accepted = timeout(TIMEOUT, async {
            loop {
                let response = send(&agent, &client, "KV/Txn", &txn).await.await.unwrap();
                let Some(status) = response.headers().get("grpc-status") else { break response };
                assert_eq!(status, "8");
                assert_eq!(block_in_place(|| get(&agent, "/v1/kv/k").0), 404);
            }
        });
        let (len, status) = drain(accepted.await.unwrap().into_body()).await.unwrap();
        assert!(len > KEYS * limits::KV_VALUE && status == "0", "{len} {status}");
        let mut complete = 0;
        for body in stalled {
            match drain(body).await {
                Ok((len, status)) if status == "0" => {
                    assert!(len > KEYS * limits::KV_VALUE, "{len}");
                    complete += 1;
                }
                Ok(refused) => assert_eq!(refused, (0, "8".to_owned())),
                Err(error) => assert!(error.is_reset(), "{error}"),
            }
        }
        assert!(complete < CLIENTS / 4, "{complete}");
    });
    assert_eq!(get(&agent, "/readyz").0, 200);
}

/// Returns a client whose streams have this window. It reads nothing until the future is spawned.
async fn connect(
    agent: &Agent,
    window: u32,
) -> (SendRequest<Bytes>, impl Future<Output = ()> + use<>) {
    let stream = tokio::net::TcpStream::connect(agent.spec.loopback.http()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (mut incoming, outgoing) = stream.into_split();
    let (received, mut pipe) = tokio::io::duplex(1 << 16);
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(1 << 30).initial_window_size(window);
    let (client, connection) =
        builder.handshake(tokio::io::join(received, outgoing)).await.unwrap();
    tokio::spawn(connection);
    (client, async move { _ = tokio::io::copy(&mut incoming, &mut pipe).await })
}

async fn connect_and_read(agent: &Agent, window: u32) -> SendRequest<Bytes> {
    let (client, reader) = connect(agent, window).await;
    tokio::spawn(reader);
    client
}

fn put_request(key: &[u8], len: usize) -> Vec<u8> {
    [http2::field(1, key), http2::field(2, &vec![b'v'; len])].concat()
}

/// Stores two keys as Kubernetes does, and returns the request for a page of them.
async fn fill_registry(agent: &Agent, len: usize) -> Vec<u8> {
    let client = connect_and_read(agent, WINDOW).await;
    for key in [b"/registry/a", b"/registry/b"] {
        let put = call(agent, &client, "Put", &put_request(key, len)).await;
        assert_eq!(drain(put).await.unwrap().1, "0");
    }
    let limit = vec![3 << 3, 100];
    [http2::field(1, b"/registry/"), http2::field(2, b"/registry0"), limit].concat()
}

fn start_with_edge() -> (Agent, Agent) {
    let server = Agent::start(capped());
    let edge = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let edge = Agent::start(AgentSpec { before: capped().before, ..edge });
    (server, edge)
}

/// Returns the field of a range request for the current revision, which an edge then has to fetch.
async fn past_revision(edge: &Agent, client: &SendRequest<Bytes>) -> Vec<u8> {
    let put = call(edge, client, "Put", &put_request(b"later", 1)).await;
    assert_eq!(drain(put).await.unwrap().1, "0");
    let range = || outcome(edge.client().post("/v3/kv/range", r#"{"key":"AA=="}"#)).1;
    let range = std::thread::scope(|scope| scope.spawn(range).join().unwrap());
    let range: serde_json::Value = serde_json::from_str(&range).unwrap();
    let revision: i8 = range["header"]["revision"].as_str().unwrap().parse().unwrap();
    vec![4 << 3, (revision - 1).cast_unsigned()]
}

/// The API server asks for each page after the first at a fixed revision.
#[test]
fn an_edge_serves_parallel_pages_of_the_past() {
    const VALUE: usize = 1_100_000;
    let (server, edge) = start_with_edge();
    Runtime::new().unwrap().block_on(async {
        let page = fill_registry(&server, VALUE).await;
        let client = connect_and_read(&edge, 1 << 24).await;
        let page = [page, past_revision(&edge, &client).await].concat();
        let read = async |_| drain(call(&edge, &client, "Range", &page).await).await.unwrap();
        // More at once could exceed the budget for responses.
        let mut pages = futures::stream::iter(0..100).map(read).buffer_unordered(40);
        while let Some((len, status)) = pages.next().await {
            assert!((VALUE..2 * VALUE).contains(&len) && status == "0", "{len} {status}");
        }
    });
}

#[test]
fn an_edge_streams_or_refuses_large_ranges_of_the_past() {
    const LEN: usize = 40 << 20;
    let (_server, edge) = start_with_edge();
    Runtime::new().unwrap().block_on(async {
        let client = connect_and_read(&edge, 1 << 20).await;
        for n in 0..40 {
            let put = call(&edge, &client, "Put", &put_request(&[b'k', n], LEN / 40)).await;
            assert_eq!(drain(put).await.unwrap().1, "0");
        }
        let past = past_revision(&edge, &client).await;
        let range = [http2::field(1, b"k"), http2::field(2, b"l"), past].concat();
        for name in ["Range", "RangeStream"] {
            let read = async |_| {
                let response = send(&edge, &client, &format!("KV/{name}"), &range).await.await?;
                match response.headers().get("grpc-status") {
                    Some(status) => Ok((0, status.to_str().unwrap().to_owned())),
                    None => drain(response.into_body()).await,
                }
            };
            let results = futures::future::join_all((0..16).map(read)).await;
            let is_whole = |it: &&_| matches!(it, Ok((len, status)) if *len > LEN && status == "0");
            let whole = results.iter().filter(is_whole).count();
            assert!(whole >= if name == "Range" { 1 } else { 16 }, "{name}: {results:?}");
        }
    });
}

#[test]
fn an_edge_keeps_only_the_result_of_a_sorted_range_of_the_past() {
    const VALUE: usize = 1 << 20;
    let (_server, edge) = start_with_edge();
    Runtime::new().unwrap().block_on(async {
        let client = connect_and_read(&edge, 1 << 20).await;
        for n in 0..80 {
            let put = call(&edge, &client, "Put", &put_request(&[b'k', n], VALUE)).await;
            assert_eq!(drain(put).await.unwrap().1, "0");
        }
        let past = past_revision(&edge, &client).await;
        let last_only = vec![3 << 3, 1, 5 << 3, 2];
        let range = [http2::field(1, b"k"), http2::field(2, b"l"), past, last_only].concat();
        let (len, status) = drain(call(&edge, &client, "Range", &range).await).await.unwrap();
        assert!((VALUE..2 * VALUE).contains(&len) && status == "0", "{len} {status}");
    });
}

fn start_with_restricted_edge() -> (Cluster, Agent) {
    let capped = |spec| AgentSpec { before: capped().before, ..spec };
    let acls = "acl: { enabled: true, default_policy: allow }";
    let cluster = Cluster::with(1, |_, spec| capped(spec.with(acls)));
    let edge = Agent::start(capped(restricted_edge(&cluster).0));
    (cluster, edge)
}

/// The bytes before each gRPC message: a flag and the length.
const GRPC_PREFIX: usize = 5;

/// Returns the first message of a gRPC stream, if all of it has arrived.
fn first_message(received: &[u8]) -> Option<&[u8]> {
    let (&[_, length @ ..], rest) = received.split_first_chunk::<GRPC_PREFIX>()?;
    rest.get(..u32::from_be_bytes(length) as usize)
}

/// Reads a stream of one watch, and returns the versions in its first `count` events.
async fn versions(mut body: RecvStream, count: usize) -> Vec<i64> {
    let (mut received, mut versions) = (Vec::new(), Vec::new());
    while versions.len() < count {
        match first_message(&received) {
            Some(message) => {
                let response = WatchResponse::decode(message).unwrap();
                versions.extend(response.events.iter().map(|event| event.kv().unwrap().version));
                received.drain(..GRPC_PREFIX + message.len());
            }
            None => {
                let flow = body.flow_control();
                flow.release_capacity(flow.used_capacity()).unwrap();
                match body.data().await {
                    Some(data) => received.extend(data.unwrap()),
                    None => panic!("the stream has ended: {:?}", body.trailers().await),
                }
            }
        }
    }
    versions
}

/// The unread events are twice as large as the edge's buffer.
#[test]
fn an_edge_gives_up_the_events_of_stalled_watches_and_resumes_them() {
    const EVENTS: usize = 8;
    let (cluster, edge) = start_with_restricted_edge();
    let server = &cluster.servers[0];
    Runtime::new().unwrap().block_on(async {
        let client = connect_and_read(&edge, 1000).await;
        let streams = MEMORY / 8 / limits::TUNNEL_STREAM_WINDOW as usize;
        let mut stalled = watches(&edge, &client, b"k", streams).await;
        let healthy = connect_and_read(&edge, 1 << 20).await;
        let healthy = watches(&edge, &healthy, b"k", 1).await.remove(0);
        let healthy = tokio::spawn(versions(healthy, EVENTS));
        let direct = connect_and_read(server, WINDOW).await;
        for _ in 0..EVENTS {
            drain(call(server, &direct, "Put", &put_request(b"k", 30_000)).await).await.unwrap();
        }
        let expected = Vec::from_iter(1..=EVENTS as i64);
        assert_eq!(healthy.await.unwrap(), expected);
        edge.wait_for_log("events from servers exceed their memory");
        let some: Vec<_> = stalled.drain(..).step_by(streams / 4).collect();
        for stream in some {
            assert_eq!(versions(stream, EVENTS).await, expected);
        }
    });
}

/// One page of events for each of the streams is more than the memory of either agent.
#[test]
fn stalled_watches_of_the_past_exhaust_neither_an_edge_nor_its_server() {
    const VALUE: usize = 1 << 20;
    let runtime = Runtime::new().unwrap();
    let server = Agent::start(capped());
    runtime.block_on(async {
        let client = connect_and_read(&server, WINDOW).await;
        drain(call(&server, &client, "Put", &put_request(b"k", VALUE)).await).await.unwrap();
    });
    let edge = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let edge = Agent::start(AgentSpec { before: capped().before, ..edge });
    runtime.block_on(async {
        let from_the_start = http2::field(1, &[http2::field(1, b"k"), vec![3 << 3, 1]].concat());
        let stalled = connect_and_read(&edge, 1).await;
        let mut responses = Vec::new();
        for _ in 0..MEMORY / VALUE {
            responses.push(send(&edge, &stalled, "Watch/Watch", &from_the_start).await);
        }
        let _unread = futures::future::try_join_all(responses).await.unwrap();
        let healthy = connect_and_read(&edge, WINDOW).await;
        let response = send(&edge, &healthy, "Watch/Watch", &from_the_start).await;
        assert_eq!(versions(response.await.unwrap().into_body(), 1).await, [1]);
    });
}

#[test]
fn a_stalled_client_of_an_edge_delays_no_watch_of_another() {
    let (cluster, edge) = start_with_restricted_edge();
    let server = &cluster.servers[0];
    Runtime::new().unwrap().block_on(async {
        let direct = connect_and_read(server, WINDOW).await;
        let put = async |key: &[u8], len| {
            drain(call(server, &direct, "Put", &put_request(key, len)).await).await.unwrap()
        };
        let stalled = connect_and_read(&edge, 1000).await;
        let _unread = watches(&edge, &stalled, b"k", 1000).await;
        let healthy = connect_and_read(&edge, WINDOW).await;
        let mut events = watches(&edge, &healthy, b"healthy", 1).await.remove(0);
        for _ in 0..20 {
            put(b"k", 60_000).await;
            put(b"healthy", 1).await;
            // A stream that has waited for too long is reset and resumed, so lateness is the only sign.
            timeout(limits::RESPONSE_WAIT / 2, events.data()).await.unwrap().unwrap().unwrap();
        }
    });
}

/// Opens streams with one watch each, and returns them once the watches are created.
async fn watches(
    agent: &Agent,
    client: &SendRequest<Bytes>,
    key: &[u8],
    count: usize,
) -> Vec<RecvStream> {
    let watch = http2::field(1, &http2::field(1, key));
    let mut responses = Vec::new();
    for _ in 0..count {
        responses.push(send(agent, client, "Watch/Watch", &watch).await);
    }
    let mut streams = Vec::new();
    for response in responses {
        let mut body = response.await.unwrap().into_body();
        body.data().await.expect("the watch is created").unwrap();
        streams.push(body);
    }
    streams
}

/// One event for each of the streams is more than the agent's memory.
#[test]
fn events_wait_for_a_full_backlog() {
    const VALUE: usize = 60_000;
    let agent = Agent::start(capped());
    Runtime::new().unwrap().block_on(async {
        let client = connect_and_read(&agent, 1000).await;
        let events = watches(&agent, &client, b"k", MEMORY / VALUE).await;
        drain(call(&agent, &client, "Put", &put_request(b"k", VALUE)).await).await.unwrap();
        let receive = async |mut body: RecvStream| body.data().await.unwrap().unwrap();
        futures::future::join_all(events.into_iter().map(receive)).await;
    });
}

/// All pages are requested before any is read, and together they are larger than the agent's memory.
#[test]
fn parallel_pages_of_large_values_are_all_served() {
    const VALUE: usize = 1_400_000;
    let (server, edge) = start_with_edge();
    Runtime::new().unwrap().block_on(async {
        let page = fill_registry(&server, VALUE).await;
        for agent in [&server, &edge] {
            let client = connect_and_read(agent, WINDOW).await;
            let mut pages = Vec::new();
            for _ in 0..MEMORY / VALUE + 1 {
                pages.push(call(agent, &client, "Range", &page).await);
            }
            for body in pages.into_iter().step_by(8) {
                let (len, status) = drain(body).await.unwrap();
                assert!(len > VALUE && status == "0", "{len} {status}");
            }
        }
    });
}

#[test]
fn a_frozen_client_with_large_windows_gets_all_pages_afterwards() {
    const VALUE: usize = 500_000;
    let agent = Agent::start(capped());
    let runtime = Runtime::new().unwrap();
    let (pages, reader) = runtime.block_on(async {
        let page = fill_registry(&agent, VALUE).await;
        let (client, reader) = connect(&agent, 1 << 24).await;
        let mut pages = Vec::new();
        for _ in 0..400 {
            pages.push(send(&agent, &client, "KV/Range", &page).await);
        }
        pages.push(send(&agent, &client, "KV/Put", &put_request(b"last", VALUE / 1000)).await);
        (pages, reader)
    });
    eventually("the last call has arrived", Duration::from_secs(60), || {
        match get(&agent, "/v1/kv/last") {
            (200, _) => Ok(()),
            (_, text) => Err(text),
        }
    });
    runtime.spawn(reader);
    for page in pages {
        let (_, status) = runtime.block_on(async { drain(page.await?.into_body()).await }).unwrap();
        assert_eq!(status, "0");
    }
}

/// No response is large enough for a budget, but together they are larger than the agent's memory.
#[test]
fn a_full_backlog_refuses_reads_and_spares_writes_and_other_connections() {
    const VALUE: usize = 60_000;
    let agent = Agent::start(capped());
    Runtime::new().unwrap().block_on(async {
        let other = connect_and_read(&agent, WINDOW).await;
        let put = put_request(b"k", VALUE);
        drain(call(&agent, &other, "Put", &put).await).await.unwrap();
        let range = http2::field(1, b"k");
        let client = connect_and_read(&agent, 1000).await;
        let mut stalled = Vec::new();
        for _ in 0..MEMORY / VALUE {
            stalled.push(send(&agent, &client, "KV/Range", &range).await);
        }
        let stalled = futures::future::try_join_all(stalled).await.unwrap();

        let status = async |client, name, message: &[u8]| {
            let response = send(&agent, client, name, message).await.await?;
            drain(response.into_body()).await.map(|(_, status)| status)
        };
        assert_eq!(status(&client, "KV/Range", &range).await.unwrap(), "8");
        let read = Request::get(format!("http://{}/v1/kv/k", agent.spec.loopback.http()));
        let (read, _) = client.clone().send_request(read.body(()).unwrap(), true).unwrap();
        assert_eq!(read.await.unwrap().status(), 429);
        let with_previous = [put.clone(), vec![4 << 3, 1]].concat();
        assert_eq!(status(&client, "KV/Put", &with_previous).await.unwrap(), "0");
        assert_eq!(status(&other, "KV/Range", &range).await.unwrap(), "0");

        for response in stalled.into_iter().take(200) {
            drain(response.into_body()).await.unwrap();
        }
        assert_eq!(status(&client, "KV/Range", &range).await.unwrap(), "0");
    });
}

#[test]
fn unread_http1_responses_do_not_keep_smaller_ones_out() {
    let agent = start_with_keys();
    let stall = |_| {
        let mut stream = TcpStream::connect(agent.spec.loopback.http()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let request = "GET /v1/kv/big/?recurse HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert!(status.ends_with(b"200") || status.ends_with(b"429"), "{status:?}");
        stream
    };
    let _stalled: Vec<TcpStream> = (0..CLIENTS / 3).map(stall).collect();
    assert!(get(&agent, "/v1/kv/big/0?raw") == (200, text(limits::KV_VALUE)));
}
