//! The server's side of forwarding: serves the requests that edges forward.

use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse as _;
use futures::{FutureExt as _, future};
use http::{HeaderName, HeaderValue, Method, Request, Response};
use tokio::sync::oneshot;
use tower::service_fn;

use remora_cluster::Cluster;
use remora_http::{AuditLog, Handler, serve_tunnel};
use remora_lifecycle::{Shutdown, TaskContext};
use remora_model::NodeId;

use crate::SentAt;
use crate::position::{self, History, Position};

/// The extension of a request that an edge has forwarded. Frontends do not apply this server's
/// default token to it, and reject it if the edge should have served the route itself.
#[derive(Debug, Clone, Copy)]
pub struct FromEdge(pub NodeId);

/// Marks the responses of a server that is stopping. The edge removes it.
pub(crate) const STOPPING: HeaderName = HeaderName::from_static("x-remora-stopping");

/// Answers [`limit_query`], in bytes. Older servers do not send it.
pub(crate) const MAX_BODY: HeaderName = HeaderName::from_static("x-remora-max-body");

/// Returns the request for the largest body that a server accepts. No client's request is forwarded
/// with its path, `/`.
pub(crate) fn limit_query() -> Request<Body> {
    let mut request = Request::default();
    *request.method_mut() = Method::OPTIONS;
    request
}

/// The error for a forwarded request that concerns the agent which handles it.
pub const NOT_FORWARDED: &str =
    "an agent forwards only requests about keys, sessions and the catalog";

/// Serves forwarded requests with the handler for this agent's own clients. The requests go into
/// this agent's audit log too, because a compromised edge would keep no log.
pub fn serve_edges(
    cluster: &Cluster,
    handler: Handler,
    max_body: usize,
    audit: Option<AuditLog>,
    context: &TaskContext,
) {
    let shutdown = context.shutdown.clone();
    let (tasks, server) = (context.tasks.clone(), cluster.clone());
    cluster.serve_edges(
        shutdown.clone(),
        Arc::new(move |caller, stream| {
            let edge = caller.peer.map(|peer| peer.id).unwrap_or_default();
            let from = format!("agent {edge} at {}", caller.addr).into();
            let (handler, server, stopping) = (handler.clone(), server.clone(), shutdown.clone());
            let routes = handler.routes();
            let service = service_fn(move |mut request: Request<Body>| {
                if request.uri().path() == "/" {
                    return future::ok([(MAX_BODY, max_body)].into_response()).left_future();
                }
                request.extensions_mut().insert(FromEdge(edge));
                if let Some(sent_at) = SentAt::parse(request.headers()) {
                    request.extensions_mut().insert(sent_at);
                }
                respond(server.clone(), handler.clone(), stopping.clone(), request).right_future()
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

async fn respond(
    server: Cluster,
    handler: Handler,
    stopping: Shutdown,
    mut request: Request<Body>,
) -> Result<Response<Body>, !> {
    if let Some(edge) = Position::take(request.headers_mut())
        && !edge.is_reached_by(&server).await
    {
        return Ok(position::refusal());
    }
    let mut response = handler.call(request).await?;
    History::of(&server).write(response.headers_mut());
    if stopping.has_begun() {
        response.headers_mut().insert(STOPPING, HeaderValue::from_static("true"));
    }
    Ok(response)
}
