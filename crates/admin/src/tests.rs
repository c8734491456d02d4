//! Tests of the agent's own endpoints against a single-node cluster.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;
use tower::ServiceExt as _;

use remora_cluster::Cluster;
use remora_http::HttpMetrics;
use remora_lifecycle::{Gate, Level, TaskContext};
use remora_model::{LeaseId, NodeName, lock_key};
use remora_state::{Command, Put};
use remora_telemetry::Metrics;

use super::agent::tests::Recorder;

pub(super) fn solo() -> Cluster {
    Cluster::solo(NodeName::new("n1").expect("a node name"))
}

fn pages() -> (Router, TaskContext) {
    pages_of(solo())
}

pub(super) fn pages_of(cluster: Cluster) -> (Router, TaskContext) {
    pages_with(cluster, Recorder::default())
}

pub(super) fn pages_with(cluster: Cluster, frontends: Recorder) -> (Router, TaskContext) {
    let context = TaskContext::default();
    let metrics = Metrics::default();
    let listener = remora_admin_api::ListenerInfo::new("http", "127.0.0.1:8500".to_owned(), false);
    let parts = super::AdminParts {
        api_issuer: None,
        is_sync: false,
        forwarder: remora_forward::Forwarder::new(&cluster, &context),
        cluster,
        context: context.clone(),
        requests: HttpMetrics::new(&metrics),
        metrics,
        listeners: watch::channel(vec![listener]).1,
        frontends: Box::new(frontends),
        has_ui: true,
        delayed_shutdown: Default::default(),
    };
    (super::router(parts), context)
}

pub(super) async fn get(pages: &Router, path: &str) -> (u16, String, String) {
    let request = Request::builder().uri(path).body(Body::empty()).expect("a request");
    let response = pages.clone().oneshot(request).await.expect("an answer");
    let status = response.status().as_u16();
    let kind = response.headers().get("content-type").and_then(|kind| kind.to_str().ok());
    let kind = kind.unwrap_or_default().to_owned();
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    (status, kind, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test(start_paused = true)]
async fn readiness_lists_closed_gates() {
    let (pages, context) = pages();
    for gate in [Gate::Listening, Gate::Synced, Gate::Registered] {
        context.readiness_gates.open(gate);
    }
    let (status, _, text) = get(&pages, "/readyz").await;
    assert_eq!(status, 503);
    assert!(text.contains("[+]registered ok\n[-]rendered failed: still in progress\n"), "{text}");
    context.status_board.set("files//etc/a.conf", Level::Ok, "up to date");
    context.status_board.set(
        "files//etc/b.conf",
        Level::Warning,
        "waiting for the key \"db/password\"",
    );
    let (_, _, text) = get(&pages, "/readyz").await;
    let expected = "[-]rendered failed: /etc/b.conf: not written (for ";
    assert!(text.contains(expected), "{text}");
    for name in ["c", "d"] {
        context.status_board.set(&format!("files/{name}"), Level::Failed, "no space");
    }
    let (_, _, text) = get(&pages, "/readyz").await;
    assert!(
        text.contains("; c: not written (for ") && text.contains("; d: not written (for "),
        "{text}"
    );
    assert_eq!(get(&pages, "/readyz?exclude=rendered").await.0, 200);
    assert_eq!(get(&pages, "/readyz/rendered").await.0, 503);
    assert_eq!(get(&pages, "/readyz/nope").await.0, 404);
    context.readiness_gates.open(Gate::Rendered);
    let (status, kind, text) = get(&pages, "/readyz").await;
    assert_eq!((status, text.as_str()), (200, "ok\n"));
    assert_eq!(kind, "text/plain; charset=utf-8");
    assert!(get(&pages, "/readyz?verbose").await.2.contains("[+]linearizable_read ok\n"));
}

#[tokio::test(start_paused = true)]
async fn only_a_probe_that_wants_a_leader_waits_for_one() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let (pages, context) = pages_of(cluster.clone());
    Gate::ALL.into_iter().for_each(|gate| context.readiness_gates.open(gate));
    let _leaderless = cluster.hold().await;
    // The default timeout of a kubelet.
    let probe = async |path| timeout(Duration::from_secs(1), get(&pages, path)).await;
    assert!(probe("/readyz").await.is_err());
    let local = probe("/readyz?exclude=linearizable_read").await;
    assert_eq!(local.expect("an answer at once").0, 200);
    let other = probe("/readyz/synced").await;
    assert_eq!(other.expect("an answer at once").0, 200);
    assert_eq!(get(&pages, "/readyz").await.0, 503);
}

#[tokio::test(start_paused = true)]
async fn livez_responds_ok() {
    let (pages, _) = pages();
    assert_eq!(get(&pages, "/livez").await.2, "ok\n");
    assert_eq!(get(&pages, "/livez?verbose").await.2, "[+]serializable_read ok\nok\n");
}

