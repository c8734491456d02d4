//! Builds the responses that count in the request metrics.

use axum::body::Body;
use axum::response::Response;
use http::{HeaderValue, StatusCode};

pub(super) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Marks a response for the request metrics. The rejections of extractors lack it, and so do
/// forwarded responses, which their server has counted.
#[derive(Clone)]
pub(super) struct Counted;

pub(super) fn build_response(
    status: StatusCode,
    kind: HeaderValue,
    body: impl Into<Body>,
) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    response.extensions_mut().insert(Counted);
    response
}
