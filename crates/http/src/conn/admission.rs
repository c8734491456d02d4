//! Counts connections and HTTP/2 streams in the memory budget.

use axum::body::Body;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Request, Response, StatusCode};

use remora_lifecycle::memory::{CONNECTION, Class, Reservation, STREAM};

use crate::response::warn_once;

/// Connections that a listener, and streams that a connection, may have whatever the others hold.
const GUARANTEED_CONNECTIONS: usize = 16;
const GUARANTEED_STREAMS: usize = 4;

/// Returns whether a listener with `open` connections may accept another.
pub fn has_memory_for_connection(open: usize) -> bool {
    let pool = Class::Connections.pool();
    let fits = open < GUARANTEED_CONNECTIONS || pool.used() < pool.allowance();
    if !fits {
        warn_once("HTTP connections exceed their memory: new ones wait");
    }
    fits
}

pub fn reserve_connection() -> Reservation {
    Class::Connections.pool().reserve(CONNECTION)
}

/// Returns `None` if there is no memory for the last of the `open` streams of a connection.
pub fn reserve_stream<B>(request: &Request<B>, open: usize) -> Option<Reservation> {
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let bytes = STREAM + target + headers.sum::<usize>();
    let pool = Class::Streams.pool();
    if open <= GUARANTEED_STREAMS { Some(pool.reserve(bytes)) } else { pool.try_reserve(bytes) }
}

/// gRPC clients read this status as `UNAVAILABLE`.
pub fn too_many_streams() -> Response<Body> {
    warn_once("HTTP/2 streams exceed their memory: new ones are refused");
    let mut response =
        Response::new(Body::from("too many streams are open on this agent: try again"));
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}
