//! What counts against an instance, over every protocol.

use h2::Reason;

use super::peers::*;
use super::scene::*;
use super::*;

/// The errors in a row that eject an instance.
const ERRORS: usize = 5;

/// Gives a session this response several times. Returns whether the session has moved.
async fn moves_session(pair: (Wire, Wire), request: &str, response: &str) -> bool {
    // An address may stand for many users, so each of its errors counts.
    let config = UpstreamConfig { hash_on: HashOn::Source, ..sticky_config() };
    let mut scene = Scene::new(config, pair, EQUAL).await;
    let mut client = scene.connect().await;
    let (first, _) = scene.exchange(&mut client, request, "200").await;
    for _ in 0..ERRORS {
        let (arrival, _) = scene.exchange(&mut client, request, response).await;
        assert_eq!(arrival.instance, first.instance, "{pair:?}: {response}");
    }
    let (last, _) = scene.exchange(&mut client, request, "200").await;
    last.instance != first.instance
}

#[tokio::test]
async fn errors_of_the_instance_move_sessions_and_those_of_a_client_do_not() {
    for pair in PAIRS {
        for (status, moves) in
            [("404", false), ("429", false), ("501", false), ("505", false), ("500", true)]
        {
            assert_eq!(moves_session(pair, "POST /", status).await, moves, "{pair:?}: {status}");
        }
    }
    // CANCELLED, RESOURCE_EXHAUSTED and UNAVAILABLE.
    for (code, moves) in [(1, false), (8, false), (14, true)] {
        let response = format!("{GRPC_RESPONSE}\ngrpc-status: {code}");
        assert_eq!(moves_session((Http2, Http2), GRPC_CALL, &response).await, moves, "{code}");
    }
}

#[tokio::test]
async fn a_client_that_hangs_up_causes_no_retry_and_no_error() {
    let cancel = End::StreamReset(Reason::CANCEL);
    for (pair, resets, expected) in [
        ((Http1, Http1), false, End::Closed),
        ((Http1, Http1), true, End::Reset),
        ((Http2, Http1), true, End::Reset),
        ((Http1, Http2), false, cancel.clone()),
        ((Http1, Http2), true, cancel.clone()),
        ((Http2, Http2), true, cancel),
    ] {
        let mut scene = Scene::new(http_config(), pair, EQUAL).await;
        let (client, mut call) = scene.send("GET /").await;
        if resets {
            client.link.reset(Reason::CANCEL);
        } else {
            drop(client);
            // A close is passed on after a delay.
            skip(Duration::from_secs(1)).await;
        }
        assert_eq!(call.link.abandoned().await, expected, "{pair:?}, {resets}");
        // Node ends the connection of a client that has closed its side.
        drop(call);
        assert!(!scene.has_repeated().await, "{pair:?}, {resets}");
        assert_eq!(scene.harness.errors(), 0, "{pair:?}, {resets}");
    }
}

#[tokio::test]
async fn broken_bodies_in_a_row_eject_an_instance() {
    for pair in PAIRS {
        let mut scene = Scene::new(http_config(), pair, WITH_SPARE).await;
        for _ in 0..ERRORS {
            assert_eq!(scene.harness.ejection_reason("one"), None, "{pair:?}");
            let (mut client, mut call) = scene.send("GET /").await;
            begin_download(&mut client, &mut call, "200").await;
            call.close();
            assert_ne!(client.link.read_to_end().await.1, End::Complete, "{pair:?}");
        }
        let reason = scene.harness.ejection_reason("one");
        assert_eq!(reason.as_deref(), Some("errors in a row"), "{pair:?}");
    }
}

#[tokio::test]
async fn a_frozen_http2_instance_is_ejected_and_its_call_ends() {
    let mut scene = Scene::new(http_config(), (Http2, Http2), WITH_SPARE).await;
    let (mut client, call) = scene.send(GRPC_CALL).await;
    call.freeze();
    skip_ticks(15).await;
    let reason = scene.harness.ejection_reason("one");
    assert_eq!(reason.as_deref(), Some("it does not answer HTTP/2 pings"));
    let (arrival, _) = scene.exchange(&mut client.share(), GRPC_CALL, GRPC_RESPONSE).await;
    assert_eq!(arrival.instance, "two");
    skip_ticks(15).await;
    assert_eq!(client.response().await.get("grpc-status"), Some("14"));
}

#[tokio::test]
async fn a_tcp_instance_that_closes_first_and_without_a_byte_is_ejected() {
    for (client_closes, greeting, is_ejected) in
        [(false, "", true), (false, "hello", false), (true, "", false)]
    {
        let (app, mut connections) = App::manual("one").await;
        let config = UpstreamConfig { protocol: Protocol::Tcp, ..http_config() };
        let harness = Harness::with(config, &[&app]).await;
        harness.register("spare", "127.0.0.1", reserve_port().unwrap().port(), 0).await;
        harness.wait_for_instances(2).await;
        for _ in 0..ERRORS {
            let mut client = TcpStream::connect(harness.addr).await.unwrap();
            let mut instance = soon(connections.recv()).await.unwrap();
            if client_closes {
                client.shutdown().await.unwrap();
                assert_eq!(soon(instance.read(&mut [0])).await.unwrap(), 0);
            }
            instance.write_all(greeting.as_bytes()).await.unwrap();
            drop(instance);
            soon(client.read_to_end(&mut Vec::new())).await.unwrap();
        }
        let reason = harness.ejection_reason("one");
        assert_eq!(reason.is_some(), is_ejected, "{client_closes}, {greeting:?}");
    }
}

#[tokio::test]
async fn a_tcp_instance_that_reads_before_it_closes_has_no_error() {
    for (reads, half_closes) in [(true, false), (false, false), (true, true), (false, true)] {
        let (app, mut connections) = App::manual("one").await;
        let config = UpstreamConfig { protocol: Protocol::Tcp, ..http_config() };
        let harness = Harness::with(config, &[&app]).await;
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        let mut instance = soon(connections.recv()).await.unwrap();
        client.write_all(b"x").await.unwrap();
        if half_closes {
            client.shutdown().await.unwrap();
        }
        soon(instance.peek(&mut [0])).await.unwrap();
        if reads {
            instance.read_u8().await.unwrap();
        }
        drop(instance);
        assert_eq!(is_reset(&mut client).await, !reads);
        drop(client);
        let is_closed = async || harness.metric("remora_proxy_active", "api") == 0.0;
        eventually("the tunnel has ended", is_closed).await;
        assert_eq!(harness.errors(), u64::from(!reads), "{reads}, {half_closes}");
    }
}

#[tokio::test]
async fn ejected_instances_are_tried_soon_only_while_all_others_fail_too() {
    let harness = Harness::of(http_config()).await;
    for id in ["a", "b", "c", "d"] {
        harness.register(id, "127.0.0.1", reserve_port().unwrap().port(), 1).await;
    }
    harness.wait_for_instances(4).await;
    let upstream = harness.proxy.configured_upstream(0);
    let targets = upstream.targets();
    let (ejected, others) = targets.split_at(2);
    for target in ejected.iter().cycle().take(20) {
        target.health.begin(upstream.now());
        upstream.record_unreachable(target, "connection refused");
    }
    let tried_soon = || {
        let soon = upstream.now() + Duration::from_secs(1);
        ejected.iter().filter(|target| target.health.accepts(soon, true)).count()
    };
    for (failing, expected) in others.iter().zip([0, 2]) {
        (0..ERRORS).for_each(|_| upstream.record_outcome(failing, crate::policy::Outcome::Bad));
        assert_eq!(tried_soon(), expected);
    }
}
