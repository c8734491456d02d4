//! The proxy under misbehaving clients, vanishing instances and a lost cluster.

use std::collections::BTreeMap;

use remora_lifecycle::Shutdown;
use remora_model::Endpoint;
use remora_state::{SnapshotScope, State};

use super::*;
use crate::balance::{Policy, Tier};
use crate::transport::connect::Alpn;
use crate::upstream::discovery::healthy_instances;
use crate::upstream::eligibility::Eligibility;
use crate::upstream::queue::Choice;
use crate::upstream::{Instances, endpoint, metrics};

#[tokio::test]
async fn garbage_is_400() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    for garbage in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 no http\r\n\r\n"[..],
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n",
    ] {
        assert_eq!(harness.raw(garbage).await.status, 400, "{}", String::from_utf8_lossy(garbage));
    }
    let answer = harness.raw(b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(answer.status, 501);
    assert_eq!(harness.get("/").await.status, 200);
    assert_eq!(app.requests(), 1);
}

#[tokio::test]
async fn endless_headers_are_refused() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let mut request = b"GET / HTTP/1.1\r\nHost: a\r\nX-Long: ".to_vec();
    request.resize(request.len() + 2 * remora_model::limits::HTTP_HEADERS, b'a');
    assert_eq!(harness.raw(&request).await.status, 431);
    assert_eq!(app.requests(), 0);
}