#[tokio::test(start_paused = true)]
async fn status_reports_node_role_and_board() {
    let (pages, context) = pages();
    context.status_board.set("files/x", Level::Warning, "waits for key a");
    let (status, kind, text) = get(&pages, "/status").await;
    assert_eq!((status, kind.as_str()), (200, "application/json"));
    let page: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(
        (&page["node"], &page["role"], &page["raft"]),
        (&json!("n1"), &json!("server"), &json!("leader"))
    );
    assert_eq!(page["gates"]["rendered"], false);
    let http = json!({ "name": "http", "address": "127.0.0.1:8500", "insecure": false });
    assert_eq!((&page["listeners"][0], &page["insecure"]), (&http, &json!(false)));
    assert_eq!(
        (&page["members"][0]["name"], &page["members"][0]["raft"]),
        (&json!("n1"), &json!("leader"))
    );
    assert_eq!(
        (&page["board"][0]["subject"], &page["board"][0]["level"]),
        (&json!("files/x"), &json!("warning"))
    );
    assert!(page["leader_address"].is_string() && page["cluster_id"].is_string());
}

#[tokio::test(start_paused = true)]
async fn status_stream_sends_the_full_status_then_diffs() {
    let (pages, context) = pages();
    let request = Request::get("/status/stream").body(Body::empty()).expect("a request");
    let mut body = pages.oneshot(request).await.expect("an answer").into_body();
    let mut next = async || -> Value {
        let frame = body.frame().await.expect("a line").expect("no error");
        serde_json::from_slice(frame.data_ref().expect("data")).expect("JSON")
    };
    let first = next().await;
    assert_eq!((&first["node"], &first["board"]), (&json!("n1"), &json!([])));
    context.status_board.set("files/x", Level::Warning, "waits for key a");
    let second = next().await;
    assert_eq!(second["board"][0]["subject"], "files/x");
    assert_eq!(second.get("node"), None, "{second}");
}

#[tokio::test(start_paused = true)]
async fn locks_list_holder_and_waiters() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let (pages, _context) = pages_of(cluster.clone());
    for id in [7, 8] {
        let grant = Command::LeaseGrant { id: LeaseId(id), ttl: Duration::from_secs(60) };
        cluster.propose(grant).await.expect("a cluster of one accepts it");
        let (key, value) = (lock_key(b"jobs/nightly", LeaseId(id)), format!("worker {id}"));
        let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
        let put = Put {
            key: key.into(),
            value: value.into(),
            lease: LeaseId(id),
            prev_kv,
            ignore_value,
            ignore_lease,
        };
        cluster.propose(Command::Put(put)).await.expect("a cluster of one accepts it");
    }
    let locks: Value = serde_json::from_str(&get(&pages, "/status/locks").await.2).expect("JSON");
    let fence = locks[0]["fence"].clone();
    assert!(fence.as_u64() > Some(1), "{locks}");
    let expected = json!([{
        "name": "jobs/nightly", "fence": fence, "holder": "worker 7", "lease": "7", "waiting": 1,
        "key64": "am9icy9uaWdodGx5Lzc=", "ttl": 60,
        "release": {"keys": 1, "deletes_keys": true, "lock_delay": 0.0},
    }]);
    assert_eq!(locks, expected);
}

#[tokio::test(start_paused = true)]
async fn a_browser_is_redirected_to_the_ui() {
    let (pages, _) = pages();
    assert_eq!(get(&pages, "/").await.0, 200);
    let request = Request::get("/").header("accept", "text/html,*/*").body(Body::empty());
    let response = pages.oneshot(request.expect("a request")).await.expect("an answer");
    assert_eq!(
        (response.status().as_u16(), &response.headers()["location"]),
        (307, &"/ui/".parse().expect("a value"))
    );
}

#[tokio::test(start_paused = true)]
async fn metrics_are_open_metrics() {
    let (pages, _) = pages();
    get(&pages, "/status").await;
    let (status, kind, text) = get(&pages, "/metrics").await;
    assert_eq!(
        (status, kind.as_str()),
        (200, "application/openmetrics-text; version=1.0.0; charset=utf-8")
    );
    assert!(text.contains("remora_http_requests_total{route=\"web\",status=\"2xx\"} 1"), "{text}");
    assert!(text.ends_with("# EOF\n"));
    // A scraper that does not accept OpenMetrics gets Prometheus' own text format.
    let request = Request::get("/metrics").header("accept", "text/plain;version=0.0.4");
    let response = pages.oneshot(request.body(Body::empty()).expect("a request")).await;
    let response = response.expect("an answer");
    assert_eq!(response.headers()["content-type"], "text/plain; version=0.0.4; charset=utf-8");
    let text = response.into_body().collect().await.expect("a body").to_bytes();
    let text = String::from_utf8_lossy(&text);
    assert!(text.contains("# TYPE remora_http_requests_total counter\n"), "{text}");
}
