//! Forwards a client's request to another datacenter, with the client's own token.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    TRANSFER_ENCODING, VARY, X_CONTENT_TYPE_OPTIONS,
};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use serde::de::IgnoredAny;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use remora_model::{CallError, limits};

use crate::{Link, Links, RemoteServer, TOKEN, VIA_LINK, translate};

/// Longer than an agent waits for its leader.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How long a read waits for one server before the next is asked too. Far more than a read takes,
/// because the race adds to the load of a datacenter that is slow as a whole.
const HEAD_START: Duration = Duration::from_secs(2);
/// The error text of Consul and Remora.
const NO_LEADER: &[u8] = b"No cluster leader";

/// When a link forwards requests. This cluster does not authorize them, so a link that forwards gives
/// every local client access to the other side's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    Always,
    /// Only while this cluster has neither ACLs nor etcd's users. A command can enable both.
    WhileOpen,
    Never,
}

impl Forwarding {
    fn check(self, is_secured: bool) -> Result<(), ForwardError> {
        match self {
            Forwarding::Never => Err(ForwardError::Disabled),
            Forwarding::WhileOpen if is_secured => Err(ForwardError::Secured),
            Forwarding::WhileOpen | Forwarding::Always => Ok(()),
        }
    }
}

/// A client's request.
pub struct Forwarded<'a> {
    pub method: &'a Method,
    pub uri: Uri,
    pub headers: &'a HeaderMap,
    pub body: Bytes,
    /// The longest wait, if it is a blocking query.
    pub wait: Option<Duration>,
    /// Whether the response is JSON with the addresses of nodes or instances.
    pub has_addresses: bool,
    /// It has no token, although this cluster uses them. Such requests get half of the permits.
    pub is_anonymous: bool,
    /// Whether this cluster has ACLs or etcd's users.
    pub is_secured: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    #[error("No path to datacenter: this server's config lacks the link")]
    Unconfigured,
    #[error("the link to the datacenter forwards no requests without `forward: true`")]
    Disabled,
    #[error(
        "this cluster has ACLs or users, so the link to the datacenter forwards no requests without \
         `forward: true`"
    )]
    Secured,
    #[error("this server already forwards {0} such requests to the datacenter")]
    Busy(usize),
    #[error("{}: {}", consequence(.0), .0)]
    Call(CallError),
    #[error("the addresses in the datacenter's response cannot be translated: {0}")]
    Untranslatable(String),
}

fn consequence(error: &CallError) -> &'static str {
    match error {
        CallError::NotSent(_) => "No path to datacenter",
        CallError::Lost(_) => {
            "the outcome is unknown: the other datacenter may have applied the write"
        }
    }
}

impl Links {
    /// Fails if [`Links::forward`] would refuse every request for the datacenter.
    pub fn check_forwarding(&self, datacenter: &str, is_secured: bool) -> Result<(), ForwardError> {
        self.forwarding_link(datacenter, is_secured).map(drop)
    }

    fn forwarding_link(&self, name: &str, is_secured: bool) -> Result<Arc<Link>, ForwardError> {
        let link = self.0.borrow().iter().find(|link| &*link.config.name == name).cloned();
        let link = link.ok_or(ForwardError::Unconfigured)?;
        link.config.forwarding.check(is_secured)?;
        Ok(link)
    }

    /// Sends a request to the datacenter. A write goes to a second server only if it was not sent.
    pub async fn forward(
        &self,
        datacenter: &str,
        request: &Forwarded<'_>,
    ) -> Result<Response<Body>, ForwardError> {
        let link = self.forwarding_link(datacenter, request.is_secured)?;
        let (permits, max) = match request.wait {
            Some(_) => (&link.waiters, limits::LINK_WAITERS),
            None => (&link.requests, limits::LINK_REQUESTS),
        };
        if request.is_anonymous && permits.available_permits() <= max / 2 {
            return Err(ForwardError::Busy(max / 2));
        }
        let permit = permits.clone().try_acquire_owned().map_err(|_| ForwardError::Busy(max))?;
        let translates = request.has_addresses && link.config.translates_wan;
        let response = link.race(request, translates).await.map_err(ForwardError::Call)?;
        let response = sanitize(response, permit);
        if translates && response.status().is_success() {
            return translate::response(response).await.map_err(ForwardError::Untranslatable);
        }
        Ok(response)
    }
}

/// A response, and whether its server has a leader.
struct Reply {
    response: Response<Body>,
    has_leader: bool,
}

