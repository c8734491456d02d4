//! A span for each request to the HTTP and gRPC APIs.

use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt as _};
use http::{HeaderValue, Request, Response};
use opentelemetry::trace::SpanKind;
use tower::Service;

use remora_telemetry::{Redactor, Span, TRACEPARENT, Tracer, excerpt};

use crate::grpc_framing::is_grpc;
use crate::{Routes, grpc_status};

/// The codes that are no fault of the client.
const GRPC_FAULTS: [&str; 6] =
    ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];

/// A service whose requests are traced.
#[derive(Clone)]
pub struct Traced<S> {
    tracer: Tracer,
    redactor: Redactor,
    routes: Routes,
    /// `http` or `https`.
    scheme: &'static str,
    service: S,
}

impl<S> Traced<S> {
    pub fn new(
        tracer: Tracer,
        redactor: Redactor,
        routes: Routes,
        scheme: &'static str,
        service: S,
    ) -> Traced<S> {
        Traced { tracer, redactor, routes, scheme, service }
    }

    /// Begins the span of a request. Returns none if the request is not traced.
    fn begin<B>(&self, request: &Request<B>) -> Option<Span> {
        let path = request.uri().path();
        if !self.tracer.is_on() || self.routes.is_probe(path) {
            return None;
        }
        let parent = request.headers().get(TRACEPARENT).and_then(|value| value.to_str().ok());
        let method = known_method(request.method().as_str());
        let path = self.routes.traced_path(&excerpt(path), &self.redactor);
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
    S: Service<Request<B>, Response = Response<R>, Error = !>,
    S::Future: Send + 'static,
    R: Send + 'static,
{
    type Response = Response<R>;
    type Error = !;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<R>, !>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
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
pub(crate) fn grpc_method<B>(request: &Request<B>) -> Option<&str> {
    is_grpc(request.headers()).then(|| request.uri().path().strip_prefix('/'))?
}

/// Returns the name of a method that HTTP defines. A client may send any other word.
pub fn known_method(method: &str) -> Option<&'static str> {
    const METHODS: [&str; 9] =
        ["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE", "CONNECT"];
    METHODS.into_iter().find(|known| *known == method)
}
