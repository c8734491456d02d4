//! HTTP upstreams: balancing, keep-alive, streaming, and failures hidden from clients.

use remora_lifecycle::Level;

use super::*;

#[tokio::test]
async fn requests_spread_over_the_healthy_instances_only() {
    let apps = [App::http("one").await, App::http("two").await, App::http("three").await];
    let harness = Harness::with(upstream(Protocol::Http), &[&apps[0], &apps[1], &apps[2]]).await;
    harness.report("three", Health::Critical).await;
    eventually("the set has two instances", async || {
        harness.metric("remora_proxy_endpoints", "api") == 2.0
    })
    .await;
    // On a busy machine one of them may look slow for a while.
    eventually("both are asked", async || {
        assert_eq!(harness.get("/").await.status, 200);
        apps[0].requests() > 5 && apps[1].requests() > 5
    })
    .await;
    assert_eq!(apps[2].requests(), 0);
    let all = apps[0].requests() + apps[1].requests();
    assert_eq!(harness.metric("remora_proxy_requests_total", "2xx"), all as f64);
}

#[tokio::test]
async fn connections_to_instances_are_used_again() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    eventually("it serves", async || harness.get("/").await.status == 200).await;
    let before = app.requests();
    for _ in 0..50 {
        assert_eq!(harness.get("/").await.status, 200);
    }
    assert_eq!(app.requests(), before + 50);
    assert_eq!(app.connections(), 1);
}

#[tokio::test]
async fn a_client_keeps_its_connection() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    for _ in 0..10 {
        client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
        let head = soon(read_head(&mut client)).await.unwrap().to_lowercase();
        assert!(head.starts_with("http/1.1 200"), "{head}");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        soon(client.read_exact(&mut body)).await.unwrap();
    }
    assert_eq!(app.requests(), 10);
    assert_eq!(harness.metric("remora_proxy_connections_total", "api"), 1.0);
}

#[tokio::test]
async fn no_request_fails_when_an_instance_is_killed() {
    let apps = [App::http("one").await, App::http("two").await];
    let harness = Harness::with(upstream(Protocol::Http), &[&apps[0], &apps[1]]).await;
    for _ in 0..20 {
        harness.get("/").await;
    }
    apps[0].kill();
    // Its health has not changed yet. Dead idle connections and refused ones are hidden from
    // clients.
    for _ in 0..40 {
        let answer = harness.get("/").await;
        assert_eq!((answer.status, answer.body.lines().next()), (200, Some("two")));
    }
    harness.report("one", Health::Critical).await;
    eventually("the set has one instance", async || {
        harness.metric("remora_proxy_endpoints", "api") == 1.0
    })
    .await;
    assert_eq!(harness.get("/").await.status, 200);
}

#[tokio::test]
async fn an_instance_that_fails_fast_does_not_attract_traffic() {
    let failing = App::serving("one", |_| {
        "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n".to_owned()
    })
    .await;
    let slow = App::tcp("two", |mut stream| async move {
        while read_head(&mut stream).await.is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(answer).await.unwrap();
        }
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&failing, &slow]).await;
    // By its latency alone it would get nearly all requests.
    let mut in_turn = 0;
    eventually("the others are asked", async || {
        in_turn = if harness.get("/").await.status == 200 { in_turn + 1 } else { 0 };
        in_turn == 30
    })
    .await;
}

