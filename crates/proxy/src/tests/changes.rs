//! Upstreams added, changed and removed by a reload, and the proxy's shutdown.

use super::*;
use crate::balance::SetMember as _;

async fn apps() -> (App, App, Harness) {
    let (old, new) = (App::http("old").await, App::http("new").await);
    let harness = Harness::with(upstream(Protocol::Http), &[&old]).await;
    harness.register_as("other", "new", "127.0.0.1", new.addr.port(), 1).await;
    (old, new, harness)
}

/// Sends a request on a persistent connection, and returns the first line of the response's body.
async fn ask(client: &mut TcpStream) -> String {
    client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    let head = soon(read_head(client)).await.expect("an answer");
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    soon(client.read_exact(&mut body)).await.unwrap();
    String::from_utf8(body).unwrap().lines().next().unwrap().to_owned()
}

impl Harness {
    fn reload(&self, upstreams: Vec<UpstreamConfig>) -> Result<(), Error> {
        self.proxy.apply(self.proxy.bind(Config { upstreams })?);
        Ok(())
    }
}

/// Returns an HTTP upstream for the service at that address.
fn upstream_at(addr: SocketAddr, service: &str) -> UpstreamConfig {
    UpstreamConfig::new(service, Listen::Tcp(addr), Protocol::Http)
}

#[tokio::test]
async fn a_changed_upstream_serves_the_connections_that_are_open() {
    let (_old, _new, harness) = apps().await;
    let addr = reserve_port().unwrap();
    harness.reload(vec![upstream_at(addr, "api")]).unwrap();
    let mut client = TcpStream::connect(addr).await.unwrap();
    assert_eq!(ask(&mut client).await, "old");
    harness.reload(vec![upstream_at(addr, "other")]).unwrap();
    assert_eq!(ask(&mut client).await, "new");
    assert_eq!(harness.metric("remora_proxy_endpoints", "api"), 0.0, "it has no upstream any more");
    let entries = harness.context.status_board.entries();
    let subjects: Vec<&str> = entries.iter().map(|(subject, _)| subject.as_str()).collect();
    assert_eq!(subjects, ["proxy/other"]);
}

#[tokio::test]
async fn adding_and_removing_an_upstream_leaves_others_running() {
    let (_old, _new, harness) = apps().await;
    let (one, two) = (reserve_port().unwrap(), reserve_port().unwrap());
    harness.reload(vec![upstream_at(one, "api")]).unwrap();
    let mut client = TcpStream::connect(one).await.unwrap();
    assert_eq!(ask(&mut client).await, "old");
    harness.reload(vec![upstream_at(two, "other"), upstream_at(one, "api")]).unwrap();
    assert_eq!(harness.proxy.listeners(), [Listen::Tcp(two), Listen::Tcp(one)]);
    let mut second = TcpStream::connect(two).await.unwrap();
    assert_eq!(ask(&mut second).await, "new");
    harness.reload(vec![upstream_at(one, "api")]).unwrap();
    eventually("it is closed", async || TcpStream::connect(two).await.is_err()).await;
    // Its connections are closed once no request is in flight.
    assert_eq!(soon(second.read(&mut [0])).await.unwrap(), 0);
    assert_eq!(ask(&mut client).await, "old");
}

#[tokio::test]
async fn a_config_that_cannot_be_served_changes_nothing() {
    let (_old, _new, harness) = apps().await;
    let (addr, other) = (reserve_port().unwrap(), reserve_port().unwrap());
    harness.reload(vec![upstream_at(addr, "api")]).unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let wrong = upstream_at(taken.local_addr().unwrap(), "api");
    let error = harness
        .reload(vec![upstream_at(addr, "other"), upstream_at(other, "api"), wrong])
        .unwrap_err();
    assert!(error.to_string().starts_with("upstreams[2].listen: cannot listen on"), "{error}");
    assert!(TcpStream::connect(other).await.is_err(), "it is not served");
    let mut client = TcpStream::connect(addr).await.unwrap();
    assert_eq!(ask(&mut client).await, "old");
}