impl Link {
    /// Asks the servers in turn, beginning with the one that has worked last. A read that does not
    /// block races them. Later requests avoid a server that has failed, lost or had no leader.
    async fn race(
        &self,
        request: &Forwarded<'_>,
        translates: bool,
    ) -> Result<Response<Body>, CallError> {
        let is_read = request.method == Method::GET;
        let is_raced = is_read && request.wait.is_none();
        let mut servers = Vec::from_iter(self.servers()).into_iter();
        let mut attempts = FuturesUnordered::new();
        let (mut leaderless, mut failure) = (None, String::new());
        loop {
            if let Some((position, server)) = servers.next() {
                let attempt = async move { (position, request.send(&**server, translates).await) };
                attempts.push(attempt.boxed());
            }
            let (position, result) = tokio::select! {
                biased;
                attempt = attempts.next() => match attempt {
                    Some(attempt) => attempt,
                    // A read has changed nothing, even if it has arrived.
                    None => return leaderless.ok_or(CallError::NotSent(failure)),
                },
                () = sleep(HEAD_START), if is_raced && servers.len() > 0 => continue,
            };
            match result {
                Ok(Reply { response, has_leader: true }) => {
                    if !attempts.is_empty() {
                        self.prefer(position);
                    }
                    return Ok(response);
                }
                Ok(Reply { response, has_leader: false }) => {
                    self.prefer_successor_of(position);
                    // A stale read has what it has asked for.
                    if !is_read || response.status() != StatusCode::INTERNAL_SERVER_ERROR {
                        return Ok(response);
                    }
                    leaderless = Some(response);
                }
                Err(error) => {
                    self.prefer_successor_of(position);
                    if matches!(error, CallError::Lost(_)) && !is_read {
                        return Err(error);
                    }
                    // The caller is not authenticated here, so it does not learn the address.
                    failure = error.to_string();
                }
            }
        }
    }
}

impl Forwarded<'_> {
    /// Returns a response only if it tells the outcome of the request.
    async fn send(&self, server: &dyn RemoteServer, translates: bool) -> Result<Reply, CallError> {
        // Servers add up to a sixteenth to a wait.
        let timeout = TIMEOUT + self.wait.map_or(Duration::ZERO, |wait| wait + wait / 16);
        let (parts, body) = server.send(self.build(translates), timeout).await?.into_parts();
        // These statuses come from a proxy, which may have passed the request on.
        if parts.status >= StatusCode::BAD_GATEWAY {
            return Err(CallError::Lost(format!("its address answers with {}", parts.status)));
        }
        let has_failed = parts.status == StatusCode::INTERNAL_SERVER_ERROR;
        let is_streamed = self.method == Method::GET && !has_failed;
        let (start, body) =
            if is_streamed { (Bytes::new(), body) } else { read_ahead(&parts, body).await? };
        let has_leader = if has_failed {
            // A Consul client puts its own words before those of its server.
            !start.starts_with(NO_LEADER) && !start.ends_with(NO_LEADER)
        } else {
            parts.headers.get("x-consul-knownleader").is_none_or(|known| known != "false")
        };
        Ok(Reply { response: Response::from_parts(parts, body), has_leader })
    }

    fn build(&self, translates: bool) -> Request<Bytes> {
        let mut request = Request::new(self.body.clone());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.uri.clone();
        let headers = request.headers_mut();
        for name in [ACCEPT_ENCODING, CONTENT_TYPE] {
            headers.extend(self.headers.get(&name).map(|value| (name, value.clone())));
        }
        if translates || self.method != Method::GET {
            headers.remove(ACCEPT_ENCODING);
        }
        let token = remora_http::token(self.headers)
            .and_then(|it| HeaderValue::from_bytes(it.as_bytes()).ok());
        // Without any token, the other server would use its own default token.
        headers.insert(TOKEN, token.unwrap_or(HeaderValue::from_static("anonymous")));
        headers.insert(VIA_LINK, HeaderValue::from_static("true"));
        request
    }
}

/// Buffers the response to a write, because its body has the result, such as `false` for a failed
/// comparison. Only a transaction that reads many keys exceeds the buffer. Returns the buffer, and
/// the whole body.
async fn read_ahead(parts: &Parts, body: Body) -> Result<(Bytes, Body), CallError> {
    let cut = || CallError::Lost("the response was cut off".to_owned());
    let (mut rest, mut buffer) = (body.into_data_stream(), Vec::new());
    while buffer.len() <= limits::LINK_BUFFERED {
        let Some(chunk) = rest.try_next().await.map_err(|_| cut())? else {
            let whole = Bytes::from(buffer);
            return if is_whole(parts, &whole) {
                Ok((whole.clone(), whole.into()))
            } else {
                Err(cut())
            };
        };
        buffer.extend_from_slice(&chunk);
    }
    let start = Bytes::from(buffer);
    Ok((start.clone(), Body::from_stream(stream::iter([Ok(start)]).chain(rest))))
}

/// A body that ends with its connection shows only by its JSON that nothing is missing.
fn is_whole(parts: &Parts, body: &[u8]) -> bool {
    let is_framed =
        [CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|it| parts.headers.contains_key(it));
    is_framed
        || parts.status != StatusCode::OK
        || serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// Keeps the headers of Consul's API. The response has the origin of the local web UI, so it must
/// not set a cookie, redirect or run a script.
fn sanitize(remote: Response<Body>, permit: OwnedSemaphorePermit) -> Response<Body> {
    let (parts, body) = remote.into_parts();
    let body = Limited::new(body, limits::LINK_RESPONSE).map_frame(move |frame| {
        let _held_until_the_end = &permit;
        frame
    });
    let mut response = Response::new(Body::new(body));
    *response.status_mut() = parts.status;
    let headers = response.headers_mut();
    for (name, value) in &parts.headers {
        if name.as_str().starts_with("x-consul-")
            || [CONTENT_TYPE, CONTENT_ENCODING, VARY].contains(name)
        {
            headers.append(name, value.clone());
        }
    }
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
