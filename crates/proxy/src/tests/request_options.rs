//! Changed headers, declared retries and the maximum age of connections.

use super::peers::*;
use super::scene::*;
use super::*;

fn retrying() -> UpstreamConfig {
    let retry_on = RetryOn {
        methods: vec!["POST".into()],
        statuses: vec![429],
        grpc_paths: vec!["/a.A/Get".into(), "/b.B/".into()],
        grpc_statuses: vec!["ABORTED"],
        max_body: 4,
    };
    UpstreamConfig { retry_on, ..http_config() }
}

#[tokio::test]
async fn headers_are_set_and_removed_in_every_version() {
    for (pair, host) in
        PAIRS.into_iter().zip(["a.example", "a.example", INSTANCE_HOST, INSTANCE_HOST])
    {
        let headers = HeaderRules {
            host: Some(host.into()),
            set: vec![("X-User".into(), "ours".into())],
            remove: vec!["Cookie".into(), "X-Forwarded-For".into()],
        };
        let mut scene = Scene::new(UpstreamConfig { headers, ..http_config() }, pair, ALONE).await;
        let (_client, call) =
            scene.send("GET /\nx-user: theirs\nx_user: theirs\ncookie: theirs\nx-users: 1").await;
        let head = &call.arrival.head;
        let host = host.replace(INSTANCE_HOST, &scene.apps[0].addr.to_string());
        let values = ["host", "x-user", "x-users", "x-forwarded-for"].map(|name| head.get(name));
        assert_eq!(values, [Some(&*host), Some("ours"), Some("1"), None], "{pair:?}");
        assert!(head.fields.iter().all(|(_, value)| value != "theirs"), "{head:?}");
    }
}

async fn is_retried(pair: (Wire, Wire), request: &str, body: &str, response: &str) -> bool {
    let mut scene = Scene::new(retrying(), pair, EQUAL).await;
    let (mut client, mut call) = scene.begin(request).await;
    client.link.finish(body).await;
    assert_eq!(call.link.read_to_end().await.0, body);
    call.respond(response, "").await;
    tokio::select! {
        _ = client.response() => false,
        mut call = scene.next_call() => {
            assert_eq!(call.link.read_to_end().await.0, body);
            true
        }
    }
}

#[tokio::test]
async fn only_what_is_declared_is_retried() {
    for pair in PAIRS {
        for (request, body, status, expected) in [
            ("POST /", "four", "503", true),
            ("POST /", "four", "429", true),
            ("POST /", "four", "500", false),
            ("POST /", "large", "503", false),
            ("PATCH /", "four", "429", false),
        ] {
            assert_eq!(
                is_retried(pair, request, body, status).await,
                expected,
                "{pair:?} {request} {body} {status}"
            );
        }
    }
    for (path, code, expected) in [
        ("a.A/Get", 14, true),
        ("b.B/Any", 10, true),
        ("a.A/Get", 5, false),
        ("a.A/GetAndSet", 14, false),
    ] {
        let request = GRPC_CALL.replace("pkg.Service/Method", path);
        let response = format!("{GRPC_RESPONSE}\ngrpc-status: {code}");
        assert_eq!(
            is_retried((Http2, Http2), &request, "four", &response).await,
            expected,
            "{path} {code}"
        );
    }
}

#[tokio::test]
async fn an_instance_that_responds_early_gets_no_later_part_of_a_retried_body() {
    let mut scene = Scene::new(retrying(), (Http2, Http2), EQUAL).await;
    let (mut client, mut first) = scene.begin("POST /").await;
    first.begin("503").await;
    let mut second = scene.next_call().await;
    client.link.pass("a", &mut second.link).await;
    second.close();
    assert_eq!(client.response().await.line, "503");
    client.link.finish("b").await;
    first.link.finish("").await;
    assert_eq!(first.link.read_to_end().await.0, "");
}

