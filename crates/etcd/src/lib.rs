//! The etcd v3 API over gRPC and through the JSON gateway.
//!
//! The modules are ordered, and each uses only those before it:
//!
//! | module | job |
//! |---|---|
//! | `config`, `metadata`, `protocol`, `error` | the settings; header fields; gRPC or JSON; etcd's errors |
//! | `member_id`, `convert`, `txn` | conversions between etcd's messages and the state's types |
//! | `frame_reader`, `framing`, `grpc_timeout` | gRPC's messages, trailers and deadlines |
//! | `json`, `gateway_body`, `gateway_response` | the same messages as JSON |
//! | `answer` | the memory of a unary call's response, in either encoding |
//! | `gateway_routes` | the table of the gateway's paths |
//! | `grpc_metrics`, `metrics`, `server_metrics` | gRPC's method names, and the metrics |
//! | `route_rules` | what the HTTP server needs to know of each route |
//! | `event`, `far_start`, `recent_grants`, `context` | the data that all calls share |
//! | `auth_interceptor`, `admission`, `require_leader` | the checks that precede a handler |
//! | `history` | reads of past revisions from a server |
//! | `kv`, `pages`, `lease`, `watch` | handlers: keys, leases and watches |
//! | `lock_queue`, `lock`, `election` | handlers: locks and elections |
//! | `auth`, `members`, `maintenance`, `version_health` | handlers: users and the cluster |
//! | `unary` | the handler of each unary call, for both protocols |
//! | `forward` | the calls that an edge forwards to a server |
//! | `gateway`, `rpc` | route a request of either protocol, and call its handler |
//!
//! A request enters at `rpc` or `gateway` and goes up the table.

// axum's layers nest deeper than the default allows.
#![recursion_limit = "256"]

mod admission;
mod answer;
mod auth;
mod auth_interceptor;
mod config;
mod context;
mod convert;
mod election;
mod error;
mod event;
mod far_start;
mod forward;
mod frame_reader;
mod framing;
mod gateway;
mod gateway_body;
mod gateway_response;
mod gateway_routes;
mod grpc_metrics;
mod grpc_timeout;
mod history;
mod json;
mod kv;
mod lease;
mod lock;
mod lock_queue;
mod maintenance;
mod member_id;
mod members;
mod metadata;
mod metrics;
mod pages;
mod protocol;
mod recent_grants;
mod require_leader;
mod route_rules;
mod rpc;
mod server_metrics;
mod txn;
mod unary;
mod version_health;
mod watch;

#[cfg(test)]
mod tests;

use axum::Router;
use axum::routing::any;

use remora_cluster::Cluster;
use remora_forward::Forwarder;
use remora_http::HttpMetrics;
use remora_lifecycle::TaskContext;
use remora_telemetry::Metrics;

use context::EtcdContext;

pub use config::{Config, ETCD_VERSION};
pub use protocol::Protocol;
pub use route_rules::ROUTE_RULES;
pub use rpc::{GrpcRouter, Rpc};

/// Returns the paths of the JSON gateway, below `/v3/`.
pub fn gateway_paths() -> impl Iterator<Item = &'static str> {
    gateway_routes::ROUTES.into_iter().map(|(path, _)| path)
}

/// Returns the HTTP routes, which are everything below `/v3` and etcd's other paths, and the gRPC
/// services.
pub fn routers(
    config: Config,
    cluster: Cluster,
    forwarder: Forwarder,
    requests: HttpMetrics,
    metrics: &Metrics,
    context: TaskContext,
) -> (Router, Rpc) {
    let counts = server_metrics::register(metrics, cluster.clone());
    let frontend = EtcdContext::new(config, cluster, forwarder, requests, counts, context);
    let mut router = Router::new()
        .route("/v3", any(gateway::answer))
        .route("/v3/", any(gateway::answer))
        .route("/v3/{*call}", any(gateway::answer))
        .route("/v3beta", any(gateway::answer))
        .route("/v3beta/{*call}", any(gateway::answer))
        .route("/v2/{*path}", any(version_health::not_found))
        .route("/version", any(version_health::version))
        .route("/health", any(version_health::health));
    // Requests on these paths that aren't gRPC.
    for service in rpc::SERVICES {
        router = router.route(&format!("/{service}/{{*call}}"), any(version_health::not_found));
    }
    (router.with_state(frontend.clone()), Rpc::new(frontend))
}
