//! Listeners: unix sockets, the PROXY protocol, every service by name, sticky clients.

use tokio::net::{UnixListener, UnixStream};

use super::peers::{GRPC_CALL, Http2, PAIRS};
use super::scene::{ALONE, Scene, http_config};
use super::*;
use crate::balance::Policy;

/// Sends a request and returns the response.
async fn ask(mut client: impl AsyncReadExt + AsyncWriteExt + Unpin, request: &str) -> TestResponse {
    client.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    soon(client.read_to_string(&mut text)).await.unwrap();
    TestResponse::parse(&text)
}

const GET: &str = "GET / HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n";

#[tokio::test]
async fn unix_sockets_on_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let (front, back) = (dir.path().join("front"), dir.path().join("back"));
    let listener = UnixListener::bind(&back).unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nunix").await.unwrap();
    });
    let upstream = UpstreamConfig::new("api", Listen::Unix(front.clone()), Protocol::Http);
    let harness = Harness::of(upstream).await;
    let mut def = ServiceDef::new("one", "api");
    def.set_socket_path(back.display().to_string());
    harness.register("none", "127.0.0.1", 1, 1).await;
    harness.remove("none").await;
    let node = Folded::new("here");
    harness.change(vec![CatalogOp::PutInstance { node, def, source: Source::Api }]).await;
    eventually("it is known", async || harness.metric("remora_proxy_endpoints", "api") == 1.0)
        .await;
    let answer = ask(UnixStream::connect(&front).await.unwrap(), GET).await;
    assert_eq!((answer.status, &*answer.body), (200, "unix"));
    let expected = format!("unix:{}", back.display());
    assert_eq!(harness.proxy.status()[0].instance.as_ref().unwrap().address, expected);
}

