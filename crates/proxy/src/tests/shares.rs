//! Neither quick refusals nor idleness give an instance more than its share by weight.

use super::peers::*;
use super::scene::*;
use super::*;

const REQUESTS: u32 = 100;

/// Returns how many requests `two` gets if it responds at once, while `one` keeps all of its open.
async fn count_quick_responses(scene: &mut Scene, response: &str) -> u32 {
    let (mut count, mut open) = (0, Vec::new());
    for _ in 0..REQUESTS {
        let (mut client, call) = scene.send("GET /").await;
        if call.arrival.instance == "one" {
            open.push((client, call));
        } else {
            call.respond(response, "").await;
            client.response().await;
            count += 1;
        }
    }
    count
}

#[tokio::test]
async fn refusals_attract_no_traffic_and_eject_nobody() {
    for balance in [Policy::P2c, Policy::LeastRequest] {
        for (pair, status) in PAIRS.into_iter().cycle().zip(["429", "404", "401", "501"]) {
            let config = UpstreamConfig { balance, ..http_config() };
            let mut scene = Scene::new(config, pair, EQUAL).await;
            let count = count_quick_responses(&mut scene, status).await;
            // Six standard deviations above the share, and the first refusals.
            assert!(count < 86, "{balance:?} {status}: {count}");
            let refusals = scene.harness.metric("remora_proxy_instance_refusals_total", "api");
            assert_eq!(refusals, f64::from(count), "{balance:?} {status}");
            assert_eq!(scene.harness.ejection_reason("two"), None, "{balance:?} {status}");
        }
    }
}

#[tokio::test]
async fn an_idle_canary_keeps_its_small_share() {
    for balance in [Policy::P2c, Policy::LeastRequest] {
        let config = UpstreamConfig { balance, ..http_config() };
        let mut scene = Scene::new(config, PAIRS[0], &[("one", 99), ("two", 1)]).await;
        let count = count_quick_responses(&mut scene, "200").await;
        assert!(count < 15, "{balance:?}: {count}");
    }
}

#[tokio::test]
async fn a_refusing_instance_takes_no_overflow_of_a_busy_one() {
    for balance in [Policy::P2c, Policy::LeastRequest, Policy::RoundRobin] {
        let config = UpstreamConfig { balance, instance_requests: 1, pending: 0, ..http_config() };
        let mut scene = Scene::new(config, PAIRS[0], ALONE).await;
        let _open = scene.send("GET /").await;
        let app =
            App::serving("two", |_| "HTTP/1.1 429 No\r\nContent-Length: 0\r\n\r\n".into()).await;
        scene.harness.register("two", "127.0.0.1", app.addr.port(), 1).await;
        scene.harness.wait_for_instances(2).await;
        for _ in 0..REQUESTS {
            scene.harness.get("/").await;
        }
        assert!((1..90).contains(&app.requests()), "{balance:?}: {}", app.requests());
    }
}
