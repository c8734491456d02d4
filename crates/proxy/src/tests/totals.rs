//! The totals of an upstream: clients that got no instance, and instances that have left.

use h2::Reason;

use super::peers::*;
use super::scene::*;
use super::*;
use crate::exchange::turns::Turns;

#[tokio::test]
async fn clients_without_an_instance_count_as_errors_of_the_upstream() {
    for (service, protocol) in
        [("api", Protocol::Http), ("api", Protocol::Tcp), (EVERY_SERVICE, Protocol::Http)]
    {
        let harness =
            Harness::of(UpstreamConfig { service: service.to_owned(), ..upstream(protocol) }).await;
        let running = harness.proxy.configured_upstream(0);
        (0..30).for_each(|_| running.meter.unserved(running.now(), &"none"));
        let [total] = &harness.proxy.totals()[..] else { panic!("one upstream") };
        assert_eq!((total.recent.recent_errors, total.recent_unserved), (30, 30), "{total:?}");
        assert!(total.recent.rate > 0.0 && total.recent.p50_ms.is_none(), "{total:?}");
        let [row] = &harness.proxy.status()[..] else { panic!("one row") };
        assert_eq!((&*row.state, row.errors), ("none", Some(30)), "{row:?}");
        assert_eq!(harness.metric("remora_proxy_unserved_total", service), 30.0);
    }
}

#[tokio::test]
async fn the_totals_outlast_an_instance() {
    let app =
        App::serving("one", |_| "HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n".to_owned()).await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    assert_eq!(harness.get("/").await.status, 500);
    let errors = || harness.proxy.totals()[0].recent.recent_errors;
    eventually("the error is counted", async || errors() == 1).await;
    harness.remove("one").await;
    eventually("the instance has left", async || harness.proxy.status()[0].state == "none").await;
    let [total] = &harness.proxy.totals()[..] else { panic!("one upstream") };
    assert_eq!((total.recent.recent_errors, total.recent_unserved), (1, 0), "{total:?}");
    assert!(total.recent.p50_ms.is_some(), "{total:?}");
}

#[tokio::test]
async fn an_outage_behind_a_wildcard_listener_is_counted_across_a_reload() {
    let app = App::http("one").await;
    let config = UpstreamConfig { service: EVERY_SERVICE.to_owned(), ..upstream(Protocol::Http) };
    let harness = Harness::of(config.clone()).await;
    let unserved = || -> u64 { harness.proxy.totals().iter().map(|one| one.recent_unserved).sum() };
    assert_eq!(harness.get("/").await.status, 404);
    assert_eq!(unserved(), 1);
    harness.register("one", "127.0.0.1", app.addr.port(), 1).await;
    assert_eq!(harness.get("/").await.status, 200);
    harness.remove("one").await;
    eventually("the outage", async || harness.get("/").await.status == 503).await;
    assert_eq!(unserved(), 2);
    let upstreams = vec![UpstreamConfig { retries: 1, ..config }];
    harness.proxy.apply(harness.proxy.bind(Config { upstreams }).unwrap());
    assert_eq!(harness.get("/").await.status, 503);
    assert_eq!(unserved(), 3);
}

/// Asserts that the upstream's only request shows in the rate, the errors and the traffic.
async fn assert_one_failed_request(harness: &Harness) {
    let recent = || harness.proxy.totals()[0].recent.clone();
    eventually("the error is counted", async || recent().recent_errors == 1).await;
    let upstream = harness.proxy.configured_upstream(0);
    assert!(upstream.meter.recent.summary(upstream.now()).rate > 0.0);
    let [(_, _, traffic)] = &harness.proxy.take_traffic()[..] else { panic!("one upstream") };
    assert_eq!((traffic.requests, traffic.errors, traffic.responses), (1, 1, 0));
    assert!(harness.proxy.take_traffic().is_empty());
}

#[tokio::test]
async fn a_refused_connection_counts_as_a_request_and_an_error() {
    // A bound socket that does not listen refuses connections, and keeps the port from others.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    for protocol in [Protocol::Http, Protocol::Tcp] {
        let harness = Harness::of(upstream(protocol)).await;
        harness.register("one", "127.0.0.1", closed.local_addr().unwrap().port(), 1).await;
        harness.wait_for_instances(1).await;
        if protocol == Protocol::Http {
            assert_eq!(harness.get("/").await.status, 502);
        } else {
            // The reset may arrive before `connect` returns.
            let _client = TcpStream::connect(harness.addr).await;
        }
        assert_one_failed_request(&harness).await;
    }
}

#[tokio::test]
async fn a_client_beyond_the_connection_limit_counts_as_a_request_and_an_error() {
    let app = App::http("one").await;
    let config = UpstreamConfig { connections: 1, ..upstream(Protocol::Http) };
    let harness = Harness::with(config, &[&app]).await;
    let _idle = TcpStream::connect(harness.addr).await.unwrap();
    assert_eq!(harness.get("/").await.status, 503);
    assert_one_failed_request(&harness).await;
}

