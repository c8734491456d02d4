//! Slowness alone repeats no request and ejects no instance. Configured timeouts may.

use super::peers::*;
use super::scene::*;
use super::*;

#[tokio::test]
async fn a_slow_request_runs_once_and_is_no_error() {
    for pair in PAIRS {
        let mut scene = Scene::new(http_config(), pair, WITH_SPARE).await;
        for _ in 0..6 {
            let (mut client, call) = scene.send("GET /").await;
            skip(MINUTE / 2).await;
            assert_eq!(call.respond("200", "").await.instance, "one", "{pair:?}");
            assert_eq!(client.response().await.line, "200", "{pair:?}");
        }
        assert!(!scene.has_repeated().await, "{pair:?}");
        assert_eq!(scene.harness.errors(), 0, "{pair:?}");
    }
}

#[tokio::test]
async fn a_timeout_is_an_error_but_causes_no_retry() {
    for pair in PAIRS {
        let mut scene = Scene::new(http_config(), pair, EQUAL).await;
        let (mut client, _call) = scene.send("GET /").await;
        skip(MINUTE).await;
        assert_eq!(client.response().await.line, "504", "{pair:?}");
        assert!(!scene.has_repeated().await, "{pair:?}");
        assert_eq!(scene.harness.errors(), 1, "{pair:?}");
    }
}

#[tokio::test]
async fn try_timeout_repeats_only_requests_without_an_effect() {
    let mut config = http_config();
    config.timeouts.attempt = Some(MINUTE);
    config.timeouts.response = 10 * MINUTE;
    for pair in PAIRS {
        for (request, expected) in [("GET /", "two"), ("DELETE /", "one"), ("POST /", "one")] {
            let mut scene = Scene::new(config.clone(), pair, WITH_SPARE).await;
            let (mut client, mut call) = scene.send(request).await;
            skip(2 * MINUTE).await;
            if expected == "two" {
                call = scene.next_call().await;
            }
            assert_eq!(call.respond("200", "").await.instance, expected, "{pair:?}: {request}");
            assert_eq!(client.response().await.line, "200", "{pair:?}: {request}");
            assert!(!scene.has_repeated().await, "{pair:?}: {request}");
        }
    }
}

#[tokio::test]
async fn a_slow_upload_is_no_slow_instance() {
    for pair in PAIRS {
        let mut scene = Scene::new(http_config(), pair, ALONE).await;
        let (mut client, mut call) = scene.begin("PUT /").await;
        client.link.pass("first", &mut call.link).await;
        skip(10 * MINUTE).await;
        client.link.finish("last").await;
        assert_eq!(call.link.read_to_end().await, ("last".to_owned(), End::Complete), "{pair:?}");
        call.respond("200", "").await;
        assert_eq!(client.response().await.line, "200", "{pair:?}");
    }
}

#[tokio::test]
async fn a_grpc_call_has_no_timeout() {
    let mut scene = Scene::new(http_config(), (Http2, Http2), ALONE).await;
    let (mut client, mut call) = scene.send(GRPC_CALL).await;
    skip(10 * MINUTE).await;
    begin_download(&mut client, &mut call, GRPC_RESPONSE).await;
}

#[tokio::test]
async fn an_http2_client_waits_for_a_busy_http1_instance() {
    // The instance rejects the preface of HTTP/2 late, or the proxy stops waiting for that.
    for (ticks, rejects) in [(10, true), (22, false)] {
        let (app, mut connections) = App::manual("one").await;
        let harness = Harness::with(http_config(), &[&app]).await;
        harness.register("spare", "127.0.0.1", reserve_port().unwrap().port(), 0).await;
        harness.wait_for_instances(2).await;
        let mut client = Client::connect(Http2, harness.addr).await;
        client.send("GET /").await;
        let mut probe = soon(connections.recv()).await.unwrap();
        assert!(soon(read_head(&mut probe)).await.unwrap().starts_with("PRI "));
        skip_ticks(ticks).await;
        assert_eq!(harness.ejection_reason("one"), None, "{ticks}");
        if rejects {
            // On a slow machine, the proxy may have stopped waiting already.
            let _ = probe.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
        let mut instance = soon(connections.recv()).await.unwrap();
        assert!(soon(read_head(&mut instance)).await.unwrap().starts_with("GET / HTTP/1.1"));
        instance.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        assert_eq!(client.response().await.line, "200", "{ticks}");
        assert_eq!(harness.errors(), 0, "{ticks}");
    }
}

#[tokio::test]
async fn a_tls_handshake_waits_for_a_busy_instance() {
    let (app, mut connections) = App::manual("one").await;
    let files = remora_tls::ClientFiles { skip_verify: true, ..Default::default() };
    let tls = Some(InstanceTls { files, server_name: None });
    let harness = Harness::with(UpstreamConfig { tls, ..http_config() }, &[&app]).await;
    let mut client = Client::connect(Http1, harness.addr).await;
    client.send("GET /").await;
    let mut instance = soon(connections.recv()).await.unwrap();
    soon(instance.read_u8()).await.unwrap();
    skip(Duration::from_secs(30)).await;
    assert_eq!(harness.errors(), 0);
    skip(Duration::from_secs(31)).await;
    assert_eq!(client.response().await.line, "502");
    assert_eq!(harness.errors(), 1);
}

#[tokio::test]
async fn an_unprocessed_request_is_resent_while_its_instance_serves_others() {
    let mut scene = Scene::new(http_config(), (Http2, Http2), ALONE).await;
    let (mut client, mut call) = scene.send("POST /").await;
    let mut other = scene.connect().await;
    for _ in 0..10 {
        scene.exchange(&mut other, "GET /", "200").await;
        call.link.reset(h2::Reason::REFUSED_STREAM);
        call = scene.next_call().await;
    }
    call.respond("200", "").await;
    assert_eq!(client.response().await.line, "200");
}

#[tokio::test]
async fn the_resends_of_a_request_that_is_always_refused_are_bounded() {
    let mut scene = Scene::new(http_config(), (Http2, Http2), ALONE).await;
    let (mut client, mut call) = scene.send("POST /").await;
    let mut other = scene.connect().await;
    let mut response = std::pin::pin!(client.try_response());
    for _ in 0..=66 {
        scene.exchange(&mut other, "GET /", "200").await;
        call.link.reset(h2::Reason::REFUSED_STREAM);
        tokio::select! {
            response = &mut response => return assert!(response.is_err()),
            next = scene.next_call() => call = next,
        }
    }
    panic!("the request is still resent");
}
