//! A span for each request to the HTTP and gRPC APIs.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use opentelemetry::trace::SpanKind;
use tower::Service;

use remora_telemetry::{Redactor, Span, TRACEPARENT, Tracer, excerpt};

use super::{grpc_status, url};

/// First path segments of health probes and metric scrapes. These are frequent, and not traced.
const PROBES: [&str; 5] = ["livez", "readyz", "health", "metrics", "grpc.health.v1.Health"];
/// The codes that are no fault of the client.
const GRPC_FAULTS: [&str; 6] =
    ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];

/// A service whose requests are traced.
#[derive(Clone)]
pub struct Traced<S> {
    tracer: Tracer,
    redactor: Redactor,
    /// `http` or `https`.
    scheme: &'static str,
    service: S,
}

impl<S> Traced<S> {
    pub fn new(tracer: Tracer, redactor: Redactor, scheme: &'static str, service: S) -> Traced<S> {
        Traced { tracer, redactor, scheme, service }
    }

    /// Begins the span of a request. Returns none if the request is not traced.
    fn begin<B>(&self, request: &Request<B>) -> Option<Span> {
        let path = request.uri().path();
        if !self.tracer.is_on() || PROBES.contains(&path.split('/').nth(1).unwrap_or_default()) {
            return None;
        }
        let parent = request.headers().get(TRACEPARENT).and_then(|value| value.to_str().ok());
        let method = known_method(request.method().as_str());
        let path = traced_path(&excerpt(path), &self.redactor);
        let span = match grpc_method(request) {
            Some(_) => {
                let call = path.trim_start_matches('/');
                let span = self.tracer.begin(SpanKind::Server, parent, call.to_owned())?;
                span.set("rpc.system.name", "grpc");
                span.set("rpc.method", call.to_owned());
                span
            }
            None => self.tracer.begin(SpanKind::Server, parent, method.unwrap_or("HTTP"))?,
        };
        span.set("http.request.method", method.unwrap_or("_OTHER"));
        span.set("url.scheme", self.scheme);
        span.set("url.path", path);
        Some(span)
    }
}

impl<S, B, R> Service<Request<B>> for Traced<S>
where
    S: Service<Request<B>, Response = Response<R>, Error = Infallible>,
    S::Future: Send + 'static,
    R: Send + 'static,
{
    type Response = Response<R>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<R>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let Some(span) = self.begin(&request) else {
            return Either::Left(self.service.call(request));
        };
        let is_grpc = grpc_method(&request).is_some();
        // An edge with policies passes the request on to a server, with its headers.
        if let Ok(own) = HeaderValue::from_str(&span.traceparent()) {
            request.headers_mut().insert(TRACEPARENT, own);
        }
        let answering = span.scope(self.service.call(request));
        let answering = async move {
            let response = answering.await?;
            record(&span, &response, is_grpc);
            Ok(response)
        };
        Either::Right(answering.boxed())
    }
}

fn record<R>(span: &Span, response: &Response<R>, is_grpc: bool) {
    let status = response.status();
    span.set("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.fail(status.as_str().to_owned());
    }
    if is_grpc {
        // A response with a body has its code at the end. It has begun, so the call went well.
        let code = grpc_status(response.headers()).unwrap_or("OK");
        span.set("rpc.response.status_code", code);
        if GRPC_FAULTS.contains(&code) {
            span.fail(code);
        }
    }
}

/// Returns the service and the method of a gRPC call.
pub(super) fn grpc_method<B>(request: &Request<B>) -> Option<&str> {
    let kind = request.headers().get(CONTENT_TYPE)?;
    let is_grpc = kind.as_bytes().starts_with(b"application/grpc");
    is_grpc.then(|| request.uri().path().strip_prefix('/'))?
}

/// Returns the name of a method that HTTP defines. A client may send any other word.
pub fn known_method(method: &str) -> Option<&'static str> {
    const METHODS: [&str; 9] =
        ["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE", "CONNECT"];
    METHODS.into_iter().find(|known| *known == method)
}

/// Returns a path as it is routed. Invalid escapes stay as they are.
fn routed_path(path: &str) -> String {
    let decoded = url::decode(path, false).unwrap_or(path.as_bytes().into());
    // Keys are bytes, so their paths are routed as they are.
    let clean = url::clean(&decoded).filter(|_| !path.starts_with("/v1/kv/"));
    let clean = clean.unwrap_or_else(|| decoded.into_owned());
    String::from_utf8_lossy(&clean).into_owned()
}

/// Returns a path as it is routed, without secrets. The query is never shown.
fn traced_path(path: &str, redactor: &Redactor) -> String {
    redactor.path(&routed_path(path))
}

/// Returns a path as the client has sent it, unless it has a secret. Then it returns the same as
/// traces show.
pub(super) fn audited_path(path: &str, redactor: &Redactor) -> String {
    let redacted = traced_path(path, redactor);
    let decoded = url::decode(path, false).unwrap_or(path.as_bytes().into());
    let decoded = String::from_utf8_lossy(&decoded);
    let has_secret = redacted != routed_path(path) || redactor.path(&decoded) != decoded;
    if has_secret { redacted } else { path.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_shows_the_secret_of_a_token() {
        let redactor = Redactor::default();
        for (path, expected) in [
            ("/v1/kv/app/db", "/v1/kv/app/db"),
            ("/v1/acl/info/secret", "/v1/acl/info/REDACTED"),
            ("//v1/./%61cl/info/secret", "/v1/acl/info/REDACTED"),
            ("/v1/acl/info/secret/../../tokens", "/v1/acl/tokens"),
            ("/v1/acl/info/secret%zz", "/v1/acl/info/REDACTED"),
            ("/v1/kv/token=/../prod/db", "/v1/kv/token=REDACTED"),
            ("/v1/kv/a%3Ftoken%3Dsecret", "/v1/kv/a?token=REDACTED"),
            ("/admin/join-tokens/rmr1-edge-secret", "/admin/join-tokens/REDACTED"),
        ] {
            assert_eq!(traced_path(path, &redactor), expected, "{path}");
            assert_eq!(audited_path(path, &redactor), expected, "{path}");
        }
        assert_eq!(audited_path("/v1/kv//a%20b", &redactor), "/v1/kv//a%20b");
    }
}
