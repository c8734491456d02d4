//! The agent's own endpoints: `/livez`, `/readyz`, `/metrics`, `/status`, and `/admin/`.
//!
//! The modules are ordered, and each uses only those before it:
//!
//! | module | job |
//! |---|---|
//! | `frontends`, `parts` | the other frontends, and the state that all handlers share |
//! | `request_body`, `response`, `error`, `json` | bodies, responses and errors |
//! | `credentials`, `authorization`, `agent_access`, `key_access` | who asks, and what that caller may do |
//! | `referral` | sends an operator from an edge to a server |
//! | `diagnosis`, `storage`, `traffic` | what the handlers report: problems, sizes and calls |
//! | `probes`, `caller`, `syntax`, `status`, `status_stream`, `agent` | handlers: this agent |
//! | `keys`, `locks` | handlers: keys |
//! | `problem_reports`, `health`, `problems`, `survey` | handlers: the health of the cluster |
//! | `snapshot`, `cluster` | handlers: an operator's changes, at a server |
//! | `ui` | the files of the web UI |
//!
//! [`router`] combines the handlers.

mod agent;
mod agent_access;
mod authorization;
mod caller;
mod cluster;
mod credentials;
pub mod diagnosis;
mod error;
mod frontends;
mod health;
mod json;
mod key_access;
mod keys;
mod locks;
mod parts;
mod probes;
mod problem_reports;
mod problems;
mod referral;
mod request_body;
mod response;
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

use axum::middleware::{from_fn_with_state, map_request, map_response_with_state};
use axum::response::Response;
use axum::routing::{any, get};
use axum::{Extension, Router};
use http::header::{ACCEPT, LOCATION};
use http::{HeaderMap, HeaderValue, StatusCode};

use remora_http::RouteRules;
use remora_identity::ApiIssuer;
use remora_telemetry::{Format, prometheus};

use parts::AdminState;
use response::{Counted, TEXT, build_response};

pub use credentials::TokenParam;
pub use frontends::{DrainReach, Frontends};
pub use parts::{AdminParts, CLUSTER};
pub use probes::closed_reason;
pub use problem_reports::SYNC_META;

/// What the HTTP server must know about these endpoints.
pub const ROUTE_RULES: RouteRules = RouteRules {
    probes: &["livez", "readyz", "metrics"],
    // The web UI shows its login after it has asked who the caller is.
    public: &["/", "/livez", "/readyz", "/ui", "/status/caller"],
    ..RouteRules::DEFAULT
};

/// Returns the endpoints as a router without a fallback, and starts to record health changes.
pub fn router(parts: AdminParts) -> Router {
    let cluster = parts.cluster.clone();
    parts.metrics.read_unprefixed(move || storage::readings(&cluster));
    let parts = Arc::new(parts);
    problem_reports::start(&parts);
    let ready = any(probes::ready).layer(Extension(probes::Started(tokio::time::Instant::now())));
    let health = health::routes()
        .route("/status/problems", get(problems::show))
        .route_layer(Extension(health::record_changes(&parts)));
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
        .merge(health)
        .merge(cluster::routes(&parts))
        .merge(survey::routes(&parts))
        .route_layer(Extension(survey::Scheduler::default()))
        .route_layer(map_request(authorization::reject_forwarded))
        // The routes from here on depend on keys, so edges with policies forward them.
        .route("/status/keys", get(keys::list))
        .route("/status/locks", get(locks::list))
        // These stay last, so that they cover every route.
        .route_layer(from_fn_with_state(parts.clone(), authorization::authorize_request))
        .route_layer(map_response_with_state(parts.clone(), count_response))
        .with_state(parts)
}

async fn count_response(parts: AdminState, response: Response) -> Response {
    if response.extensions().get::<Counted>().is_some() {
        parts.requests.count("web", response.status());
    }
    response
}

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
