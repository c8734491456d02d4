//! A request that an edge passes on to a server.

use std::time::Duration;

use axum::body::Body;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri};
use tokio::time::Instant;

use remora_forward::{ForwardError, ForwardedBody, Forwarder, Lifetime};
use remora_http::Streamed;
use remora_state::is_near_agent;

use super::ConsulRequest;
use super::auth::{FILTERED, request_token};
use crate::http::error::Result;
use crate::http::params::Options;
use crate::routes::{EXECUTE, Endpoint};

const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// A client's request, with everything resolved that a server would take to mean itself.
pub struct ForwardedRequest {
    pub forwarder: Forwarder,
    method: Method,
    uri: Uri,
    pub headers: HeaderMap,
    has_own_token: bool,
    /// This agent's node, if the results are sorted by their distance from the agent.
    near: Option<String>,
    /// The end of a blocking query's wait, or of a stream.
    deadline: Option<Instant>,
    is_stream: bool,
    is_renewal: bool,
    /// The largest body that this agent would read for a request of its own.
    max_buffered: usize,
}

impl ForwardedRequest {
    pub fn new(call: &ConsulRequest<'_>) -> ForwardedRequest {
        let mut headers = call.headers.clone();
        let has_own_token = request_token(&call.params, call.headers).is_some();
        let default_token = call.secret.as_deref().filter(|_| !has_own_token);
        if let Some(token) =
            default_token.and_then(|token| HeaderValue::from_bytes(token.as_bytes()).ok())
        {
            headers.insert(TOKEN, token);
        }
        let is_stream = call.route.endpoint == Endpoint::Watch;
        let deadline = if is_stream {
            call.stream_end().ok().flatten()
        } else {
            let blocking = Options::of_agent(&call.params).ok().filter(|options| options.index > 0);
            blocking.map(|options| Instant::now() + options.wait)
        };
        ForwardedRequest {
            forwarder: call.frontend.forwarder.clone(),
            method: call.method.clone(),
            uri: call.uri.clone(),
            headers,
            has_own_token,
            near: is_near_agent(&near(call)).then(|| call.frontend.cluster.name().to_string()),
            deadline,
            is_stream,
            is_renewal: call.route.endpoint == Endpoint::SessionRenew,
            max_buffered: call.frontend.config.max_body(),
        }
    }

    /// Sends the request to a server. A GET has no body.
    pub async fn send(&self, body: Body) -> Result<Response<Body>> {
        if self.method == Method::GET {
            return Ok(self.finish(self.forwarder.read(|| self.build(), self.lifetime()).await?));
        }
        Ok(self.write(self.read_body(body).await?).await?)
    }

    pub async fn read_body(&self, body: Body) -> Result<ForwardedBody> {
        Ok(self.forwarder.read_body(body, self.max_buffered).await?)
    }

    /// Sends the request to a server, where it runs at most once.
    pub async fn write(&self, body: ForwardedBody) -> Result<Response<Body>, ForwardError> {
        let lifetime = if self.is_renewal { Lifetime::Renewal } else { Lifetime::Short };
        Ok(self.finish(self.forwarder.send(|| body.attach(self.build()), lifetime).await?))
    }

    pub fn lifetime(&self) -> Lifetime {
        if self.is_stream || self.deadline.is_some() { Lifetime::Long } else { Lifetime::Short }
    }

    /// Returns the request of one attempt, without a body.
    pub fn build(&self) -> Request<Body> {
        let remaining = self.deadline.map(|end| end.saturating_duration_since(Instant::now()));
        let mut request = Request::new(Body::empty());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = with_overrides(&self.uri, self.near.as_deref(), remaining);
        *request.headers_mut() = self.headers.clone();
        // The body may have been dropped. The connection announces the length of the one it gets.
        request.headers_mut().remove(http::header::CONTENT_LENGTH);
        if self.is_stream {
            request.extensions_mut().insert(Streamed);
        }
        request
    }

    pub fn finish(&self, mut response: Response<Body>) -> Response<Body> {
        // The server has taken the default token for the client's.
        if !self.has_own_token {
            response.headers_mut().remove(FILTERED);
        }
        response
    }
}

/// Returns the `near` option in effect: that of the request, or else that of its prepared query.
fn near(call: &ConsulRequest<'_>) -> String {
    let of_query = || {
        let name = call.name();
        let name = name.strip_suffix(EXECUTE)?;
        let row = call.frontend.cluster.snapshot().find_query(name)?;
        (call.route.endpoint == Endpoint::Query).then(|| row.def.target.near.clone())
    };
    let of_request = call.params.non_empty("near");
    of_request.map(str::to_owned).or_else(of_query).unwrap_or_default()
}

/// Puts parameters in front of the query. The first value of a parameter is the one that counts.
fn with_overrides(uri: &Uri, near: Option<&str>, wait: Option<Duration>) -> Uri {
    if near.is_none() && wait.is_none() {
        return uri.clone();
    }
    let near = near.map(|node| format!("near={node}&")).unwrap_or_default();
    // A wait of zero would mean the default.
    let wait = wait.map(|wait| format!("wait={}ms&", wait.as_millis() + 1)).unwrap_or_default();
    with_first_params(uri, &format!("{near}{wait}"))
}

/// `params` ends with `&`.
pub fn with_first_params(uri: &Uri, params: &str) -> Uri {
    let target = format!("{}?{params}{}", uri.path(), uri.query().unwrap_or_default());
    target.parse::<PathAndQuery>().map_or_else(|_| uri.clone(), Uri::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::params::Params;

    #[test]
    fn overrides_take_precedence_however_the_client_wrote_its_parameters() {
        let uri: Uri = "/v1/a?n%65ar=_agent&index=7&wait=5m&tag=a%20b".parse().unwrap();
        assert_eq!(with_overrides(&uri, None, None), uri);
        for (remaining, expected) in [(0, 1), (2_500, 2_501)] {
            let target = with_overrides(&uri, Some("e1"), Some(Duration::from_millis(remaining)));
            let params = Params::parse(target.query()).unwrap();
            assert_eq!((params.get("near"), params.get("tag")), (Some("e1"), Some("a b")));
            assert_eq!(Options::of_agent(&params).unwrap().wait, Duration::from_millis(expected));
        }
    }
}
