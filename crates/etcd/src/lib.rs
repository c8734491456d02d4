//! The etcd v3 API over gRPC and through the JSON gateway.

// axum's layers nest deeper than the default allows.
#![recursion_limit = "256"]

mod admission;
mod auth;
mod auth_interceptor;
mod election;
mod error;
mod event;
mod forward;
mod frame_reader;
mod gateway;
mod gateway_body;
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
mod members;
mod metrics;
mod pages;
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

use std::sync::Arc;

use axum::Router;
use axum::routing::any;
use tokio::sync::Semaphore;

use remora_cluster::Cluster;
use remora_forward::Forwarder;
use remora_http::HttpMetrics;
use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_telemetry::Metrics;

use event::Events;
use metrics::EtcdMetrics;

pub use admission::Protocol;
pub use route_rules::ROUTE_RULES;
pub use rpc::{GrpcRouter, Rpc};

/// The etcd version whose API is served. Clients use it to detect features.
pub const ETCD_VERSION: &str = "3.6.0";

/// The settings of the etcd API.
#[derive(Debug, Clone)]
pub struct Config {
    /// Most bytes of a request in protobuf encoding.
    pub request_limit: usize,
    /// Most operations in each part of a transaction. Those of a nested transaction count together
    /// with the outer ones.
    pub txn_ops: usize,
    /// True if the common name of a client's certificate is its user, as with etcd's
    /// `--client-cert-auth`.
    pub certificate_login: bool,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            request_limit: limits::ETCD_REQUEST,
            txn_ops: limits::TXN_OPS,
            certificate_login: true,
        }
    }
}

impl Config {
    /// Returns the most bytes of any message. It is above the limit of a request, so that a request
    /// that is too large gets the error texts that clients know.
    fn message_limit(&self) -> usize {
        self.request_limit + limits::ETCD_MESSAGE_ROOM
    }

    /// Returns an upper bound in bytes for the body of a unary call.
    pub fn max_body(&self) -> usize {
        2 * self.message_limit()
    }
}

/// State shared by all calls.
struct EtcdContext {
    config: Config,
    cluster: Cluster,
    forwarder: Forwarder,
    requests: HttpMetrics,
    context: TaskContext,
    events: Events,
    far_starts: watch::FarStartLog,
    grants: lock_queue::RecentGrants,
    /// One permit for each read of history from a server.
    fetches: Semaphore,
    counts: EtcdMetrics,
}

impl EtcdContext {
    fn new(
        config: Config,
        cluster: Cluster,
        forwarder: Forwarder,
        requests: HttpMetrics,
        counts: EtcdMetrics,
        context: TaskContext,
    ) -> Arc<EtcdContext> {
        Arc::new(EtcdContext {
            config,
            cluster,
            forwarder,
            requests,
            context,
            events: Events::default(),
            far_starts: watch::FarStartLog::default(),
            grants: lock_queue::RecentGrants::default(),
            fetches: Semaphore::new(limits::PAST_RANGES),
            counts,
        })
    }
}

/// Returns the paths of the JSON gateway, below `/v3/`.
pub fn gateway_paths() -> impl Iterator<Item = &'static str> {
    gateway::ROUTES.into_iter().map(|(path, _)| path)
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
    (router.with_state(frontend.clone()), Rpc { frontend })
}