#[tokio::test]
async fn the_traffic_view_has_what_the_clients_saw() {
    for pair in PAIRS {
        let mut scene = Scene::new(http_config(), pair, EQUAL).await;
        let mut client = scene.connect().await;
        let mut seen = Vec::new();
        for response in ["200", "404", "500"] {
            seen.push(scene.exchange(&mut client, "GET /", response).await.1.line == "500");
        }
        // The client notices nothing of a retry.
        client.send("GET /").await;
        scene.next_call().await.respond("503", "").await;
        scene.next_call().await.respond("200", "").await;
        seen.push(client.response().await.line != "200");
        if pair == (Http2, Http2) {
            for (status, has_failed) in [(13, true), (5, false)] {
                let response = format!("{GRPC_RESPONSE}\ngrpc-status: {status}");
                scene.exchange(&mut client, GRPC_CALL, &response).await;
                seen.push(has_failed);
            }
        }
        let (impatient, _call) = scene.send("GET /").await;
        skip(Duration::from_secs(1)).await;
        drop(impatient);
        seen.push(true);

        let expected = (seen.len() as u64, seen.iter().filter(|failed| **failed).count() as u64);
        let row = || scene.harness.proxy.calls(&|_| false).remove(0);
        let what = format!("{pair:?}: the view has {expected:?}");
        eventually(&what, async || (row().counts.requests, row().counts.errors) == expected).await;
        assert!(row().last_error.unwrap().text.contains("gave up"), "{pair:?}");
        assert!(row().connections >= 1, "{pair:?}");
        let total = scene.harness.proxy.totals().remove(0);
        assert_eq!((total.recent_requests.unwrap(), total.recent.recent_errors), expected);
    }
}

/// Returns the requests and the errors of the only upstream, once no instance has a request.
async fn final_counts(harness: &Harness) -> (u64, u64) {
    harness.wait_until_inactive().await;
    let counts = harness.proxy.calls(&|_| false).remove(0).counts;
    (counts.requests, counts.errors)
}

#[tokio::test]
async fn a_cancelled_upload_is_no_error() {
    for pair in PAIRS {
        let mut scene = Scene::new(http_config(), pair, ALONE).await;
        let (mut client, mut call) = scene.begin("POST /").await;
        client.link.pass("half", &mut call.link).await;
        client.link.reset(Reason::CANCEL);
        assert_eq!(final_counts(&scene.harness).await, (1, 0), "{pair:?}");
    }
}

#[tokio::test]
async fn a_cancelled_grpc_call_has_failed_only_at_its_deadline() {
    for (field, errors) in [("", 0), ("\ngrpc-timeout: 1H", 0), ("\ngrpc-timeout: 1S", 1)] {
        let mut scene = Scene::new(http_config(), (Http2, Http2), ALONE).await;
        let (client, _call) = scene.send(&format!("{GRPC_CALL}{field}")).await;
        skip(Duration::from_secs(1)).await;
        client.link.reset(Reason::CANCEL);
        assert_eq!(final_counts(&scene.harness).await, (1, errors), "{field}");
    }
}

#[tokio::test]
async fn cancelled_grpc_watches_without_an_event_have_not_failed() {
    let mut scene = Scene::new(http_config(), (Http2, Http2), ALONE).await;
    let mut calls = Vec::new();
    for _ in 0..6 {
        let (client, call) = scene.send(GRPC_CALL).await;
        skip(Duration::from_secs(1)).await;
        client.link.reset(Reason::CANCEL);
        scene.harness.wait_until_inactive().await;
        calls.push(call);
    }
    assert_eq!(final_counts(&scene.harness).await, (6, 0));
}

#[tokio::test]
async fn a_client_that_leaves_a_stalled_body_has_failed_only_if_its_length_is_known() {
    for wire in WIRES {
        for (head, errors) in [("200\ncontent-length: 8", 1), ("200", 0)] {
            let mut scene = Scene::new(http_config(), (wire, Http2), ALONE).await;
            let (mut client, mut call) = scene.send("GET /").await;
            call.begin(head).await;
            assert_eq!(client.response().await.line, "200");
            skip(Duration::from_secs(2)).await;
            client.link.reset(Reason::CANCEL);
            assert_eq!(final_counts(&scene.harness).await, (1, errors), "{wire:?}: {head}");
        }
    }
}

#[tokio::test]
async fn a_broken_body_is_an_error_after_a_half_close_too() {
    let mut scene = Scene::new(http_config(), (Http1, Http1), ALONE).await;
    let (mut client, mut call) = scene.send("GET /").await;
    call.begin("200").await;
    assert_eq!(client.response().await.line, "200");
    let Link::Http1 { stream, .. } = &mut client.link else { panic!("an HTTP/1 client") };
    stream.shutdown().await.unwrap();
    call.link.pass("half", &mut client.link).await;
    call.link.reset(Reason::CANCEL);
    assert_eq!(final_counts(&scene.harness).await, (1, 1));
}

