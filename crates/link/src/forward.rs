//! Forwards a client's request to another datacenter, with the client's own token.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    TRANSFER_ENCODING, VARY, X_CONTENT_TYPE_OPTIONS,
};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use serde::de::IgnoredAny;
use tokio::sync::OwnedSemaphorePermit;

use remora_model::{CallError, limits};

use crate::{Links, RemoteServer, TOKEN, VIA_LINK, translate};

/// Longer than an agent waits for its leader.
const TIMEOUT: Duration = Duration::from_secs(15);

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
}

#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    #[error("No path to datacenter: this server's config lacks the link")]
    Unconfigured,
    #[error("the link to the datacenter forwards no requests: see its setting `forward`")]
    Disabled,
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
    /// Tries the datacenter's servers in turn. A write goes to another one only if it was not sent.
    pub async fn forward(
        &self,
        datacenter: &str,
        request: &Forwarded<'_>,
    ) -> Result<Response<Body>, ForwardError> {
        let link = self.0.borrow().iter().find(|link| &*link.config.name == datacenter).cloned();
        let link = link.ok_or(ForwardError::Unconfigured)?;
        if !link.config.forwards {
            return Err(ForwardError::Disabled);
        }
        let (permits, max) = match request.wait {
            Some(_) => (&link.waiters, limits::LINK_WAITERS),
            None => (&link.requests, limits::LINK_REQUESTS),
        };
        if request.is_anonymous && permits.available_permits() <= max / 2 {
            return Err(ForwardError::Busy(max / 2));
        }
        let permit = permits.clone().try_acquire_owned().map_err(|_| ForwardError::Busy(max))?;
        // Servers add up to a sixteenth to a wait.
        let timeout = TIMEOUT + request.wait.map_or(Duration::ZERO, |wait| wait + wait / 16);
        let translates = request.has_addresses && link.config.translates_wan;
        let mut failure = String::new();
        for (position, server) in link.servers() {
            let error = match request.send(&**server, translates, timeout).await {
                Ok(response) if translates && response.status().is_success() => {
                    let response = translate::response(sanitize(response, permit)).await;
                    return response.map_err(ForwardError::Untranslatable);
                }
                Ok(response) => return Ok(sanitize(response, permit)),
                Err(error) => error,
            };
            link.prefer_successor_of(position);
            // The caller is not authenticated here, so it does not learn the address.
            failure = error.to_string();
            if matches!(error, CallError::Lost(_)) && request.method != Method::GET {
                return Err(ForwardError::Call(error));
            }
        }
        // A read has changed nothing, even if it has arrived.
        Err(ForwardError::Call(CallError::NotSent(failure)))
    }
}

impl Forwarded<'_> {
    /// Returns a response only if it tells the outcome of the request.
    async fn send(
        &self,
        server: &dyn RemoteServer,
        translates: bool,
        timeout: Duration,
    ) -> Result<Response<Body>, CallError> {
        let (parts, body) = server.send(self.build(translates), timeout).await?.into_parts();
        // These statuses come from a proxy, which may have passed the request on.
        if parts.status >= StatusCode::BAD_GATEWAY {
            return Err(CallError::Lost(format!("its address answers with {}", parts.status)));
        }
        let body = if self.method == Method::GET { body } else { read_ahead(&parts, body).await? };
        Ok(Response::from_parts(parts, body))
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
        let token = remora_http::token(self.headers).and_then(|it| HeaderValue::from_str(it).ok());
        // Without any token, the other server would use its own default token.
        headers.insert(TOKEN, token.unwrap_or(HeaderValue::from_static("anonymous")));
        headers.insert(VIA_LINK, HeaderValue::from_static("true"));
        request
    }
}

/// Buffers the response to a write, because its body has the result, such as `false` for a failed
/// comparison. Only a transaction that reads many keys exceeds the buffer.
async fn read_ahead(parts: &Parts, body: Body) -> Result<Body, CallError> {
    let cut = || CallError::Lost("the response was cut off".to_owned());
    let (mut rest, mut buffer) = (body.into_data_stream(), Vec::new());
    while buffer.len() <= limits::LINK_BUFFERED {
        let Some(chunk) = rest.try_next().await.map_err(|_| cut())? else {
            return if is_whole(parts, &buffer) { Ok(buffer.into()) } else { Err(cut()) };
        };
        buffer.extend_from_slice(&chunk);
    }
    Ok(Body::from_stream(stream::iter([Ok(Bytes::from(buffer))]).chain(rest)))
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