#[tokio::test]
async fn a_client_that_never_ends_its_head_is_closed() {
    let app = App::http("one").await;
    let mut upstream = upstream(Protocol::Http);
    upstream.timeouts.head = Duration::from_secs(3);
    let harness = Harness::with(upstream, &[&app]).await;
    let mut early = TcpStream::connect(harness.addr).await.unwrap();
    let mut slow = TcpStream::connect(harness.addr).await.unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    soon(read_head(&mut slow)).await.unwrap();
    // Sending a byte now and then does not keep the connection open, even if it has served a
    // request.
    let dripping = async {
        while slow.write_all(b"G").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon(dripping).await;
    // The time for a head begins with its first byte.
    early.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    assert!(soon(read_head(&mut early)).await.unwrap().starts_with("HTTP/1.1 200"));
    drop(early);
    assert_eq!(app.requests(), 2);
    eventually("all are closed", async || harness.metric("remora_proxy_active", "api") == 0.0)
        .await;
}

#[tokio::test]
async fn an_idle_keep_alive_connection_is_closed() {
    let app = App::http("one").await;
    let mut upstream = upstream(Protocol::Http);
    upstream.timeouts.keep_alive = Duration::from_millis(100);
    let harness = Harness::with(upstream, &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    let mut all = Vec::new();
    soon(client.read_to_end(&mut all)).await.unwrap();
    assert!(all.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn a_vanished_instance_loses_its_idle_connections_but_not_its_requests() {
    let (release, held) = watch::channel(false);
    let (closed, mut closes) = watch::channel(0);
    let app = App::tcp("one", move |mut stream| {
        let (mut held, closed) = (held.clone(), closed.clone());
        async move {
            while let Some(head) = read_head(&mut stream).await {
                if head.starts_with("GET /slow") {
                    let _ = held.wait_for(|released| *released).await;
                } else if head.starts_with("GET /endless") {
                    let () = std::future::pending().await;
                }
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\none";
                stream.write_all(answer).await.unwrap();
            }
            closed.send_modify(|count| *count += 1);
        }
    })
    .await;
    let mut upstream = upstream(Protocol::Http);
    upstream.timeouts.drain = 10 * MINUTE;
    let harness = Harness::with(upstream, &[&app]).await;
    let mut clients = Vec::new();
    for path in ["/slow", "/endless"] {
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        let head = format!("GET {path} HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        clients.push(client);
        eventually("it is under way", async || app.connections() == clients.len()).await;
    }
    assert_eq!(harness.get("/").await.status, 200);
    assert_eq!(app.connections(), 3);
    harness.remove("one").await;
    eventually("503", async || harness.get("/").await.status == 503).await;
    soon(closes.wait_for(|count| *count == 1)).await.unwrap();
    release.send_replace(true);
    let mut answer = Vec::new();
    soon(clients[0].read_to_end(&mut answer)).await.unwrap();
    assert!(answer.starts_with(b"HTTP/1.1 200") && answer.ends_with(b"one"));
    soon(closes.wait_for(|count| *count == 2)).await.unwrap();
}

#[tokio::test]
async fn a_client_disconnect_cancels_its_request() {
    let (closed, mut closes) = watch::channel(false);
    let app = App::tcp("one", move |mut stream| {
        let closed = closed.clone();
        async move {
            let Some(_) = read_head(&mut stream).await else { return };
            let _ = stream.read_u8().await;
            closed.send_replace(true);
        }
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    eventually("it is under way", async || app.connections() == 1).await;
    drop(client);
    soon(closes.wait_for(|closed| *closed)).await.unwrap();
}

#[tokio::test]
async fn clients_beyond_the_limit_get_503() {
    let app = App::http("one").await;
    let mut upstream = upstream(Protocol::Http);
    upstream.connections = 1;
    let harness = Harness::with(upstream, &[&app]).await;
    let mut first = TcpStream::connect(harness.addr).await.unwrap();
    first.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    soon(read_head(&mut first)).await.unwrap();
    let mut second = TcpStream::connect(harness.addr).await.unwrap();
    let mut answer = String::new();
    soon(second.read_to_string(&mut answer)).await.unwrap();
    let answer = TestResponse::parse(&answer);
    assert_eq!((answer.status, &*answer.body), (503, "remora: too many connections, try later\n"));
    assert_eq!(harness.metric("remora_proxy_refused_total", "api"), 1.0);
    // A client that is still sending gets the response too.
    let mut request = b"POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 33554432\r\n\r\n".to_vec();
    request.resize(request.len() + 32 * 1024 * 1024, b'x');
    assert_eq!(harness.raw(&request).await.status, 503);
    drop(first);
    eventually("room again", async || harness.get("/").await.status == 200).await;
}

#[tokio::test]
async fn idle_connections_to_instances_do_not_wait_for_ever() {
    let (closed, mut closes) = watch::channel(0);
    let app = App::tcp("one", move |mut stream| {
        let closed = closed.clone();
        async move {
            while read_head(&mut stream).await.is_some() {
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\none";
                stream.write_all(answer).await.unwrap();
            }
            closed.send_modify(|count| *count += 1);
        }
    })
    .await;
    let mut upstream = upstream(Protocol::Http);
    upstream.timeouts.pool_idle = Duration::from_millis(50);
    let harness = Harness::with(upstream, &[&app]).await;
    assert_eq!(harness.get("/").await.status, 200);
    soon(closes.wait_for(|count| *count == 1)).await.unwrap();
}

#[tokio::test]
async fn the_last_set_stays_when_the_state_is_not_synced() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let config = upstream(Protocol::Http);
    let now = harness.cluster.snapshot();
    assert_eq!(
        healthy_instances(true, &now, &config, &Folded::new("own")).map(|set| set.endpoints.len()),
        Some(1)
    );
    assert_eq!(
        healthy_instances(false, &State::new(SnapshotScope::Shared), &config, &Folded::new("own")),
        None
    );
}

/// Returns an upstream whose instances are never updated.
fn alone(config: UpstreamConfig) -> Arc<upstream::Upstream> {
    let meter = Arc::new(metrics::ProxyMetrics::new(&Metrics::default())).upstream("api");
    let connector = connector();
    Arc::new(upstream::Upstream::new(
        config,
        message::head::Via::new("here"),
        meter,
        connector,
        Shutdown::default(),
        Shutdown::default(),
    ))
}

fn connector() -> connect::Connector {
    connect::Connector {
        timeout: DEADLINE,
        handshake_timeout: DEADLINE,
        listener: None,
        configured_addrs: Vec::new(),
        tls: None,
        server_name: None,
        send_proxy: false,
    }
}

#[tokio::test]
async fn a_request_before_the_first_sync_fails_with_the_reason() {
    let unsynced = alone(upstream(Protocol::Http));
    let failure = unsynced.pick(&Choice::default()).await.err().unwrap();
    assert_eq!(failure.status(), 503);
    assert!(failure.text("api").contains("has not synced"), "{failure}");
}

#[tokio::test]
async fn changes_between_requests_do_not_favour_the_first_instance() {
    let mut config = upstream(Protocol::Http);
    config.balance = Policy::RoundRobin;
    let upstream = alone(config);
    let endpoint = |port: u16, weight| {
        let (node, id, host) = ("here".into(), port.to_string().into(), "127.0.0.1".into());
        (Tier::default(), Endpoint { datacenter: None, node, id, host, port, socket: None, weight })
    };
    let mut known: BTreeMap<u16, Arc<endpoint::EndpointTarget>> = BTreeMap::new();
    for round in 0..100 {
        let endpoints = vec![endpoint(1, 1 + round), endpoint(2, 1 + round)];
        upstream.replace(&Instances { endpoints, ..Instances::default() });
        let picked = upstream.pick(&Choice::default()).await.ok().flatten();
        let target = picked.unwrap().target.clone();
        // The load and the idle connections of an instance are kept.
        let first = known.entry(target.endpoint.port).or_insert_with(|| target.clone());
        assert!(Arc::ptr_eq(first, &target));
    }
    assert_eq!(known.len(), 2, "both were asked");
}

#[tokio::test]
async fn more_than_half_are_ejected_only_if_their_agents_are_lost_and_never_the_last() {
    for (eligibility, count, expected) in [
        (Eligibility::AgentLost, 6, 5),
        (Eligibility::AgentLost, 1, 0),
        (Eligibility::Healthy, 6, 3),
        (Eligibility::TimedOut, 6, 3),
    ] {
        let upstream = alone(upstream(Protocol::Http));
        let endpoints = (1..=count).map(|port: u16| {
            let (node, id, host) = ("here".into(), port.to_string().into(), "127.0.0.1".into());
            let endpoint =
                Endpoint { datacenter: None, node, id, host, port, socket: None, weight: 1 };
            (Tier::default(), endpoint)
        });
        let (endpoints, is_guess) = (endpoints.collect(), eligibility == Eligibility::AgentLost);
        upstream.replace(&Instances { endpoints, eligibility, is_guess, ..Instances::default() });
        let targets = upstream.targets();
        for target in &targets {
            upstream.record_unreachable(target, "it is down");
        }
        let ejected = targets.iter().filter(|target| target.health.is_ejected()).count();
        assert_eq!(ejected, expected, "{count} that are {eligibility:?}");
    }
}

#[tokio::test]
async fn weights_and_policies_reach_the_set() {
    let apps = [App::http("one").await, App::http("two").await];
    let mut upstream = upstream(Protocol::Http);
    upstream.balance = Policy::RoundRobin;
    let harness = Harness::of(upstream).await;
    harness.register("one", "127.0.0.1", apps[0].addr.port(), 1).await;
    harness.register("two", "127.0.0.1", apps[1].addr.port(), 3).await;
    eventually("two instances", async || harness.metric("remora_proxy_endpoints", "api") == 2.0)
        .await;
    for _ in 0..80 {
        assert_eq!(harness.get("/").await.status, 200);
    }
    assert!((17..=23).contains(&apps[0].requests()), "{}", apps[0].requests());
}

#[tokio::test]
async fn an_instance_may_have_a_host_name() {
    let app = App::http("one").await;
    let harness = Harness::of(upstream(Protocol::Http)).await;
    harness.register("one", "localhost", app.addr.port(), 1).await;
    eventually("it serves", async || harness.get("/").await.status == 200).await;
}

#[test]
fn a_host_name_waits_for_no_thread() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    runtime.block_on(async {
        let (_release, held) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv());
        let app = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (node, id, host) = ("here".into(), "one".into(), "localhost".into());
        let port = app.local_addr().unwrap().port();
        let endpoint = Endpoint { datacenter: None, node, id, host, port, socket: None, weight: 1 };
        let connected = connector().connect(&endpoint, &DUMMY_ADDR, Alpn::None).await;
        assert!(connected.is_ok());
    });
}

#[tokio::test]
async fn a_listener_beyond_loopback_needs_insecure() {
    let mut wide =
        UpstreamConfig::new("api", Listen::Tcp(([0, 0, 0, 0], 0).into()), Protocol::Http);
    let begin = |upstream: &UpstreamConfig| {
        bind(Config { upstreams: vec![upstream.clone()] }, ListenerResources::default())
    };
    let error = begin(&wide).err().unwrap().to_string();
    assert!(error.starts_with("upstreams[0].listen: 0.0.0.0:0"), "{error}");
    wide.insecure = true;
    assert!(begin(&wide).is_ok());
}

#[tokio::test]
async fn a_taken_port_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut upstream = upstream(Protocol::Tcp);
    upstream.listen = Listen::Tcp(taken.local_addr().unwrap());
    let error = bind(Config { upstreams: vec![upstream] }, ListenerResources::default())
        .err()
        .unwrap()
        .to_string();
    assert!(error.starts_with("upstreams[0].listen: cannot listen on"), "{error}");
}