#[tokio::test]
async fn a_tcp_call_has_failed_only_if_its_client_left_without_an_answer() {
    // An instance that promptly follows the close has owed no answer, whether it says goodbye or not.
    let late = Duration::from_secs(1);
    for (delay, reply, errors) in
        [(late, "answer", 1), (Duration::ZERO, "bye", 0), (Duration::ZERO, "", 0)]
    {
        let app = App::tcp("one", move |mut stream| async move {
            stream.read_to_end(&mut Vec::new()).await.unwrap();
            tokio::time::sleep(delay).await;
            stream.write_all(reply.as_bytes()).await.unwrap();
        })
        .await;
        let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
        let row = || harness.proxy.calls(&|_| false).pop();
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_all(b"call").await.unwrap();
        eventually("the instance has the connection", async || app.connections() == 1).await;
        // Longer than a goodbye takes, by the real clock.
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(client);
        let has_ended =
            async || row().is_some_and(|it| it.connections == 0 && it.counts.requests == 1);
        eventually("the connection has ended", has_ended).await;
        assert_eq!(row().unwrap().counts.errors, errors, "{reply}");
    }
}

#[tokio::test]
async fn a_reset_is_an_error_only_if_the_client_waits_for_an_answer() {
    for (request, errors) in [("query", 1), ("", 0)] {
        let app = App::tcp("one", move |mut stream| async move {
            stream.write_all(b"!").await.unwrap();
            stream.read_exact(&mut vec![0; request.len()]).await.unwrap();
            // Longer than a goodbye takes, by the real clock.
            tokio::time::sleep(Duration::from_secs(1)).await;
            stream.set_zero_linger().unwrap();
        })
        .await;
        let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.read_u8().await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        assert!(is_reset(&mut client).await);
        assert_eq!(harness.proxy.calls(&|_| false)[0].counts.errors, errors, "{request}");
    }
}

#[tokio::test]
async fn a_client_that_only_writes_and_ends_with_a_reset_is_no_error() {
    let app = App::tcp("one", |mut stream| async move {
        stream.write_all(b"tickets").await.unwrap();
        let _ = stream.read_to_end(&mut Vec::new()).await;
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.peek(&mut [0]).await.unwrap();
    client.write_all(b"a line of a log").await.unwrap();
    // Longer than a goodbye takes, by the real clock.
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(client);
    let row = || harness.proxy.calls(&|_| false).remove(0);
    eventually("the connection has ended", async || row().connections == 0).await;
    assert_eq!((row().counts.requests, row().counts.errors), (1, 0));
}

#[tokio::test]
async fn an_instance_that_only_follows_closes_fails_calls_once_it_has_stopped_answering() {
    // The instance answers `y`. One that answers in between has clients that only write.
    for (calls, errors) in [("ynnn", 1), ("ynynyn", 0), ("nnn", 0)] {
        let app = App::tcp("one", |mut stream| async move {
            if stream.read_u8().await.unwrap() == b'y' {
                stream.write_u8(b'!').await.unwrap();
            }
            let _ = stream.read_to_end(&mut Vec::new()).await;
        })
        .await;
        let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
        for call in calls.bytes() {
            let mut client = TcpStream::connect(harness.addr).await.unwrap();
            client.write_u8(call).await.unwrap();
            if call == b'y' {
                soon(client.read_u8()).await.unwrap();
            } else {
                assert!(timeout(Duration::from_secs(1), client.read_u8()).await.is_err());
            }
        }
        assert_eq!(final_counts(&harness).await, (calls.len() as u64, errors), "{calls}");
    }
}

#[tokio::test]
async fn a_client_that_only_writes_is_no_error_while_its_instance_answers_others() {
    let app = App::tcp("one", |mut stream| async move {
        while let Ok(byte) = stream.read_u8().await {
            if byte == b'y' {
                stream.write_u8(b'!').await.unwrap();
            }
        }
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
    let mut writer = TcpStream::connect(harness.addr).await.unwrap();
    writer.write_u8(b'n').await.unwrap();
    assert!(timeout(Duration::from_secs(1), writer.read_u8()).await.is_err());
    let mut asker = TcpStream::connect(harness.addr).await.unwrap();
    asker.write_u8(b'y').await.unwrap();
    asker.read_u8().await.unwrap();
    drop((writer, asker));
    let row = || harness.proxy.calls(&|_| false).remove(0);
    eventually("the connections have ended", async || row().connections == 0).await;
    assert_eq!((row().counts.requests, row().counts.errors), (2, 0));
}

#[tokio::test]
async fn an_old_tcp_connection_counts_once_while_it_gets_answers() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Tcp), &[&app]).await;
    harness.wait_for_instances(1).await;
    let upstream = harness.proxy.configured_upstream(0);
    let (target, calls) = (upstream.targets().remove(0), &upstream.meter.recent);
    let opened = Duration::from_secs(10);
    let [mut working, mut hung] = [(); 2].map(|()| {
        calls.responded(opened, Duration::ZERO);
        Turns::new(&upstream, &target, opened)
    });
    for second in 10..200 {
        let now = Duration::from_secs(second);
        hung.client_spoke(now);
        working.client_spoke(now);
        working.instance_spoke(now);
        let (counts, is_new) = (calls.counts(now), second < 60);
        assert_eq!(
            (counts.requests, counts.rate > 0.0),
            (1 + u64::from(is_new), is_new),
            "{second}"
        );
    }
}
