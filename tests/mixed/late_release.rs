//! A release that is delayed between an edge and its server.

use std::pin::pin;
use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use remora_lifecycle::rng;

use super::harness::{Harness, encode};

/// A request: its method, path and body.
type Call = (&'static str, String, String);

async fn send(harness: &Harness, (method, path, body): &Call) {
    let answer = harness.request(method, path, body.clone()).await;
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
}

async fn is_held(harness: &Harness, key: &str) -> bool {
    let rows = harness.etcd("kv/range", &json!({"key": encode(key)})).await.json();
    rows["kvs"][0]["lease"].is_string()
        || harness.request("GET", &format!("/v1/kv/{key}"), "").await.body.contains("Session")
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_release_ends_only_the_acquisition_that_it_was_sent_for() {
    rng::seed(1);
    let harness = Harness::start().await;
    harness.etcd("lease/grant", &json!({"ID": "1", "TTL": "600"})).await;
    let session = harness.request("PUT", "/v1/session/create", "").await.json();
    let session = session["ID"].as_str().unwrap();
    let etcd: [Call; 2] = [
        ("POST", "/v3/lock/lock".into(), json!({"name": encode("job"), "lease": "1"}).to_string()),
        ("POST", "/v3/lock/unlock".into(), json!({"key": encode("job/1")}).to_string()),
    ];
    let consul = ["acquire", "release"]
        .map(|verb| ("PUT", format!("/v1/kv/leader?{verb}={session}"), String::new()));

    for (key, [acquire, release]) in [("job/1", etcd), ("leader", consul)] {
        for is_acquired_again in [false, true] {
            harness.ask_edge(false);
            send(&harness, &acquire).await;
            let delay = harness.delay_forwarding().await;
            harness.ask_edge(true);
            let mut late = pin!(send(&harness, &release));
            assert!(timeout(Duration::from_secs(1), &mut late).await.is_err());

            harness.ask_edge(false);
            if is_acquired_again {
                send(&harness, &release).await;
                send(&harness, &acquire).await;
            } else {
                // A write changes the key's revision, but not its acquisition.
                let put = json!({"key": encode(key), "value": encode("new"), "ignore_lease": true});
                assert_eq!(harness.etcd("kv/put", &put).await.status, 200);
            }
            drop(delay);
            late.await;
            assert_eq!(is_held(&harness, key).await, is_acquired_again, "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_release_fails_if_its_revision_has_been_compacted() {
    rng::seed(1);
    let harness = Harness::start().await;
    let session = harness.request("PUT", "/v1/session/create", "").await.json();
    let [acquire, release] = ["acquire", "release"]
        .map(|verb| format!("/v1/kv/leader?{verb}={}", session["ID"].as_str().unwrap()));
    harness.request("PUT", &acquire, "").await;
    let delay = harness.delay_forwarding().await;
    harness.ask_edge(true);
    let mut late = pin!(harness.request("PUT", &release, ""));
    assert!(timeout(Duration::from_secs(1), &mut late).await.is_err());

    harness.ask_edge(false);
    let put = harness.etcd("kv/put", &json!({"key": encode("leader")})).await.json();
    harness.etcd("kv/compaction", &json!({"revision": put["header"]["revision"]})).await;
    drop(delay);
    let answer = late.await;
    assert!(answer.status == 500 && answer.body.contains("repeat it"), "{answer:?}");
    assert!(is_held(&harness, "leader").await);
}
