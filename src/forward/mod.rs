//! Forwards requests to a server if this agent has policies, and does not hold the requested data.
//!
//! The server responds as it does to its own clients, with the permissions of the request's token.
//! The permissions of the server and of the edge add nothing.

mod edge_requests;
mod error;
mod routes;
mod tunnel;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures::StreamExt as _;
use futures::future::{BoxFuture, Either, FutureExt as _};
use http::header::{CONNECTION, EXPECT, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri, Version};
use http_body::{Body as HttpBody, Frame};
use http_body_util::{BodyStream, StreamBody};
use tower::{BoxError, Service};

use crate::cluster::{Cluster, Credential, OwnToken, ReadError};
use crate::lifecycle::TaskContext;
use crate::model::limits;
use crate::net::http::{AuditEntry, BodyError, collect};

use error::Protocol;
use routes::Subject;
use tunnel::Tunnel;

pub use edge_requests::serve_edges;

/// Maximum attempts of a read-only request. A server that stops or fails aborts its requests.
const ATTEMPTS: usize = 3;
/// The header with which Consul's clients send their token.
const CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
/// Hop-by-hop headers, which HTTP/2 does not have.
const HOP_BY_HOP: [HeaderName; 5] =
    [CONNECTION, EXPECT, TRANSFER_ENCODING, UPGRADE, HeaderName::from_static("keep-alive")];

/// Returns whether a request to read a range with etcd's API accepts stale keys, by its headers and
/// its body.
pub type IsSerializable = fn(&HeaderMap, &[u8]) -> bool;

/// Decides for each request whether this agent answers it, or a server.
#[derive(Clone)]
pub struct Forwarder {
    cluster: Cluster,
    tunnel: Arc<Tunnel>,
    is_serializable: IsSerializable,
}

/// A router, and the forwarder in front of it.
#[derive(Clone)]
pub struct ForwardingRouter<S> {
    forwarder: Forwarder,
    router: S,
}

impl Forwarder {
    pub fn new(
        cluster: &Cluster,
        context: &TaskContext,
        is_serializable: IsSerializable,
    ) -> Forwarder {
        let tunnel = Arc::new(Tunnel::new(cluster.clone(), context.clone()));
        Forwarder { cluster: cluster.clone(), tunnel, is_serializable }
    }

    /// Wraps a listener's router, which handles the requests that are not forwarded.
    pub fn before<S>(&self, router: S) -> ForwardingRouter<S> {
        ForwardingRouter { forwarder: self.clone(), router }
    }

    /// Forwards a request to a server. Returns the request instead if no server is reachable and
    /// the client accepts stale data.
    async fn forward(
        &self,
        mut request: Request<Body>,
        subject: Subject,
    ) -> Result<Response<Body>, Request<Body>> {
        let protocol = Protocol::of(&request);
        self.audit(&request).await;
        // The keys that this agent holds are enough for a client that accepts old data.
        let may_serve_locally =
            subject == Subject::Keys && protocol == Protocol::Consul && accepts_stale(&request);
        let server_timeout =
            if may_serve_locally { Duration::ZERO } else { limits::LEADER_TIMEOUT };
        if routes::is_range(request.uri()) && self.tunnel.sender(Duration::ZERO).await.is_err() {
            request = match self.inspect_range_request(request).await {
                Ok((request, true)) => return Err(request),
                Ok((request, false)) => request,
                Err(_) => return Ok(protocol.no_server()),
            };
        }
        let (parts, body) = request.into_parts();
        let repeated = (parts.method == Method::GET).then(|| parts.clone());
        let mut next = Request::from_parts(parts, body);
        for _ in 0..ATTEMPTS {
            let Ok(mut sender) = self.tunnel.sender(server_timeout).await else {
                return if may_serve_locally { Err(next) } else { Ok(protocol.no_server()) };
            };
            let (parts, body) = next.into_parts();
            let uri = parts.uri.clone();
            let mut request = Request::from_parts(parts, body);
            self.adapt(&mut request, &subject, protocol);
            let error = match sender.send(request).await {
                Ok(response) => return Ok(to_client_response(response, protocol)),
                Err(error) => error,
            };
            tracing::debug!(%uri, %error, "the server has not answered a request");
            match &repeated {
                Some(parts) => next = Request::from_parts(parts.clone(), Body::empty()),
                None => break,
            }
        }
        Ok(protocol.lost())
    }

