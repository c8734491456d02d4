//! The server's side of forwarding: serves the requests that edges forward.

use std::sync::Arc;

use axum::body::Body;
use futures::{FutureExt as _, TryFutureExt as _};
use http::{HeaderName, HeaderValue, Request};
use tokio::sync::oneshot;
use tower::service_fn;

use remora_cluster::Cluster;
use remora_http::{AuditLog, Handler, serve_tunnel};
use remora_lifecycle::TaskContext;
use remora_model::NodeId;

use crate::SentAt;

/// The extension of a request that an edge has forwarded. Frontends do not apply this server's
/// default token to it, and reject it if the edge should have served the route itself.
#[derive(Debug, Clone, Copy)]
pub struct FromEdge(pub NodeId);

/// Marks the responses of a server that is stopping. The edge removes it.
pub(crate) const STOPPING: HeaderName = HeaderName::from_static("x-remora-stopping");

/// The error for a forwarded request that concerns the agent which handles it.
pub const NOT_FORWARDED: &str =
    "an agent forwards only requests about keys, sessions and the catalog";

/// Serves forwarded requests with the handler for this agent's own clients. The requests go into
/// this agent's audit log too, because a compromised edge would keep no log.
pub fn serve_edges(
    cluster: &Cluster,
    handler: Handler,
    audit: Option<AuditLog>,
    context: &TaskContext,
) {
    let shutdown = context.shutdown.clone();
    let tasks = context.tasks.clone();
    cluster.serve_edges(
        shutdown.clone(),
        Arc::new(move |caller, stream| {
            let edge = caller.peer.map(|peer| peer.id).unwrap_or_default();
            let from = format!("agent {edge} at {}", caller.addr).into();
            let (handler, stopping) = (handler.clone(), shutdown.clone());
            let routes = handler.routes();
            let service = service_fn(move |mut request: Request<Body>| {
                request.extensions_mut().insert(FromEdge(edge));
                if let Some(sent_at) = SentAt::parse(request.headers()) {
                    request.extensions_mut().insert(sent_at);
                }
                let stopping = stopping.clone();
                handler.call(request).map_ok(move |mut response| {
                    if stopping.has_begun() {
                        response.headers_mut().insert(STOPPING, HeaderValue::from_static("true"));
                    }
                    response
                })
            });
            let from_edge = Handler::new(service, routes);
            // The tunnel runs on a task of the cluster. This one makes a stopping server answer the
            // requests in flight before it stops its log, as it does for its own clients.
            let (open, closed) = oneshot::channel::<()>();
            tasks.spawn("requests of an edge", closed.map(drop));
            let serving = serve_tunnel(stream, from, from_edge, audit.clone(), shutdown.clone());
            serving.map(move |()| drop(open)).boxed()
        }),
    );
}