#[tokio::test]
async fn open_connections_drain_when_the_service_changes() {
    let app = App::tcp("one", |mut stream| async move {
        let (mut read, mut write) = stream.split();
        let _ = tokio::io::copy(&mut read, &mut write).await;
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
    let mut config =
        UpstreamConfig::new("api", Listen::Tcp(reserve_port().unwrap()), Protocol::Tcp);
    config.timeouts.drain = Duration::from_millis(200);
    harness.reload(vec![config.clone()]).unwrap();
    let mut client = TcpStream::connect(config.listen.addr().unwrap()).await.unwrap();
    let mut echoes = async || {
        client.write_all(b"x").await.is_ok() && matches!(client.read(&mut [0]).await, Ok(1))
    };
    assert!(soon(echoes()).await);
    config.timeouts.idle *= 2;
    harness.reload(vec![config.clone()]).unwrap();
    tokio::time::sleep(config.timeouts.drain * 2).await;
    assert!(soon(echoes()).await, "it leads where it did");
    config.service = "other".to_owned();
    harness.reload(vec![config]).unwrap();
    eventually("it is cut off", async || !echoes().await).await;
}

#[tokio::test]
async fn a_stopping_proxy_serves_while_clients_are_active() {
    let (release, held) = watch::channel(false);
    let app = App::tcp("one", move |mut stream| {
        let mut held = held.clone();
        async move {
            while let Some(head) = read_head(&mut stream).await {
                if head.starts_with("GET /slow") {
                    let _ = held.wait_for(|released| *released).await;
                }
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\none";
                stream.write_all(answer).await.unwrap();
            }
        }
    })
    .await;
    let mut upstream = upstream(Protocol::Http);
    upstream.timeouts.drain = 2 * DEADLINE;
    let harness = Harness::with(upstream, &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(b"GET /slow HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    eventually("it is under way", async || app.connections() == 1).await;
    let stopping = tokio::spawn({
        let proxy = harness.proxy.clone();
        async move { proxy.drained(|| false).await }
    });
    // The instance that the agent withdraws is on its own node.
    harness.proxy.keep_local_instances();
    harness.remove("one").await;
    assert_eq!(harness.get("/").await.status, 200, "new ones are served");
    assert!(!stopping.is_finished());
    release.send_replace(true);
    assert!(soon(read_head(&mut client)).await.unwrap().starts_with("HTTP/1.1 200"));
    drop(client);
    soon(stopping).await.unwrap();
    harness.context.shutdown.begin();
    assert!(harness.context.tasks.join(DEADLINE).await);
    assert!(TcpStream::connect(harness.addr).await.is_err());
}

#[tokio::test]
async fn a_handover_accepts_no_client_and_waits_for_the_open_request() {
    let (release, held) = watch::channel(false);
    let app = App::tcp("one", move |mut stream| {
        let mut held = held.clone();
        async move {
            read_head(&mut stream).await;
            let _ = held.wait_for(|released| *released).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        }
    })
    .await;
    let mut upstream = upstream(Protocol::Http);
    (upstream.timeouts.drain, upstream.timeouts.response) = (10 * MINUTE, 10 * MINUTE);
    let harness = Harness::with(upstream, &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    eventually("it is under way", async || app.connections() == 1).await;
    let proxy = harness.proxy.clone();
    let handover = tokio::spawn(async move { proxy.hand_over().await });
    // No service manager holds the socket here.
    eventually("it is closed", async || TcpStream::connect(harness.addr).await.is_err()).await;
    skip(Duration::from_secs(5)).await;
    assert!(!handover.is_finished());
    release.send_replace(true);
    assert!(soon(read_head(&mut client)).await.unwrap().starts_with("HTTP/1.1 200"));
    drop(client);
    soon(handover).await.unwrap();
}

#[tokio::test]
async fn an_idle_connection_delays_shutdown_only_for_the_drain_time() {
    let app = App::frozen("one").await;
    let mut upstream = upstream(Protocol::Tcp);
    upstream.timeouts.drain = Duration::from_millis(100);
    let harness = Harness::with(upstream, &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    eventually("it is open", async || app.connections() == 1).await;
    soon(harness.proxy.drained(|| false)).await;
    harness.context.shutdown.begin();
    assert!(is_reset(&mut client).await);
    assert!(harness.context.tasks.join(DEADLINE).await);
}

#[tokio::test]
async fn a_stopping_agent_does_not_wait_for_streams_that_outlasted_the_drain_time() {
    for protocol in [Protocol::Tcp, Protocol::Http] {
        let app = App::tcp("one", |mut stream| async move {
            read_head(&mut stream).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n").await.unwrap();
            std::future::pending().await
        })
        .await;
        let mut upstream = upstream(protocol);
        upstream.timeouts.drain = MINUTE;
        let harness = Harness::with(upstream, &[&app]).await;
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
        soon(read_head(&mut client)).await.unwrap();
        skip(MINUTE).await;
        // The limit is on the paused clock, and below the grace period that younger requests get.
        tokio::time::pause();
        harness.context.shutdown.begin();
        assert!(harness.context.tasks.join(Duration::from_secs(1)).await, "{protocol:?}");
        tokio::time::resume();
    }
}

#[tokio::test]
async fn a_reload_keeps_ejections_and_slow_start() {
    let mut config = UpstreamConfig { slow_start: 1000 * MINUTE, ..upstream(Protocol::Http) };
    let harness = Harness::of(config.clone()).await;
    for (position, id) in ["first", "held", "ill"].into_iter().enumerate() {
        harness.register(id, "127.0.0.1", reserve_port().unwrap().port(), 1).await;
        harness.wait_for_instances(position + 1).await;
    }
    harness.proxy.eject(("api", "held", None), 10 * MINUTE).unwrap();
    let before = harness.proxy.configured_upstream(0);
    before.record_unreachable(&before.targets()[2], "it is down");

    config.pending += 1;
    harness.reload(vec![config]).unwrap();
    let after = harness.proxy.configured_upstream(0);
    assert!(!Arc::ptr_eq(&before, &after));
    assert_eq!(harness.ejection_reason("first"), None);
    assert_eq!(harness.ejection_reason("held").as_deref(), Some("an operator has ejected it"));
    assert_eq!(harness.ejection_reason("ill").as_deref(), Some("it is down"));
    let set = after.set().unwrap();
    let members = set.as_deref().unwrap().members();
    let is_warm: Vec<bool> = members.map(|member| member.warmth(after.now()) > 0.5).collect();
    assert_eq!(is_warm, [true, false, false]);
}
