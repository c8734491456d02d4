//! A fallback gets traffic only while the earlier targets have no usable instance.

use tokio::net::UdpSocket;

use super::peers::*;
use super::scene::*;
use super::*;

fn with_fallback(config: UpstreamConfig) -> UpstreamConfig {
    // The first one overlaps with the upstream's own target.
    let targets = ["api", "second", "third"].map(|name| Target {
        service: name.into(),
        tag: None,
        datacenter: None,
    });
    UpstreamConfig { tag: Some(TAG.into()), fallback: targets.into(), ..config }
}

async fn add(harness: &Harness, service: &'static str) -> App {
    let app = App::http(service).await;
    harness.register_as(service, service, "127.0.0.1", app.addr.port(), 1).await;
    app
}

async fn assert_served_by(harness: &Harness, name: &str) {
    for _ in 0..10 {
        assert_eq!(harness.get("/").await.body.lines().next(), Some(name));
    }
}

#[tokio::test]
async fn targets_are_used_in_order_and_traffic_returns() {
    for balance in Policy::ALL {
        let harness = Harness::of(with_fallback(UpstreamConfig { balance, ..http_config() })).await;
        let _apps = [
            add(&harness, "third").await,
            add(&harness, "second").await,
            add(&harness, "api").await,
        ];
        for (id, health, count, expected) in [
            ("api", Health::Passing, 3, "api"),
            ("api", Health::Critical, 2, "second"),
            ("second", Health::Critical, 1, "third"),
            ("api", Health::Passing, 2, "api"),
        ] {
            harness.report(id, health).await;
            harness.wait_for_instances(count).await;
            assert_served_by(&harness, expected).await;
            let board = format!("{:?}", harness.context.status_board.entries());
            assert_eq!(board.contains(&format!("goes to {expected}")), expected != "api");
        }
    }
}

#[tokio::test]
async fn calls_stay_in_the_zone_as_soon_as_the_agents_node_is_registered() {
    let mut config = UpstreamConfig { balance: Policy::RoundRobin, ..http_config() };
    // The pruning of idle connections also reads the catalog again.
    config.timeouts.pool_idle = Duration::from_hours(1);
    let harness = Harness::of(config).await;
    let put_node = |name: &str, zone| {
        let mut def = node_def(name);
        remora_model::Locality { region: "region", zone }.put(&mut def.meta);
        CatalogOp::PutNode(def)
    };
    let apps = [App::http("near").await, App::http("far").await];
    for app in &apps {
        let def = ServiceDef { port: app.addr.port().into(), ..ServiceDef::new(app.name, "api") };
        let node = Folded::new(app.name);
        let instance = CatalogOp::PutInstance { node, def, source: Source::Catalog };
        harness.change(vec![put_node(app.name, app.name), instance]).await;
    }
    harness.wait_for_instances(2).await;
    harness.change(vec![put_node("here", "near")]).await;
    eventually("no call leaves the zone", async || {
        let before = apps[1].requests();
        for _ in 0..100 {
            harness.get("/").await;
        }
        apps[1].requests() == before
    })
    .await;
}

#[tokio::test]
async fn no_request_fails_while_all_earlier_instances_are_dead_but_pass_their_checks() {
    let harness = Harness::of(with_fallback(http_config())).await;
    let _second = add(&harness, "second").await;
    let ids = ["a", "b", "c", "d", "e"];
    let addr = reserve_port().unwrap();
    for id in ids {
        harness.register(id, "127.0.0.1", addr.port(), 1).await;
    }
    harness.wait_for_instances(6).await;
    assert_served_by(&harness, "second").await;
    assert!(ids.iter().all(|id| harness.ejection_reason(id).is_some()));
    let revived = TcpListener::bind(addr).await.unwrap();
    tokio::select! {
        accepted = revived.accept() => drop(accepted.unwrap()),
        () = eventually("a trial", async || harness.get("/").await.status != 200) => panic!("a request failed"),
    }
}

#[tokio::test]
async fn the_last_retry_takes_the_next_target() {
    let harness = Harness::of(with_fallback(http_config())).await;
    let _second = add(&harness, "second").await;
    let failing = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for id in "a b c d e f g h i j k l".split(' ') {
        harness.register(id, "127.0.0.1", failing.local_addr().unwrap().port(), 1).await;
    }
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = failing.accept().await {
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            let response = b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            stream.write_all(response).await.unwrap();
        }
    });
    harness.wait_for_instances(13).await;
    assert_eq!(harness.get("/").await.body.lines().next(), Some("second"));
}

#[tokio::test]
async fn a_busy_instance_is_usable() {
    let config = UpstreamConfig { instance_requests: 1, pending: 0, ..http_config() };
    let mut scene = Scene::new(with_fallback(config), PAIRS[0], ALONE).await;
    let _second = add(&scene.harness, "second").await;
    scene.harness.wait_for_instances(2).await;
    let _open = scene.send("GET /").await;
    assert_eq!(scene.harness.get("/").await.status, 503);
}

#[tokio::test]
async fn an_active_udp_client_returns() {
    let config = UpstreamConfig::new("api", Listen::Udp(([127, 0, 0, 1], 0).into()), Protocol::Udp);
    let harness = Harness::of(with_fallback(config)).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut apps = Vec::new();
    for name in ["second", "api"] {
        let app = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        harness.register_as(name, name, "127.0.0.1", app.local_addr().unwrap().port(), 1).await;
        harness.wait_for_instances(apps.len() + 1).await;
        client.send_to(name.as_bytes(), harness.addr).await.unwrap();
        assert_eq!(soon(app.recv(&mut [0; 16])).await.unwrap(), name.len());
        apps.push(app);
    }
}

#[tokio::test]
async fn only_unavailability_ejects_the_last_instance() {
    for (status, is_ejected) in [(500, false), (503, true)] {
        let harness = Harness::of(with_fallback(http_config())).await;
        let response = format!("HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n");
        let app = App::serving("one", move |_| response.clone()).await;
        harness.register("one", "127.0.0.1", app.addr.port(), 1).await;
        let _second = add(&harness, "second").await;
        harness.wait_for_instances(2).await;
        for _ in 0..10 {
            harness.get("/").await;
        }
        assert_eq!(harness.ejection_reason("one").is_some(), is_ejected, "{status}");
        let errors = harness.metric("remora_proxy_instance_errors_total", "api");
        assert_eq!(errors, app.requests() as f64, "{status}");
    }
}
