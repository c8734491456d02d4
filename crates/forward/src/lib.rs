//! Forwards requests to a server if this agent does not hold the requested data, because of its
//! policies or its memory.
//!
//! A request is parsed only by its frontend. A second parser in this crate could disagree with the
//! first, and an agent would then answer from data that it does not hold. So the frontend states
//! the request's [`Subject`] and renders the errors, and this crate only carries the request. The
//! statement cannot be forgotten: it is a required field of each Consul route, and a match without
//! a wildcard over etcd's calls, so a new route does not compile until it says where it is served.
//!
//! The server responds as it does to its own clients, with the permissions of the request's token.
//! The permissions of the server and of the edge add nothing.

mod body;
mod position;
mod sent_at;
mod server;
mod subject;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::future::BoxFuture;
use http::header::{CONNECTION, EXPECT, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, Scheme};
use http::{Extensions, HeaderName, Request, Response, Uri, Version};
use tokio::time::Instant;

use remora_cluster::{Cluster, OwnToken, ReadError};
use remora_http::{BodyError, FromCheck, ReadOnly};
use remora_lifecycle::TaskContext;
use remora_model::{CallError, KeyRange, limits};

use position::History;
use tunnel::Tunnel;

pub use body::ForwardedBody;
pub use sent_at::SentAt;
pub use server::{FromEdge, NOT_FORWARDED, serve_edges};
pub use subject::Subject;

/// The error for a request at the control socket that only a server could answer.
pub const NEEDS_TOKEN: &str =
    "this agent does not hold that data, and needs a token to ask a server";

/// Maximum attempts of a read. A server that stops or fails aborts its requests.
const READ_ATTEMPTS: usize = 3;
/// How long a stale read waits for a server. Switching to another server takes less.
const STALE_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping agent still forwards short requests, because its listeners answer one more on
/// each connection. During an outage, this delays the next process, for which local apps wait.
const LAST_REQUESTS: Duration = Duration::from_secs(1);
/// Hop-by-hop headers, which HTTP/2 does not have.
const HOP_BY_HOP: [HeaderName; 5] =
    [CONNECTION, EXPECT, TRANSFER_ENCODING, UPGRADE, HeaderName::from_static("keep-alive")];

/// Why a forwarded request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("this agent already forwards {} requests", limits::HTTP2_STREAMS)]
    Busy,
}

impl ForwardError {
    pub fn unreachable() -> ForwardError {
        CallError::NotSent("no server is reachable".to_owned()).into()
    }
}

/// How long a request stays open. Each kind has its own connection, so that any number of watches
/// and blocking queries leaves room for reads and writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    Short,
    Long,
    /// The renewal of a lease or session. On a slow link, it must not wait behind a large response.
    Renewal,
}

/// The extension of a response whose server is stopping. Later requests go to another one.
#[derive(Debug, Clone, Copy)]
pub struct ServerStopping;

/// Time for this agent to leave a stopping server, before a waiter or a stream is forwarded again.
pub const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// Sends requests to a server. Clones share the connections.
#[derive(Clone)]
pub struct Forwarder {
    cluster: Cluster,
    short: Arc<Tunnel>,
    long: Arc<Tunnel>,
    renewals: Arc<Tunnel>,
}

impl Forwarder {
    pub fn new(cluster: &Cluster, context: &TaskContext) -> Forwarder {
        let delayed = context.delayed_by(LAST_REQUESTS);
        let short = Arc::new(Tunnel::new(cluster.clone(), delayed.clone(), Lifetime::Short));
        let renewals = Arc::new(Tunnel::new(cluster.clone(), delayed, Lifetime::Renewal));
        let long = Arc::new(Tunnel::new(cluster.clone(), context.clone(), Lifetime::Long));
        Forwarder { cluster: cluster.clone(), short, long, renewals }
    }

    /// Returns whether only a server can answer a request about `subject`. An edge that has just
    /// started waits for its state, which tells what it holds.
    pub async fn is_needed(&self, subject: &Subject) -> Result<bool, ReadError> {
        let cluster = &self.cluster;
        Ok(cluster.may_forward()
            && (cluster.has_deputy() || !subject.is_held(&*cluster.synced().await?)))
    }

    /// Returns the token for a request that has none. An edge adds its own default token to what it
    /// forwards, and a server must not add its own.
    pub fn default_token(&self, request: &Extensions) -> Option<Arc<str>> {
        let is_direct = request.get::<FromEdge>().is_none() && request.get::<FromCheck>().is_none();
        self.cluster.own_token(OwnToken::Default).filter(|_| is_direct)
    }

