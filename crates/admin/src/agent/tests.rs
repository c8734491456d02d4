//! Tests of the endpoints that call other frontends, against a mock of these frontends.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures::future::BoxFuture;
use http::Request;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use remora_access::{Resource, Visibility};
use remora_admin_api::{
    FileProgress, InstanceName, UpstreamCalls, UpstreamInstance, UpstreamTotal,
};
use remora_model::{KeyRange, Position};

use crate::Frontends;
use crate::tests::{get, pages_with, solo};

/// A mock of the frontends that records its calls. Only `web-1` and the file `/f` exist.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<Vec<String>>>);

impl Recorder {
    fn record(&self, instance: &InstanceName, what: &str) -> Result<(), String> {
        let InstanceName { service, id, node } = instance;
        if id != "web-1" {
            return Err(format!("no instance {id}"));
        }
        self.0.lock().push(format!("{what} {service} {id} {node:?}"));
        Ok(())
    }
}

impl Frontends for Recorder {
    fn upstreams(&self) -> Vec<UpstreamInstance> {
        Vec::new()
    }

    fn upstream_totals(&self) -> Vec<UpstreamTotal> {
        Vec::new()
    }

    fn take_upstream_traffic(&self) -> Vec<(String, String, remora_proxy::Traffic)> {
        Vec::new()
    }

    fn calls(&self, _: &dyn Fn(&str) -> bool) -> Vec<UpstreamCalls> {
        Vec::new()
    }

    fn file_progress(&self, _: Position, _: bool) -> Vec<FileProgress> {
        Vec::new()
    }

    fn dns_totals(&self) -> remora_dns::QueryTotals {
        remora_dns::QueryTotals::default()
    }

    fn eject(&self, instance: &InstanceName, period: Duration) -> Result<(), String> {
        self.record(instance, &format!("eject for {period:?}"))
    }

    fn readmit(&self, instance: &InstanceName) -> Result<(), String> {
        self.record(instance, "readmit")
    }

    fn files(&self, _: &dyn Fn(Resource, &str) -> bool, _: &dyn Fn(&[KeyRange]) -> bool) -> Value {
        json!([{ "file": "/f" }])
    }

    fn has_pending_files(&self) -> bool {
        false
    }

    fn with_latest(&self, state: Arc<remora_state::State>) -> Arc<remora_state::State> {
        state
    }

    fn has_been_healthy(&self) -> bool {
        true
    }

    fn render(&self, file: &str) -> bool {
        file == "/f"
    }

    fn checks(&self, _: &dyn Fn(&str) -> bool) -> Value {
        json!([])
    }

    fn dns(&self, service: &str, _: Visibility) -> Vec<String> {
        vec![format!("1 1 80 {service}.")]
    }

    fn drain(&self) -> BoxFuture<'_, Result<crate::DrainReach, String>> {
        Box::pin(async { Ok(crate::DrainReach::Confirmed) })
    }
}

async fn post(pages: &Router, path: &str, body: Value) -> (u16, String) {
    let request = Request::post(path).body(Body::from(body.to_string())).unwrap();
    let response = pages.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test(start_paused = true)]
async fn an_operator_ejects_and_readmits_an_instance() {
    let recorder = Recorder::default();
    let (pages, _context) = pages_with(solo(), recorder.clone());
    let eject = async |body: Value| post(&pages, "/admin/agent/eject", body).await;
    let web = json!({ "service": "web", "id": "web-1" });
    assert_eq!(eject(web.clone()).await.0, 200);
    let exact = json!({ "service": "web", "id": "web-1", "node": "n1", "for": "1h 30m" });
    assert_eq!(eject(exact).await.0, 200);
    assert_eq!(post(&pages, "/admin/agent/readmit", web).await.0, 200);
    let done = [
        "eject for 600s web web-1 None",
        "eject for 5400s web web-1 Some(\"n1\")",
        "readmit web web-1 None",
    ];
    assert_eq!(*recorder.0.lock(), done);
    for (body, status, expected) in [
        (json!({ "service": "web", "id": "x" }), 409, "no instance x"),
        (json!({ "service": "web" }), 400, "missing field `id`"),
        (json!({ "service": "web", "id": "web-1", "for": "2 days" }), 400, "from 1s to 24h"),
        (json!({ "service": "web", "id": "web-1", "until": "x" }), 400, "unknown field `until`"),
    ] {
        let (found, text) = eject(body).await;
        assert!(found == status && text.contains(expected), "{found} {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_triggers_a_render() {
    let (pages, _context) = pages_with(solo(), Recorder::default());
    let render =
        async |file: &str| post(&pages, "/admin/agent/render", json!({ "file": file })).await;
    assert_eq!(render("/f").await.0, 200);
    let (status, text) = render("/g").await;
    assert_eq!((status, &*text), (404, "this agent does not write \"/g\"\n"));
    assert_eq!(get(&pages, "/status/files").await.2, r#"[{"file":"/f"}]"#);
    assert_eq!(get(&pages, "/status/dns/web").await.2, r#"["1 1 80 web."]"#);
}
