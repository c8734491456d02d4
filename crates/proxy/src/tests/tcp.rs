//! TCP upstreams: balancing, half-close, unreachable instances, idle connections.

use remora_model::Endpoint;

use super::*;
use crate::balance::Policy;
use crate::transport::connect::Alpn;
use crate::transport::stream;

/// An app that sends its name, then echoes what it received once its peer has closed.
async fn echo(name: &'static str) -> App {
    App::tcp(name, move |mut stream| async move {
        stream.write_all(name.as_bytes()).await.unwrap();
        let mut all = Vec::new();
        stream.read_to_end(&mut all).await.unwrap();
        stream.write_all(&all).await.unwrap();
    })
    .await
}

async fn ask(harness: &Harness, text: &str) -> std::io::Result<String> {
    let mut client = TcpStream::connect(harness.addr).await?;
    client.write_all(text.as_bytes()).await?;
    client.shutdown().await?;
    let mut answer = String::new();
    soon(client.read_to_string(&mut answer)).await?;
    Ok(answer)
}

#[tokio::test]
async fn one_end_may_close_before_the_other() {
    let app = echo("one").await;
    let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
    let long = "x".repeat(3 * 1024 * 1024);
    assert_eq!(ask(&harness, &long).await.unwrap(), format!("one{long}"));
}

#[tokio::test]
async fn connections_spread_and_avoid_the_dead() {
    let apps = [echo("one").await, echo("two").await, echo("six").await];
    let harness = Harness::with(upstream(Protocol::Tcp), &[&apps[0], &apps[1], &apps[2]]).await;
    eventually("three instances", async || harness.metric("remora_proxy_endpoints", "api") == 3.0)
        .await;
    eventually("all are asked", async || {
        ask(&harness, "").await.unwrap();
        apps.iter().all(|app| app.connections() > 5)
    })
    .await;
    apps[0].kill();
    apps[1].kill();
    for _ in 0..20 {
        assert_eq!(ask(&harness, "hello").await.unwrap(), "sixhello");
    }
}

#[tokio::test]
async fn without_an_instance_the_client_is_reset() {
    let harness = Harness::of(upstream(Protocol::Tcp)).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    assert!(is_reset(&mut client).await);
}

#[tokio::test]
async fn an_idle_connection_is_reset() {
    let app = App::frozen("one").await;
    let mut upstream = upstream(Protocol::Tcp);
    upstream.timeouts.idle = Duration::from_millis(50);
    let harness = Harness::with(upstream, &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    assert!(is_reset(&mut client).await);
}

#[tokio::test]
async fn connections_to_instances_have_tcp_keepalive() {
    let app = echo("one").await;
    let (host, port) = ("127.0.0.1".into(), app.addr.port());
    let (node, id) = ("here".into(), "one".into());
    let endpoint = Endpoint { datacenter: None, node, id, host, port, socket: None, weight: 1 };
    let connector = connect::Connector {
        timeout: DEADLINE,
        handshake_timeout: DEADLINE,
        listener: None,
        configured_addrs: Vec::new(),
        tls: None,
        server_name: None,
        send_proxy: false,
    };
    let stream = connector.connect(&endpoint, &DUMMY_ADDR, Alpn::None).await.ok().unwrap();
    let stream::Stream::Tcp(stream) = &stream else { panic!("it is TCP") };
    let socket = socket2::SockRef::from(stream);
    assert!(socket.keepalive().unwrap());
    let (silence, every) = (socket.tcp_keepalive_time(), socket.tcp_keepalive_interval());
    let gone = silence.unwrap() + every.unwrap() * socket.tcp_keepalive_retries().unwrap();
    assert_eq!(gone, Duration::from_secs(30));
}

#[tokio::test]
async fn open_connections_count_for_the_balance() {
    let apps = [echo("one").await, echo("two").await];
    let mut upstream = upstream(Protocol::Tcp);
    upstream.balance = Policy::LeastRequest;
    let harness = Harness::with(upstream, &[&apps[0], &apps[1]]).await;
    eventually("two instances", async || harness.metric("remora_proxy_endpoints", "api") == 2.0)
        .await;
    let mut held = Vec::new();
    for _ in 0..40 {
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        soon(client.read_u8()).await.unwrap();
        held.push(client);
    }
    assert_eq!((apps[0].connections(), apps[1].connections()), (20, 20));
    assert_eq!(harness.metric("remora_proxy_active", "api"), 40.0);
}

#[tokio::test]
async fn a_frozen_instance_keeps_only_the_clients_that_still_wait() {
    let (app, mut connections) = App::manual("one").await;
    let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
    let mut half_close = async || {
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_all(b"call").await.unwrap();
        client.shutdown().await.unwrap();
        let (mut instance, mut call) = (soon(connections.recv()).await.unwrap(), Vec::new());
        soon(instance.read_to_end(&mut call)).await.unwrap();
        assert_eq!(call, b"call");
        (client, instance)
    };
    let ((gone, abandoned), (mut waiting, mut instance)) = (half_close().await, half_close().await);
    // The kernel of a client that has left answers a keepalive probe like this.
    gone.set_zero_linger().unwrap();
    drop(gone);
    skip(MINUTE).await;
    let open = || harness.proxy.calls(&|_| false).remove(0).connections;
    eventually("one tunnel has ended", async || open() == 1).await;
    assert!(abandoned.take_error().unwrap().is_none(), "a reset could lose the call");
    skip(MINUTE).await;
    instance.write_u8(7).await.unwrap();
    assert_eq!(soon(waiting.read_u8()).await.unwrap(), 7);
}
