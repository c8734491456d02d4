//! The Consul API against a cluster of one, request by request.

mod access;
mod acl;
mod agent;
mod blocking;
mod catalog;
mod control;
mod disclosure;
mod events;
mod expiration;
mod kv;
mod operator;
mod paths;
mod queries;
mod registrations;
mod reserved_checks;
mod route_permissions;
mod sessions;
mod snapshots;
mod streams;
mod txn;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use tokio::time::timeout;
use tower::ServiceExt as _;

use remora_cluster::Cluster;
use remora_http::HttpMetrics;
use remora_lifecycle::{AgentControl, Gate, Shutdown, TaskContext};
use remora_model::NodeName;
use remora_telemetry::{Logs, Metrics};

use crate::Handles;
use crate::context::ConsulContext;

/// A limit for reading a body. A body that ends does so much sooner.
const STREAM: Duration = Duration::from_secs(60);

/// An agent's API with the handles behind it.
#[derive(Clone)]
pub struct Api {
    pub router: Router,
    pub(super) frontend: Arc<ConsulContext>,
    pub cluster: Cluster,
    context: TaskContext,
    shutdown: Shutdown,
    pub metrics: Metrics,
}

#[derive(Debug)]
pub struct TestResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

impl TestResponse {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("(none)")
    }

    pub fn index(&self) -> u64 {
        self.header("x-consul-index").parse().expect("an index")
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).expect("JSON")
    }
}

impl Api {
    /// Creates an agent that does not register itself, so that the catalog has only what a test
    /// adds.
    pub fn new() -> Api {
        let context = TaskContext::default();
        context.shutdown.begin();
        Api::over(Cluster::solo(NodeName::new("n1").expect("a node name")), context)
    }

    /// Creates an agent whose node is in the catalog.
    async fn with_presence() -> Api {
        let api =
            Api::over(Cluster::solo(NodeName::new("n1").expect("a name")), TaskContext::default());
        api.context.readiness_gates.wait(Gate::Registered).await;
        api
    }

    fn over(cluster: Cluster, context: TaskContext) -> Api {
        Api::configured(super::Config::default(), cluster, context)
    }

    /// Restarts the API of the same agent, with these paths blocked.
    fn block(&mut self, paths: &[&str]) {
        let blocked = paths.iter().map(|path| (*path).to_owned()).collect();
        let config = super::Config { blocked, ..super::Config::default() };
        *self = Api::configured(config, self.cluster.clone(), self.context.clone());
    }

    fn configured(config: super::Config, cluster: Cluster, context: TaskContext) -> Api {
        let metrics = Metrics::default();
        let presence = remora_registration::start(
            remora_registration::Config {
                node_id: None,
                node: cluster.name().clone(),
                address: "127.0.0.1".to_owned(),
                meta: Default::default(),
                presence_ttl: Duration::from_secs(10),
                services: Vec::new(),
                checks: Vec::new(),
                peer_port: 8300,
                check_tls: Vec::new(),
                exec_checks: true,
                supervises_app: false,
                recovery: Duration::ZERO,
                lasting_drain: Duration::from_secs(15),
                address_route: None,
                wan_address: None,
                data_dir: None,
            },
            cluster.clone(),
            context.clone(),
            &metrics,
        );
        let presence = presence.expect("a presence");
        let requests = HttpMetrics::new(&metrics);
        let shutdown = Shutdown::default();
        let frontend = super::frontend(
            config,
            Handles {
                cluster: cluster.clone(),
                forwarder: remora_forward::Forwarder::new(&cluster, &context),
                links: remora_link::Links::default(),
                registration: presence,
                requests,
                metrics: metrics.clone(),
                logs: Logs::of_this_process(),
                // No agent runs around the API that could be controlled.
                agent_control: AgentControl::new().0,
                context: TaskContext { shutdown: shutdown.clone(), ..context.clone() },
            },
        );
        let router = Router::new().fallback(crate::dispatch::answer).with_state(frontend.clone());
        Api { router, frontend, cluster, context, shutdown, metrics }
    }

    pub async fn send(&self, method: &str, path: &str, body: impl Into<Body>) -> TestResponse {
        self.send_with(method, path, &[], body).await
    }

    pub async fn send_with(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> TestResponse {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(body.into());
        let response =
            self.router.clone().oneshot(request.expect("a request")).await.expect("an answer");
        let (parts, body) = response.into_parts();
        // Some streams continue until the client disconnects.
        let body = timeout(STREAM, body.collect()).await;
        let body =
            body.map_or_else(|_| Default::default(), |body| body.expect("a body").to_bytes());
        let body = String::from_utf8_lossy(&body).into_owned();
        TestResponse { status: parts.status.as_u16(), headers: parts.headers, body }
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.send("GET", path, "").await
    }

    pub async fn put(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        self.send("PUT", path, body).await
    }

    pub async fn delete(&self, path: &str) -> TestResponse {
        self.send("DELETE", path, "").await
    }
}

/// Sends the requests of a table. Each line has method, path, body, and the expected status and
/// text.
async fn check(api: &Api, table: &[(&str, &str, &str, u16, &str)]) {
    for (method, path, body, status, text) in table {
        let answered = api.send(method, path, (*body).to_owned()).await;
        assert_eq!(
            (answered.status, answered.body.as_str()),
            (*status, *text),
            "{method} {path} {body}"
        );
    }
}