#[tokio::test]
async fn try_timeout_begins_after_the_upload() {
    let mut config = retrying();
    config.timeouts.attempt = Some(MINUTE / 2);
    let mut scene = Scene::new(config, PAIRS[0], EQUAL).await;
    let (mut client, mut call) = scene.begin("POST /").await;
    skip(MINUTE).await;
    client.link.finish("a").await;
    assert_eq!(call.link.read_to_end().await.0, "a");
    skip(MINUTE / 2).await;
    assert_eq!(scene.next_call().await.link.read_to_end().await.0, "a");
}

#[tokio::test]
async fn an_aged_connection_finishes_its_request_and_gets_no_other() {
    for pair in PAIRS {
        let mut config = http_config();
        config.timeouts.max_age = Some(DEADLINE);
        let mut scene = Scene::new(config, pair, ALONE).await;
        let mut old = scene.connect().await;
        let (first, _) = scene.exchange(&mut old, "GET /", "200").await;
        let (mut client, call) = scene.send("GET /").await;
        assert_eq!(call.arrival.connection, first.connection);
        skip(DEADLINE).await;
        let _busy = scene.send("GET /").await;
        call.respond("200", "").await;
        assert_eq!(client.response().await.line, "200");
        let (_client, call) = scene.send("GET /").await;
        assert_ne!(call.arrival.connection, first.connection, "{pair:?}");
        if pair.0 == Http1 {
            let (_, head) = scene.exchange(&mut old, "GET /", "200").await;
            assert_eq!(head.get("connection"), Some("close"));
        }
    }
}

#[tokio::test]
async fn an_aged_tunnel_is_reset_and_an_aged_http2_client_is_sent_away() {
    let (app, mut connections) = App::manual("one").await;
    let mut config = upstream(Protocol::Tcp);
    config.timeouts.max_age = Some(Duration::from_millis(100));
    let harness = Harness::with(config.clone(), &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    let _instance = soon(connections.recv()).await;
    assert!(is_reset(&mut client).await);
    assert_eq!(harness.errors(), 0);

    let harness = Harness::of(UpstreamConfig { protocol: Protocol::Http, ..config }).await;
    let stream = TcpStream::connect(harness.addr).await.unwrap();
    let (_sender, connection) = h2::client::handshake(stream).await.unwrap();
    let _ = soon(connection).await;
}

#[tokio::test]
async fn the_host_of_an_ipv6_instance_has_brackets() {
    let headers = HeaderRules { host: Some(INSTANCE_HOST.into()), ..HeaderRules::default() };
    let harness = Harness::of(UpstreamConfig { headers, ..http_config() }).await;
    let app = TcpListener::bind("127.0.0.10:0").await.unwrap();
    harness.register("one", "::ffff:7f00:a", app.local_addr().unwrap().port(), 1).await;
    harness.wait_for_instances(1).await;
    let head = async { read_head(&mut app.accept().await.unwrap().0).await.unwrap() };
    let head = tokio::select! {
        biased;
        head = head => head,
        _ = harness.get("/") => panic!("no request has arrived"),
    };
    assert!(head.contains("[::ffff:127.0.0.10]:"), "{head}");
}

#[tokio::test]
async fn the_age_of_a_udp_session_loses_no_reply() {
    let mut config =
        UpstreamConfig::new("api", Listen::Udp(([127, 0, 0, 1], 0).into()), Protocol::Udp);
    config.timeouts.max_age = Some(Duration::from_nanos(1));
    let harness = Harness::of(config).await;
    let bind = async || tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (client, app) = (bind().await, bind().await);
    harness.register("one", "127.0.0.1", app.local_addr().unwrap().port(), 1).await;
    harness.wait_for_instances(1).await;
    for _ in 0..200 {
        client.send_to(b"?", harness.addr).await.unwrap();
        let (_, session) = soon(app.recv_from(&mut [0; 1])).await.unwrap();
        app.send_to(b"!", session).await.unwrap();
        assert_eq!(soon(client.recv(&mut [0; 1])).await.unwrap(), 1);
    }
}
