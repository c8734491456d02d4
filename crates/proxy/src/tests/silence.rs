//! An instance whose check is silent. `balance/silence.rs` tests the rules for silent calls.

use remora_model::mark_slow;

use super::peers::*;
use super::scene::*;
use super::*;

async fn report_slow(harness: &Harness, id: &str, is_slow: bool) {
    let (node, check) = (Folded::new("here"), format!("check-{id}").into());
    let output = mark_slow(String::new(), is_slow);
    harness.change(vec![CatalogOp::Report { node, check, status: Health::Passing, output }]).await;
}

async fn wait_for_suspects(harness: &Harness, count: usize) {
    let suspects = || harness.proxy.status().iter().filter(|row| row.state == "suspect").count();
    eventually(&format!("there are {count} suspects"), async || suspects() == count).await;
}

#[tokio::test]
async fn only_a_safe_request_leaves_an_instance_whose_check_is_silent() {
    for pair in PAIRS {
        for (request, expected) in [("GET /", "two"), ("DELETE /", "one"), ("POST /", "one")] {
            let mut scene = Scene::new(http_config(), pair, WITH_SPARE).await;
            let (mut client, mut call) = scene.send(request).await;
            scene.harness.register("two", "127.0.0.1", scene.apps[1].addr.port(), 1).await;
            report_slow(&scene.harness, "one", true).await;
            wait_for_suspects(&scene.harness, 1).await;
            skip_ticks(3).await;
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
async fn a_silent_check_stops_new_calls_until_it_responds_or_all_are_silent() {
    let mut scene = Scene::new(http_config(), (Http1, Http1), EQUAL).await;
    report_slow(&scene.harness, "one", true).await;
    wait_for_suspects(&scene.harness, 1).await;
    let mut client = scene.connect().await;
    for _ in 0..4 {
        assert_eq!(scene.exchange(&mut client, "POST /", "200").await.0.instance, "two");
    }
    for (id, is_slow, suspects) in [("two", true, 0), ("two", false, 1), ("one", false, 0)] {
        report_slow(&scene.harness, id, is_slow).await;
        wait_for_suspects(&scene.harness, suspects).await;
    }
}