#[tokio::test]
async fn the_clients_address_comes_and_goes_with_the_proxy_protocol() {
    let app = App::http("one").await;
    let mut upstream = upstream(Protocol::Http);
    upstream.accept_proxy = true;
    let harness = Harness::with(upstream, &[&app]).await;
    let v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\x01\x02\x03\x0a\0\0\x01\x01\x00\x00\x50";
    for header in [&b"PROXY TCP4 10.1.2.3 10.0.0.1 256 80\r\n"[..], v2] {
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_all(header).await.unwrap();
        let answer = ask(client, GET).await;
        assert!(answer.body.contains("X-Forwarded-For: 10.1.2.3\r\n"), "{answer:?}");
    }
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(GET.as_bytes()).await.unwrap();
    assert!(matches!(soon(client.read(&mut [0])).await, Ok(0) | Err(_)), "it has no header");

    let app = App::tcp("two", |mut stream| async move {
        let mut header = [0; 28];
        stream.read_exact(&mut header).await.unwrap();
        stream.write_all(&header).await.unwrap();
    })
    .await;
    let mut upstream = super::upstream(Protocol::Tcp);
    upstream.send_proxy = true;
    let harness = Harness::with(upstream, &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    let mut header = [0; 28];
    soon(client.read_exact(&mut header)).await.unwrap();
    assert!(header.starts_with(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x01\x7f\0\0\x01"));
    let port = u16::from_be_bytes([header[24], header[25]]);
    assert_eq!(port, client.local_addr().unwrap().port());
}

#[tokio::test]
async fn a_client_beyond_the_connection_limit_gets_a_failure_of_its_protocol() {
    for header in ["", "PROXY UNKNOWN\r\n"] {
        let accept_proxy = !header.is_empty();
        let full = UpstreamConfig { connections: 0, accept_proxy, ..upstream(Protocol::Http) };
        let harness = Harness::of(full).await;
        for (request, expected) in [
            (GET, "503 remora: too many connections, try later\n"),
            ("HEAD / HTTP/1.1\r\nHost: api\r\n\r\n", "503 "),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "ConnectionReset"),
        ] {
            let mut client = TcpStream::connect(harness.addr).await.unwrap();
            client.write_all(format!("{header}{request}").as_bytes()).await.unwrap();
            let mut text = String::new();
            let output = match soon(client.read_to_string(&mut text)).await {
                Ok(_) => {
                    let response = TestResponse::parse(&text);
                    format!("{} {}", response.status, response.body)
                }
                Err(error) => format!("{text}{:?}", error.kind()),
            };
            assert_eq!(output, expected, "{header}{request}");
        }
    }
}

#[tokio::test]
async fn one_listener_serves_every_service_by_name() {
    let (web, db) = (App::http("web").await, App::http("db").await);
    let all = UpstreamConfig { service: EVERY_SERVICE.to_owned(), ..upstream(Protocol::Http) };
    let harness = Harness::of(all).await;
    harness.register_as("web", "web", "127.0.0.1", web.addr.port(), 1).await;
    harness.register_as("db", "db", "127.0.0.1", db.addr.port(), 1).await;
    let get = async |request: &str| harness.raw(request.as_bytes()).await;
    for (line, host, name) in [
        ("/", "web", "web"),
        ("/", "db.service.remora", "db"),
        // The request of a client that has `http_proxy` set.
        ("http://web.service.consul/a", "web.service.consul", "web"),
    ] {
        let request = format!("GET {line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let answer = get(&request).await;
        assert_eq!((answer.status, answer.body.lines().next()), (200, Some(name)), "{host}");
    }
    let answer = get("GET / HTTP/1.1\r\nHost: example.com\r\nConnection: close\r\n\r\n").await;
    assert_eq!(answer.status, 404);
    assert!(answer.body.contains("\"example.com\" is not a service"), "{}", answer.body);

    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(b"CONNECT db:5432 HTTP/1.1\r\nHost: db:5432\r\n\r\n").await.unwrap();
    let head = soon(read_head(&mut client)).await.unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    client.write_all(GET.as_bytes()).await.unwrap();
    let head = soon(read_head(&mut client)).await.unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let mut name = [0; 2];
    soon(client.read_exact(&mut name)).await.unwrap();
    assert_eq!(&name, b"db");
    let mut services: Vec<String> =
        harness.proxy.status().into_iter().map(|row| row.service).collect();
    services.sort_unstable();
    assert_eq!(services, ["*", "db", "web"]);
}

#[tokio::test]
async fn hosts_outside_the_agents_zone_get_404() {
    let web = App::http("web").await;
    let all = UpstreamConfig { service: EVERY_SERVICE.to_owned(), ..upstream(Protocol::Http) };
    let zone = DnsZone::new(&["corp.example".to_owned()], Default::default());
    let harness = Harness::with_resources(all, ListenerResources { zone, ..Default::default() });
    harness.register_as("web", "web", "127.0.0.1", web.addr.port(), 1).await;
    for (host, status) in [
        ("web.service.dc1.corp.example", 200),
        ("web.service.west.corp.example", 404),
        ("web.service.example.com", 404),
        ("web.service.consul", 404),
    ] {
        let response = harness.raw(GET.replace("api", host).as_bytes()).await;
        assert_eq!(response.status, status, "{host}");
    }
    assert_eq!(web.requests(), 1);
}

#[tokio::test]
async fn a_client_with_a_cookie_stays_with_its_instance() {
    let apps = [App::http("one").await, App::http("two").await, App::http("six").await];
    let mut upstream = upstream(Protocol::Http);
    upstream.balance = Policy::RingHash;
    upstream.hash_on = HashOn::Cookie("stay".to_owned());
    let harness = Harness::with(upstream, &[&apps[0], &apps[1], &apps[2]]).await;
    eventually("all are known", async || harness.metric("remora_proxy_endpoints", "api") == 3.0)
        .await;
    for _ in 0..5 {
        let first = harness.get("/").await;
        let cookie = first.head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        let cookie = cookie.unwrap().split(';').next().unwrap();
        for _ in 0..5 {
            let again = harness
                .raw(GET.replace("\r\n\r\n", &format!("\r\nCookie: {cookie}\r\n\r\n")).as_bytes())
                .await;
            assert_eq!(again.body.lines().next(), first.body.lines().next());
            assert!(!again.head.contains("set-cookie"), "{}", again.head);
        }
    }
}

fn wildcard_config() -> UpstreamConfig {
    UpstreamConfig { service: EVERY_SERVICE.to_owned(), ..http_config() }
}

#[tokio::test]
async fn an_instance_may_call_through_the_listener_that_called_it() {
    for pair in PAIRS {
        let mut scene = Scene::new(wildcard_config(), pair, ALONE).await;
        let (_client, outer) = scene.send("GET /outer").await;
        // Like nginx, the instance passes on the headers that it got.
        let request = format!("GET /inner\nvia: {}", outer.arrival.head.get("via").unwrap());
        let mut instance = scene.connect().await;
        let (_, response) = scene.exchange(&mut instance, &request, "200").await;
        assert_eq!(response.line, "200", "{pair:?}");
        assert!(response.get("via").is_some(), "{pair:?}");
    }
}

#[tokio::test]
async fn a_call_for_an_unregistered_service_gets_a_status_that_is_retried() {
    let scene = Scene::new(wildcard_config(), (Http2, Http2), &[]).await;
    let mut client = scene.connect().await;
    client.send(GRPC_CALL).await;
    let head = client.response().await;
    assert_eq!(head.get("grpc-status"), Some("14"));
    assert!(head.get("grpc-message").unwrap().contains("is not a service"), "{head:?}");
}

#[tokio::test]
async fn an_idle_service_loses_its_series_and_status_unless_another_listener_has_it() {
    let app = App::http("app").await;
    let wildcard = UpstreamConfig { service: EVERY_SERVICE.to_owned(), ..upstream(Protocol::Http) };
    let harness = Harness::of(wildcard.clone()).await;
    let named = UpstreamConfig::new("api", Listen::Tcp(reserve_port().unwrap()), Protocol::Http);
    harness.proxy.apply(harness.proxy.bind(Config { upstreams: vec![wildcard, named] }).unwrap());
    for service in ["api", "removed", "unused"] {
        harness.register_as(service, service, "127.0.0.1", app.addr.port(), 1).await;
        assert_eq!(harness.raw(GET.replace("api", service).as_bytes()).await.status, 200);
        assert!(harness.context.status_board.contains(&format!("proxy/{service}")));
    }
    for (_, upstream) in harness.proxy.upstreams() {
        upstream.meter.grpc_call("OK");
    }
    harness.remove("removed").await;
    let open = || harness.metric("remora_proxy_active", "*");
    eventually("the clients have disconnected", async || open() == 0.0).await;
    skip(5 * MINUTE).await;
    assert_eq!(harness.proxy.upstreams().len(), 4);
    skip(6 * MINUTE).await;
    eventually("the sweep", async || harness.proxy.upstreams().len() == 1).await;
    // The series of instances end with the watch, at its next tick.
    skip(10 * MINUTE).await;
    eventually("the watch ends", async || !harness.metrics.encode().contains("\"unused\"")).await;
    let text = harness.metrics.encode();
    for series in ["service=\"removed\"", "service=\"unused\"", "endpoints{service=\"*\"}"] {
        assert!(!text.contains(series), "{series}: {text}");
    }
    let entries = harness.context.status_board.entries();
    let subjects: Vec<&str> = entries.iter().map(|(subject, _)| subject.as_str()).collect();
    assert_eq!(subjects, ["proxy/api"]);
    assert_eq!(harness.metric("remora_proxy_endpoints", "api"), 1.0);
    assert_eq!(harness.metric("remora_proxy_requests", "api"), 1.0);
}
