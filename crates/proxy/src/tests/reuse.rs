//! Which requests get which connection to an instance.

use tokio::runtime::Builder;

use super::peers::*;
use super::scene::*;
use super::*;

#[tokio::test]
async fn an_idle_connection_is_used_only_while_that_is_safe() {
    for wire in WIRES {
        for (keep_alive, idle_seconds, request, retries, is_reused) in [
            ("max=0", 5, "GET /", 2, true),
            // These would fail if the instance closed the connection at the same moment.
            ("max=0", 5, "POST /", 2, false),
            ("max=0", 5, "GET /", 0, false),
            ("timeout=60", 5, "POST /", 2, true),
            ("timeout=18446744073709551615", 5, "POST /", 2, true),
            ("max=100, Timeout=5", 4, "GET /", 2, false),
            ("timeout=0", 0, "GET /", 2, false),
        ] {
            let config = UpstreamConfig { retries, ..http_config() };
            let mut scene = Scene::new(config, (wire, Http1), ALONE).await;
            let mut client = scene.connect().await;
            let response = format!("200\nkeep-alive: {keep_alive}");
            let (first, _) = scene.exchange(&mut client, "GET /", &response).await;
            skip(Duration::from_secs(idle_seconds)).await;
            let (second, _) = scene.exchange(&mut client, request, &response).await;
            let case = format!("{wire:?}: {request} with {retries} retries after {keep_alive}");
            assert_eq!(first.connection == second.connection, is_reused, "{case}");
        }
    }
}

#[tokio::test]
async fn an_http1_connection_is_not_reused_after_an_early_response() {
    for pair in PAIRS {
        for is_early in [false, true] {
            let mut scene = Scene::new(http_config(), pair, ALONE).await;
            let (mut client, mut call) = scene.begin("POST /").await;
            if is_early {
                begin_download(&mut client, &mut call, "200").await;
            }
            client.link.finish("body").await;
            assert_eq!(call.link.read_to_end().await.1, End::Complete);
            if !is_early {
                begin_download(&mut client, &mut call, "200").await;
            }
            call.link.finish("").await;
            let first = call.complete();
            assert_eq!(client.link.read_to_end().await.1, End::Complete);
            let (second, _) = scene.exchange(&mut client, "GET /", "200").await;
            let is_reused = !is_early || pair.1 == Http2;
            assert_eq!(first.connection == second.connection, is_reused, "{pair:?}, {is_early}");
        }
    }
}

#[tokio::test]
async fn a_wave_of_requests_finds_the_connections_of_the_last_one() {
    const REQUESTS: usize = 150;
    let mut config = http_config();
    config.timeouts.pool_idle = 10 * MINUTE;
    let mut scene = Scene::new(config, (Http2, Http1), ALONE).await;
    let connection = scene.connect().await;
    for _ in 0..2 {
        let mut wave = Vec::new();
        for _ in 0..REQUESTS {
            let mut client = connection.share();
            client.send("GET /").await;
            wave.push((client, scene.next_call().await));
        }
        for (mut client, call) in wave {
            call.respond("200", "").await;
            client.response().await;
        }
        // One more has shown that the instance does not support HTTP/2.
        assert_eq!(scene.apps[0].connections(), REQUESTS + 1);
    }
}

/// Runs a request, and returns the instance and the connection that it has used.
async fn route(scene: &mut Scene, client: &mut Client, request: &str) -> (&'static str, usize) {
    let (arrival, _) = scene.exchange(client, request, "200").await;
    (arrival.instance, arrival.connection)
}

#[tokio::test]
async fn an_authenticated_connection_belongs_to_its_client() {
    for pair in PAIRS {
        for (scheme, is_private) in [("NTLM", true), ("negotiate", true), ("Basic", false)] {
            let mut scene = Scene::new(http_config(), pair, EQUAL).await;
            let mut owner = scene.connect().await;
            let login = format!("GET /\nauthorization: {scheme} abc");
            let own = route(&mut scene, &mut owner, &login).await;
            let mut other = scene.connect().await;
            // Two requests in a row reach both instances.
            let mut others = Vec::new();
            for _ in 0..2 {
                others.push(route(&mut scene, &mut other, "GET /").await);
            }
            assert_eq!(others.contains(&own), !is_private, "{pair:?}: {scheme}");
            if !is_private {
                continue;
            }
            skip(Duration::from_secs(5)).await;
            for request in ["POST /", "GET /", &login] {
                let used = route(&mut scene, &mut owner, request).await;
                assert_eq!(used, own, "{pair:?}: {request} after {scheme}");
            }
            drop(owner);
            let active = || scene.harness.metric("remora_proxy_active", "api");
            eventually("the owner has left", async || active() == 1.0).await;
            for _ in 0..2 {
                assert_ne!(route(&mut scene, &mut other, "GET /").await, own, "{pair:?}: {scheme}");
            }
        }
    }
}

#[tokio::test]
async fn an_http1_connection_is_not_reused_after_a_rejected_body() {
    for (status, is_reused) in [("200", true), ("401", false)] {
        let mut scene = Scene::new(http_config(), (Http1, Http1), ALONE).await;
        let (mut client, mut call) = scene.begin("POST /").await;
        client.link.finish("body").await;
        assert_eq!(call.link.read_to_end().await.1, End::Complete);
        let first = call.respond(status, "").await;
        assert_eq!(client.response().await.line, status);
        let (second, _) = scene.exchange(&mut client, "GET /", "200").await;
        assert_eq!(first.connection == second.connection, is_reused, "{status}");
    }
}

#[test]
fn a_busy_connection_allocates_little_for_each_request() {
    // Allocations are counted per thread, so only the proxy runs on this one.
    let proxy = Builder::new_current_thread().enable_all().build().unwrap();
    let peers = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let app = peers.block_on(App::tcp("one", async |mut stream| {
        while read_head(&mut stream).await.is_some() {
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        }
    }));
    let harness = proxy.block_on(Harness::with(upstream(Protocol::Http), &[&app]));
    proxy.block_on(harness.wait_for_instances(1));
    let mut client = Some(peers.block_on(Client::connect(Http1, harness.addr)));
    let requests = (0..20).map(|_| {
        let mut taken = client.take().unwrap();
        let requesting = peers.spawn(async move {
            taken.send("GET /").await;
            assert_eq!(taken.response().await.line, "204");
            taken
        });
        allocation_counter::measure(|| client = Some(proxy.block_on(requesting).unwrap()))
    });
    // The others also pay for opening connections, or for background tasks.
    let bytes = requests.map(|allocated| allocated.bytes_total).min().unwrap();
    assert!(bytes <= 2_500, "a request allocates {bytes} bytes");
}