    /// Reads the body of a request for a range. Returns the request, and whether it accepts stale
    /// keys.
    async fn inspect_range_request(
        &self,
        request: Request<Body>,
    ) -> Result<(Request<Body>, bool), BodyError> {
        let (parts, body) = request.into_parts();
        // The gateway's bodies are in base64.
        let most = 2 * (limits::ETCD_REQUEST + limits::ETCD_MESSAGE_ROOM);
        let body = collect(body, most, limits::HTTP_BODY_TIMEOUT).await?;
        let is_serializable = (self.is_serializable)(&parts.headers, &body);
        Ok((Request::from_parts(parts, Body::from(body)), is_serializable))
    }

    /// Adds the caller to the request's line in the audit log, if this agent knows the token.
    fn audit<'a>(&'a self, request: &Request<Body>) -> impl Future<Output = ()> + Send + use<'a> {
        let entry = request.extensions().get::<AuditEntry>().cloned();
        let sent = || routes::sent_token(request.uri(), request.headers());
        let token = entry.as_ref().and_then(|_| sent());
        async move {
            let Some(token) = token else { return };
            if let Ok(requester) = self.cluster.authenticate(&Credential::Token(token)).await {
                self.cluster.audit(entry.as_ref(), &requester.caller);
            }
        }
    }

    /// Changes a request so that it can be sent on a connection of HTTP/2 to another agent.
    fn adapt(&self, request: &mut Request<Body>, subject: &Subject, protocol: Protocol) {
        let uri = request.uri().clone();
        let mut parts = uri.clone().into_parts();
        let (state, node) = (self.cluster.snapshot(), self.cluster.name().as_str());
        let near = routes::near_node(&uri, &subject.default_near(&state), node);
        parts.path_and_query = near.or(parts.path_and_query);
        parts.scheme = Some(Scheme::HTTP);
        parts.authority.get_or_insert(Authority::from_static("localhost"));
        // A path makes it valid with both other parts.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        *request.version_mut() = Version::HTTP_2;
        let headers = request.headers_mut();
        HOP_BY_HOP.iter().for_each(|name| {
            headers.remove(name);
        });
        // The agent's default token applies to requests without a token, also when they are
        // forwarded.
        if protocol == Protocol::Consul
            && routes::consul_token(&uri, headers).is_none()
            && let Some(own) = self.cluster.own_token(OwnToken::Default)
            && let Ok(own) = HeaderValue::from_str(&own)
        {
            headers.insert(CONSUL_TOKEN, own);
        }
    }
}

/// Returns whether a Consul read accepts stale data from this agent.
fn accepts_stale(request: &Request<Body>) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    request.method() == Method::GET && parameters.any(|parameter| parameter == "stale")
}

/// Converts a server's response for the client. A gRPC stream that breaks off ends with a status
/// that makes clients retry.
fn to_client_response(
    response: Response<impl HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static>,
    protocol: Protocol,
) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    // The connection to the client has its own version.
    parts.version = Version::default();
    if protocol != Protocol::Grpc {
        return Response::from_parts(parts, Body::new(body));
    }
    let frames = BodyStream::new(Box::pin(body)).map(|frame| {
        Ok::<_, Infallible>(frame.unwrap_or_else(|_| Frame::trailers(error::lost_trailers())))
    });
    Response::from_parts(parts, Body::new(StreamBody::new(frames)))
}

impl<S, B> Service<Request<B>> for ForwardingRouter<S>
where
    S: Service<Request<B>, Response = Response<Body>, Error = Infallible>,
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    <S as Service<Request<Body>>>::Future: Send,
    B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<
        BoxFuture<'static, Result<Response<Body>, Infallible>>,
        <S as Service<Request<B>>>::Future,
    >;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        <S as Service<Request<B>>>::poll_ready(&mut self.router, context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let cluster = &self.forwarder.cluster;
        let subject = cluster.may_forward().then(|| Subject::of(request.uri())).flatten();
        let Some(subject) = subject.filter(|subject| !subject.is_held(&cluster.snapshot())) else {
            return Either::Right(self.router.call(request));
        };
        let ForwardingRouter { forwarder, mut router } = self.clone();
        let request = request.map(Body::new);
        let answer = async move {
            // Until its state is synced, the agent does not know whether it has policies.
            match forwarder.cluster.synced().await {
                Ok(state) if !subject.is_held(&state) => {}
                // The router would only wait for the same timeout again.
                Err(ReadError::NotSynced) => return Ok(Protocol::of(&request).not_synced()),
                _ => return router.call(request).await,
            }
            match forwarder.forward(request, subject).await {
                Ok(response) => Ok(response),
                Err(request) => router.call(request).await,
            }
        };
        Either::Left(answer.boxed())
    }
}