    /// Reads the body of a write. `max` is this agent's own limit; the server's may be higher.
    pub async fn read_body(&self, body: Body, max: usize) -> Result<ForwardedBody, BodyError> {
        let server_max = async {
            let response = self.read(server::limit_query, Lifetime::Short).await.ok()?;
            response.headers().get(server::MAX_BODY)?.to_str().ok()?.parse().ok()
        };
        ForwardedBody::read(body, max, server_max).await
    }

    /// Forwards a request that must not run twice. `request` is called again if a server has refused
    /// it, because it stops or is behind: see [`ForwardedBody`].
    pub async fn send(
        &self,
        mut request: impl FnMut() -> Request<Body> + Send,
        lifetime: Lifetime,
    ) -> Result<Response<Body>, ForwardError> {
        self.send_within(&mut request, lifetime, limits::LEADER_TIMEOUT).await
    }

    /// Forwards a read, and repeats it if its server fails. `request` is called for each attempt.
    pub async fn read(
        &self,
        request: impl Fn() -> Request<Body> + Send,
        lifetime: Lifetime,
    ) -> Result<Response<Body>, ForwardError> {
        self.read_within(request, lifetime, limits::LEADER_TIMEOUT).await
    }

    /// Forwards a read that accepts stale keys. Returns `None` if no server answers, and the caller
    /// should use the local state. If this agent holds `ranges`, it does not wait for a server,
    /// and takes no response from after a restore that it has not followed yet.
    pub async fn read_stale(
        &self,
        request: impl Fn() -> Request<Body> + Send,
        lifetime: Lifetime,
        ranges: &[KeyRange],
    ) -> Option<Response<Body>> {
        if !ranges.iter().all(|range| self.cluster.snapshot().holds_range(range).is_ok()) {
            return self.read_within(request, lifetime, STALE_READ_TIMEOUT).await.ok();
        }
        let response = tokio::select! {
            biased;
            () = self.cluster.until_no_server() => return None,
            response = self.read_within(request, lifetime, Duration::ZERO) => response.ok()?,
        };
        let is_ahead = response.extensions().get() > Some(&History::of(&self.cluster));
        // A server that has stopped applying will not follow that restore.
        (!is_ahead || self.cluster.has_deputy()).then_some(response)
    }

    async fn read_within(
        &self,
        request: impl Fn() -> Request<Body> + Send,
        lifetime: Lifetime,
        server_timeout: Duration,
    ) -> Result<Response<Body>, ForwardError> {
        let mut request = move || {
            let mut request = request();
            request.extensions_mut().insert(ReadOnly);
            request
        };
        for _ in 1..READ_ATTEMPTS {
            match self.send_within(&mut request, lifetime, server_timeout).await {
                Err(ForwardError::Call(CallError::Lost(_))) => {}
                result => return result,
            }
        }
        self.send_within(&mut request, lifetime, server_timeout).await
    }

    /// Takes and returns trait objects, so that no frontend compiles its own copy of the tunnel.
    fn send_within<'a>(
        &'a self,
        request: &'a mut (dyn FnMut() -> Request<Body> + Send),
        lifetime: Lifetime,
        server_timeout: Duration,
    ) -> BoxFuture<'a, Result<Response<Body>, ForwardError>> {
        Box::pin(async move {
            let tunnel = match lifetime {
                Lifetime::Short => &self.short,
                Lifetime::Long => &self.long,
                // On a congested link, open connections may work although no new one opens in time.
                Lifetime::Renewal if !self.renewals.connects().await && self.short.is_open() => {
                    &self.short
                }
                Lifetime::Renewal => &self.renewals,
            };
            let deadline = Instant::now() + server_timeout;
            let mut response = tunnel.send(|| to_http2(request()), deadline).await?;
            // The connection to the client has its own version.
            *response.version_mut() = Version::default();
            let history = History::take(response.headers_mut());
            response.extensions_mut().insert(history);
            if response.headers_mut().remove(server::STOPPING).is_some() {
                response.extensions_mut().insert(ServerStopping);
            }
            Ok(response)
        })
    }
}

/// Converts a client's request into one for an HTTP/2 connection.
fn to_http2(mut request: Request<Body>) -> Request<Body> {
    let mut uri = request.uri().clone().into_parts();
    uri.scheme = Some(Scheme::HTTP);
    uri.authority.get_or_insert(Authority::from_static("localhost"));
    // Every routed request has a path, so the parts are valid.
    *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
    *request.version_mut() = Version::HTTP_2;
    for name in HOP_BY_HOP {
        request.headers_mut().remove(name);
    }
    request
}