#[tokio::test]
async fn an_empty_set_is_503_with_the_reason() {
    let app = App::http("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    harness.report("one", Health::Critical).await;
    eventually("503", async || harness.get("/").await.status == 503).await;
    let answer = harness.get("/").await;
    assert_eq!(answer.body, "remora: service api: no healthy instance\n");
    let entries = harness.context.status_board.entries();
    assert!(entries.iter().any(|(subject, entry)| subject == "proxy/api"
        && entry.level == Level::Warning
        && entry.text == "no healthy instance of api"));
}

#[tokio::test]
async fn unreachable_instances_are_502_with_the_addresses() {
    let app = App::http("one").await;
    app.kill();
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    eventually("502", async || harness.get("/").await.status == 502).await;
    let answer = harness.get("/").await;
    let expected = format!("service api: no instance could be reached: {}", app.addr);
    assert!(answer.body.contains(&expected), "{}", answer.body);
    assert!(harness.metric("remora_proxy_connect_failures_total", "api") >= 2.0);
    assert!(harness.metric("remora_proxy_requests_total", "5xx") >= 2.0);
}

#[tokio::test]
async fn a_slow_instance_is_504() {
    let app = App::frozen("one").await;
    let mut upstream = upstream(Protocol::Http);
    upstream.timeouts.response = Duration::from_millis(50);
    let harness = Harness::with(upstream, &[&app]).await;
    let answer = harness.get("/").await;
    assert_eq!(answer.status, 504);
    assert!(answer.body.ends_with("within 50ms\n"), "{}", answer.body);
}

#[tokio::test]
async fn big_bodies_stream_both_ways() {
    const SIZE: usize = 24 * 1024 * 1024;
    let app = App::tcp("one", |mut stream| async move {
        let Some(_) = read_head(&mut stream).await else { return };
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {SIZE}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        // Echoes the body with a small buffer, so the proxy must not wait for the whole body.
        let (mut read, mut write) = stream.split();
        let _ = tokio::io::copy(&mut read, &mut write).await;
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let client = TcpStream::connect(harness.addr).await.unwrap();
    let (mut read, mut write) = client.into_split();
    let sent: Vec<u8> = (0..SIZE).map(|position| (position % 251) as u8).collect();
    let expected = sent.clone();
    let sending = tokio::spawn(async move {
        let head = format!("POST / HTTP/1.1\r\nHost: api\r\nContent-Length: {SIZE}\r\n\r\n");
        write.write_all(head.as_bytes()).await.unwrap();
        write.write_all(&sent).await.unwrap();
        write
    });
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(soon(read.read_u8()).await.unwrap());
    }
    let mut got = vec![0; SIZE];
    soon(read.read_exact(&mut got)).await.unwrap();
    assert!(got == expected, "the echo differs");
    soon(sending).await.unwrap();
}

#[tokio::test]
async fn a_client_rejected_during_its_upload_gets_the_response() {
    let refusing = |name| {
        App::tcp(name, |mut stream| async move {
            let Some(_) = read_head(&mut stream).await else { return };
            let answer = b"HTTP/1.1 413 Content Too Large\r\nConnection: close\r\n\
                           Content-Length: 8\r\n\r\ntoo much";
            stream.write_all(answer).await.unwrap();
        })
    };
    let app = refusing("one").await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let empty = Harness::of(upstream(Protocol::Http)).await;
    let mut request = b"POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 33554432\r\n\r\n".to_vec();
    request.resize(request.len() + 32 * 1024 * 1024, b'x');
    let answer = harness.raw(&request).await;
    assert_eq!((answer.status, &*answer.body), (413, "too much"));
    assert_eq!(empty.raw(&request).await.status, 503);
}

#[tokio::test]
async fn chunked_bodies_arrive_whole() {
    let app = App::serving("one", |_| {
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1\r\n!\r\n0\r\n\r\n"
            .to_owned()
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let answer = harness.get("/").await;
    assert!(answer.head.contains("transfer-encoding: chunked"), "{}", answer.head);
    assert!(answer.body.contains("hello") && answer.body.ends_with("0\r\n\r\n"), "{answer:?}");
    assert_eq!(harness.get("/").await.status, 200);
    assert_eq!(app.connections(), 1);
}

#[tokio::test]
async fn a_head_request_has_no_body() {
    let app = App::serving("one", |_| "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n".to_owned());
    let app = app.await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let request = b"HEAD / HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n";
    for _ in 0..2 {
        let answer = harness.raw(request).await;
        assert_eq!((answer.status, &*answer.body), (200, ""));
        assert!(answer.head.contains("content-length: 7"), "{}", answer.head);
    }
    assert_eq!(app.connections(), 1);
}

#[tokio::test]
async fn an_upgrade_becomes_a_tunnel() {
    let app = App::tcp("one", |mut stream| async move {
        let Some(head) = read_head(&mut stream).await else { return };
        assert!(head.to_lowercase().contains("upgrade: echo"), "{head}");
        let answer = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n\
                      Upgrade: echo\r\n\r\nearly";
        stream.write_all(answer.as_bytes()).await.unwrap();
        let (mut read, mut write) = stream.split();
        let _ = tokio::io::copy(&mut read, &mut write).await;
    })
    .await;
    let harness = Harness::with(upstream(Protocol::Http), &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    let request =
        b"GET / HTTP/1.1\r\nHost: api\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n, ahead";
    client.write_all(request).await.unwrap();
    let head = soon(read_head(&mut client)).await.unwrap().to_lowercase();
    assert!(head.starts_with("http/1.1 101"), "{head}");
    assert!(head.contains("upgrade: echo") && head.contains("connection: upgrade"), "{head}");
    client.write_all(b" and late").await.unwrap();
    let mut echoed = [0; 21];
    soon(client.read_exact(&mut echoed)).await.unwrap();
    assert_eq!(&echoed, b"early, ahead and late");
    assert_eq!(harness.metric("remora_proxy_active", "api"), 1.0);
    drop(client);
    eventually("it is over", async || harness.metric("remora_proxy_active", "api") == 0.0).await;
}

#[tokio::test]
async fn the_proxys_own_response_tells_an_old_client_whether_its_connection_stays() {
    let harness = Harness::of(upstream(Protocol::Http)).await;
    harness.register("closed", "127.0.0.1", reserve_port().unwrap().port(), 1).await;
    let requests = b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\nGET / HTTP/1.0\r\n\r\n";
    let text = harness.raw_text(requests).await;
    let options: Vec<&str> =
        text.lines().filter_map(|line| line.strip_prefix("Connection: ")).collect();
    assert_eq!(options, ["keep-alive", "close"], "{text}");
}
