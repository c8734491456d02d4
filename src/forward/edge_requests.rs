//! The server's side of forwarding: serves the requests that edges forward.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use futures::future::{BoxFuture, FutureExt as _};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode};
use tower::Service;

use crate::access::ANONYMOUS_SECRET;
use crate::cluster::Cluster;
use crate::lifecycle::TaskContext;
use crate::net::http::{AuditLog, serve_tunnel};

use super::{CONSUL_TOKEN, routes};

/// Tells a client that another token would show more. A client without a token does not get it.
const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

/// The router of a server, for requests of other agents' clients.
#[derive(Clone)]
struct EdgeRequests<S>(S);

/// Serves forwarded requests with the router for this agent's own clients. The requests go into
/// this agent's audit log too, because a compromised edge would keep no log.
pub fn serve_edges<S>(cluster: &Cluster, router: S, audit: Option<AuditLog>, context: &TaskContext)
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send,
{
    let shutdown = context.shutdown.clone();
    cluster.serve_edges(Arc::new(move |caller, stream| {
        let edge = caller.peer.map(|peer| peer.id).unwrap_or_default();
        let from = format!("agent {edge} at {}", caller.addr).into();
        serve_tunnel(stream, from, EdgeRequests(router.clone()), audit.clone(), shutdown.clone())
            .boxed()
    }));
}

impl<S, B> Service<Request<B>> for EdgeRequests<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes, Error: Into<tower::BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // Any other request concerns the agent that handles it, and is never forwarded.
        if routes::Subject::of(request.uri()).is_none() {
            let why = "an agent forwards only requests about keys, sessions and the catalog";
            let mut refused = Response::new(Body::from(why));
            *refused.status_mut() = StatusCode::FORBIDDEN;
            return std::future::ready(Ok(refused)).boxed();
        }
        let mut request = request.map(Body::new);
        let is_anonymous = routes::is_consul(request.uri())
            && routes::consul_token(request.uri(), request.headers()).is_none();
        if is_anonymous {
            // Otherwise the request would get the permissions of this server's default token.
            let anonymous = HeaderValue::from_static(ANONYMOUS_SECRET);
            request.headers_mut().insert(CONSUL_TOKEN, anonymous);
        }
        let answer = self.0.call(request);
        let answer = async move {
            let mut response = answer.await?;
            if is_anonymous {
                response.headers_mut().remove(FILTERED);
            }
            Ok(response)
        };
        answer.boxed()
    }
}
