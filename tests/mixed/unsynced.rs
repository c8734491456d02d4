//! An edge that has no state yet, as the clients of both APIs see it.

use tokio::time::Instant;

use remora_lifecycle::rng;
use remora_model::limits::LEADER_TIMEOUT;

use super::harness::Harness;

/// The forwarder and the frontend behind it each wait for a first state. Their waits must not add
/// up.
#[tokio::test(start_paused = true)]
async fn a_request_waits_for_the_first_state_once() {
    // Keeps the log's writes on this thread: the paused clock would not wait for another one.
    rng::seed(1);
    let mut harness = Harness::start().await;
    harness.replace_edge_by_unsynced().await;
    harness.ask_edge(true);
    let watch = r#"{"create_request": {"key": "YQ=="}}"#;
    for (method, path, body, status, error) in [
        ("GET", "/v1/kv/a", "", 500, "No cluster leader: this agent has not synced"),
        ("POST", "/v3/watch", watch, 503, "etcdserver: request timed out"),
    ] {
        let begun = Instant::now();
        let answer = harness.request(method, path, body).await;
        assert!(answer.status == status && answer.body.contains(error), "{path}: {answer:?}");
        assert_eq!(begun.elapsed().as_secs(), LEADER_TIMEOUT.as_secs(), "{path}: simulated time");
    }
}
