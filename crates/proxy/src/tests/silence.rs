//! An instance whose check is silent. `balance/silence.rs` tests the rules for silent calls.

use remora_model::{mark_only_timeouts, mark_slow};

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

/// Returns a scene in which three requests wait at `one`, which has become suspect. The last was sent
/// after a pause.
async fn with_silent_instance(
    config: UpstreamConfig,
    pair: (Wire, Wire),
    request: &str,
) -> (Scene, [(Client, Call); 3]) {
    let mut scene = Scene::new(config, pair, WITH_SPARE).await;
    let (first, second) = (scene.send(request).await, scene.send(request).await);
    // Silence is measured by the real clock.
    tokio::time::sleep(balance::silence::PAUSE).await;
    let waiting = [first, second, scene.send(request).await];
    scene.harness.register("two", "127.0.0.1", scene.apps[1].addr.port(), 1).await;
    report_slow(&scene.harness, "one", true).await;
    wait_for_suspects(&scene.harness, 1).await;
    (scene, waiting)
}

#[tokio::test]
async fn only_a_safe_request_that_cannot_be_running_leaves_a_silent_instance() {
    for pair in [(Http1, Http1), (Http2, Http2)] {
        for (request, expected) in [("GET /", "two"), ("DELETE /", "one")] {
            let (mut scene, [first, second, (mut client, mut call)]) =
                with_silent_instance(http_config(), pair, request).await;
            let mut other = scene.connect().await;
            assert_eq!(scene.exchange(&mut other, "POST /", "200").await.0.instance, "two");
            skip_ticks(3).await;
            if expected == "two" {
                call = scene.next_call().await;
            }
            assert_eq!(call.respond("200", "").await.instance, expected, "{pair:?}: {request}");
            assert_eq!(client.response().await.line, "200", "{pair:?}: {request}");
            for (mut client, call) in [first, second] {
                call.respond("200", "").await;
                assert_eq!(client.response().await.line, "200", "{pair:?}: {request}");
            }
            assert!(!scene.has_repeated().await, "{pair:?}: {request}");
        }
    }
}

#[tokio::test]
async fn any_safe_request_leaves_an_instance_whose_check_has_timed_out_after_half_of_its_time() {
    let mut config = http_config();
    config.timeouts.response = Duration::from_secs(10);
    let mut scene = Scene::new(config, (Http1, Http1), WITH_SPARE).await;
    let begun = std::time::Instant::now();
    let (mut client, _waiting) = scene.send("GET /").await;
    let (node, check) = (Folded::new("here"), "check-one".into());
    let (status, output) = (Health::Critical, mark_only_timeouts(String::new(), true));
    scene.harness.change(vec![CatalogOp::Report { node, check, status, output }]).await;
    assert_eq!(scene.next_call().await.respond("200", "").await.instance, "two");
    assert!(begun.elapsed() >= Duration::from_secs(5));
    assert_eq!(client.response().await.line, "200");
}

#[tokio::test]
async fn no_request_is_retried_until_a_peer_has_answered() {
    let (mut scene, waiting) = with_silent_instance(http_config(), (Http1, Http1), "GET /").await;
    skip_ticks(10).await;
    for (mut client, call) in waiting {
        call.respond("200", "").await;
        assert_eq!(client.response().await.line, "200");
    }
    assert!(!scene.has_repeated().await);
    // Its check is still slow, but it answers.
    wait_for_suspects(&scene.harness, 0).await;
}

#[tokio::test]
async fn a_session_keeps_a_suspect_whose_check_responds() {
    let mut scene = Scene::new(sticky_config(), (Http1, Http1), EQUAL).await;
    let (mut client, request) = (scene.connect().await, "GET /\nx-user: ada");
    let own = scene.exchange(&mut client, request, "200").await.0.instance;
    for _ in 0..30 {
        scene.exchange(&mut client, request, "200").await;
    }
    let _slow = [scene.send(request).await, scene.send(request).await, scene.send(request).await];
    wait_for_suspects(&scene.harness, 1).await;
    assert_eq!(scene.exchange(&mut client, request, "200").await.0.instance, own);
}
