//! The agent's own endpoints: `/livez`, `/readyz`, `/metrics`, `/status`, and `/admin/`.

mod agent;
mod agent_access;
mod authorization;
mod caller;
mod cluster;
mod credentials;
pub mod diagnosis;
mod health;
mod import;
mod key_access;
mod keys;
mod locks;
mod probes;
mod problem_reports;
mod problems;
mod request_body;
mod snapshot;
mod status;
mod status_stream;
mod storage;
mod survey;
mod syntax;
mod traffic;
pub mod ui;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{from_fn_with_state, map_request, map_response_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get};
use axum::{Extension, Router};
use http::header::{ACCEPT, LOCATION};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Serialize;
use tokio::sync::watch;

use remora_access::{Caller, Denied};
use remora_admin_api::ListenerInfo;
use remora_cluster::{Cluster, Credential};
use remora_forward::{Forwarder, FromEdge, NOT_FORWARDED};
use remora_http::{BodyWriter, encode_read};
use remora_http::{HttpMetrics, RouteRules};
use remora_identity::ApiIssuer;
use remora_lifecycle::{Shutdown, TaskContext};
use remora_telemetry::{Format, Metrics, prometheus};

pub use agent::{DrainReach, Frontends};
pub use credentials::TokenParam;
pub use probes::closed_reason;
pub use problem_reports::SYNC_META;

/// What the HTTP server must know about these endpoints.
pub const ROUTE_RULES: RouteRules = RouteRules {
    probes: &["livez", "readyz", "metrics"],
    // The web UI shows its login after it has asked who the caller is.
    public: &["/", "/livez", "/readyz", "/ui", "/status/caller"],
    ..RouteRules::DEFAULT
};

/// The name of the listener for other agents.
pub const CLUSTER: &str = "cluster";

/// State shared by the handlers of the agent's own endpoints.
pub struct AdminParts {
    pub cluster: Cluster,
    pub forwarder: Forwarder,
    pub context: TaskContext,
    /// Begins while the agent still serves, so that load balancers stop sending it requests.
    pub delayed_shutdown: Shutdown,
    pub metrics: Metrics,
    pub requests: HttpMetrics,
    /// The listeners that are open at the moment.
    pub listeners: watch::Receiver<Vec<ListenerInfo>>,
    pub frontends: Box<dyn Frontends>,
    /// True if the agent serves the web UI. Browsers are then redirected to it from `/`.
    pub has_ui: bool,
    /// True if this agent syncs Kubernetes Services. Its node must then have [`SYNC_META`].
    pub is_sync: bool,
    /// Set if this server issues the certificate of its API.
    pub api_issuer: Option<Arc<ApiIssuer>>,
}

/// Extracts the [`AdminParts`] for a handler, and dereferences to them.
type AdminState = State<Arc<AdminParts>>;

impl AdminParts {
    /// Authenticates the caller of a route under `/status`. As under `/v1/`, a token that ACLs do not
    /// know is denied: a filtered response would report that nothing exists.
    ///
    /// A token that this agent cannot judge yet counts as none, so that the status can show why.
    async fn caller(&self, credential: &Credential) -> Result<Caller, Denied> {
        let Ok(requester) = self.cluster.authenticate(credential).await else {
            return Ok(Caller::Nobody);
        };
        self.cluster.snapshot().authorizer_or_anonymous(&requester.caller)?;
        Ok(requester.caller)
    }
}

/// Returns the endpoints as a router without a fallback, and starts to record health changes.
pub fn router(parts: AdminParts) -> Router {
    let cluster = parts.cluster.clone();
    parts.metrics.read_unprefixed(move || storage::readings(&cluster));
    let parts = Arc::new(parts);
    problem_reports::start(&parts);
    let ready = any(probes::ready).layer(Extension(probes::Started(tokio::time::Instant::now())));
    Router::new()
        .route("/", any(home))
        .route("/livez", any(probes::live))
        .route("/livez/{check}", any(probes::live))
        .route("/readyz", ready.clone())
        .route("/readyz/{check}", ready)
        .route("/metrics", any(metrics))
        .route("/status", get(status::show))
        .route("/status/ca", get(api_authority))
        .route("/status/caller", get(caller::describe).post(caller::check))
        .route("/status/stream", get(status_stream::stream))
        .merge(syntax::routes(parts.has_ui))
        .merge(agent::routes(&parts))
        .merge(health::routes(&parts))
        .merge(cluster::routes(&parts))
        .merge(survey::routes(&parts))
        .route_layer(Extension(survey::Scheduler::default()))
        .route_layer(map_request(reject_forwarded))
        // The routes from here on depend on keys, so edges with policies forward them.
        .route("/status/keys", get(keys::list))
        .route("/status/locks", get(locks::list))
        // These stay last, so that they cover every route.
        .route_layer(from_fn_with_state(parts.clone(), authorization::authorize_request))
        .route_layer(map_response_with_state(parts.clone(), count_response))
        .with_state(parts)
}

/// Rejects a request that an edge has forwarded, because the route concerns this agent.
async fn reject_forwarded(request: Request) -> Result<Request, (StatusCode, &'static str)> {
    match request.extensions().get::<FromEdge>() {
        Some(FromEdge(_)) => Err((StatusCode::FORBIDDEN, NOT_FORWARDED)),
        None => Ok(request),
    }
}

/// Marks a response for the request metrics. The rejections of extractors lack it, and so do
/// forwarded responses, which their server has counted.
#[derive(Clone)]
struct Counted;

async fn count_response(parts: AdminState, response: Response) -> Response {
    if response.extensions().get::<Counted>().is_some() {
        parts.requests.count("web", response.status());
    }
    response
}

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

async fn home(parts: AdminState, headers: HeaderMap) -> Response {
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if parts.has_ui && accepted.contains("text/html") {
        let mut response = build_response(StatusCode::TEMPORARY_REDIRECT, TEXT, "see /ui/\n");
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("/ui/"));
        return response;
    }
    let text = "Remora agent. Consul's HTTP API is under /v1/, etcd's under /v3/; see /status.\n";
    build_response(StatusCode::OK, TEXT, text)
}

/// Responds with the certificate that clients of the API trust, in PEM.
async fn api_authority(parts: AdminState) -> Response {
    let (status, text) = match parts.api_issuer.as_deref().map(ApiIssuer::authority) {
        Some(Ok(authority)) => (StatusCode::OK, authority.certificate_pem().to_owned()),
        Some(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        None => (
            StatusCode::CONFLICT,
            "this agent issues no certificate: ask a server with http.tls.auto\n".to_owned(),
        ),
    };
    build_response(status, TEXT, text)
}

/// Returns all metrics in the format that the scraper prefers.
async fn metrics(parts: AdminState, headers: HeaderMap) -> Response {
    let accept = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = Format::accepted(&accept.collect::<Vec<_>>().join(","));
    let text = parts.metrics.encode();
    let text = if format == Format::Prometheus { prometheus(&text) } else { text };
    build_response(StatusCode::OK, HeaderValue::from_static(format.content_type()), text)
}

fn json(rows: &impl Serialize) -> Response {
    let encode = |out: &mut BodyWriter| _ = serde_json::to_writer(out, rows);
    match encode_read(encode) {
        Ok(body) => build_response(StatusCode::OK, JSON, body),
        Err(why) => cluster::ApiError::from(why).into_response(),
    }
}

fn build_response(status: StatusCode, kind: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    response.extensions_mut().insert(Counted);
    response
}
