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

#[tokio::test]
async fn a_deadlocked_tcp_instance_is_suspect_although_it_follows_each_close() {
    let deadlocked = App::tcp("one", |mut stream| async move {
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let working = App::tcp("two", |mut stream| async move {
        let byte = stream.read_u8().await.unwrap();
        stream.write_u8(byte).await.unwrap();
    });
    let (deadlocked, working) = (deadlocked.await, working.await);
    let config = UpstreamConfig { balance: Policy::RoundRobin, ..upstream(Protocol::Tcp) };
    let harness = Harness::with(config, &[&deadlocked, &working]).await;
    harness.wait_for_instances(2).await;
    let call = async || {
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_u8(1).await.unwrap();
        // Longer than a goodbye takes, and too short for a verdict.
        let _ = timeout(Duration::from_secs(1), client.read_u8()).await;
    };
    futures::future::join_all((0..30).map(|_| call())).await;
    wait_for_suspects(&harness, 1).await;
}

#[tokio::test]
async fn a_tcp_instance_that_keeps_closing_without_an_answer_is_ejected_if_answers_are_usual() {
    for has_answers in [true, false] {
        let dropping = App::tcp("one", |mut stream| async move {
            stream.read_u8().await.unwrap();
        });
        let other = App::tcp("two", move |mut stream| async move {
            let byte = stream.read_u8().await.unwrap();
            if has_answers {
                stream.write_u8(byte).await.unwrap();
            }
        });
        let (dropping, other) = (dropping.await, other.await);
        let config = UpstreamConfig { balance: Policy::RoundRobin, ..upstream(Protocol::Tcp) };
        let harness = Harness::with(config, &[&dropping, &other]).await;
        harness.wait_for_instances(2).await;
        for _ in 0..20 {
            let mut client = TcpStream::connect(harness.addr).await.unwrap();
            client.write_u8(1).await.unwrap();
            client.read_to_end(&mut Vec::new()).await.unwrap();
        }
        let calls = || harness.proxy.calls(&|_| true).remove(0);
        eventually("the connections have ended", async || calls().connections == 0).await;
        let ejected = calls().instances.into_iter().filter(|it| it.is_ejected).map(|it| it.id);
        assert_eq!(Vec::from_iter(ejected), Vec::from_iter(has_answers.then_some("one")));
        assert_eq!(calls().counts.errors >= 5, has_answers);
    }
}

#[tokio::test]
async fn only_a_grpc_status_that_does_not_blame_the_server_is_an_answer() {
    // OK, NOT_FOUND, UNKNOWN, INTERNAL and UNAVAILABLE.
    for (code, is_answer) in [(0, true), (5, true), (2, false), (13, false), (14, false)] {
        let mut scene = Scene::new(http_config(), (Http2, Http2), ALONE).await;
        let mut client = scene.connect().await;
        let response = format!("{GRPC_RESPONSE}\ngrpc-status: {code}");
        scene.exchange(&mut client, GRPC_CALL, &response).await;
        let target = scene.harness.proxy.configured_upstream(0).targets().remove(0);
        assert_eq!(target.load.silence.has_ever_answered(), is_answer, "{code}");
    }
}
