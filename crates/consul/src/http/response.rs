//! Builds responses: bodies, and the headers for index, leader and staleness.

use std::time::Duration;

use axum::body::Body;
use http::header::{CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use serde::Serialize;

use remora_model::nanos;
use remora_state::LinkRow;

use super::cached_body::CachedBody;
use super::error::ConsulError;
use super::go_json;

/// Replaces a secret that the caller may not see.
pub const HIDDEN: &str = "<hidden>";

pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TRUE: HeaderValue = HeaderValue::from_static("true");
const FALSE: HeaderValue = HeaderValue::from_static("false");
const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const EFFECTIVE: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
/// The header that reports a cache hit or miss.
const CACHE: HeaderName = HeaderName::from_static("x-cache");
/// The agent has accepted the change, and the cluster does not have it yet.
const PENDING: HeaderName = HeaderName::from_static("x-remora-pending");
/// The number of keys that the JSON omits because they are not UTF-8.
const OMITTED: HeaderName = HeaderName::from_static("x-remora-omitted");

/// The freshness of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryMeta {
    pub index: u64,
    pub known_leader: bool,
    pub last_contact: Duration,
    /// `leader`, `consistent` or `stale`. Only catalog and health set it.
    pub effective: Option<&'static str>,
}

impl QueryMeta {
    /// Marks the rows of a failing link as those of an agent without a leader are.
    pub fn add_age_of(&mut self, link: Option<&LinkRow>, service: Option<&str>) {
        if let Some(age) = link.and_then(|link| link.age_of(service)) {
            self.known_leader = false;
            self.last_contact = self.last_contact.max(age);
        }
    }
}

/// The freshness that the results of prepared queries and transactions have in their body.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BodyMeta {
    index: u64,
    /// Nanoseconds.
    last_contact: u64,
    known_leader: bool,
    consistency_level: &'static str,
}

impl BodyMeta {
    pub fn new(freshness: &QueryMeta) -> BodyMeta {
        BodyMeta {
            index: 0,
            last_contact: nanos(freshness.last_contact),
            known_leader: freshness.known_leader,
            consistency_level: freshness.effective.unwrap_or_default(),
        }
    }
}

/// The response to the creation of a session or a prepared query.
#[derive(Serialize)]
pub struct Created {
    #[serde(rename = "ID")]
    pub id: String,
}

/// Encodes a value as compact JSON, or with an indentation of four spaces and a newline at the end.
/// JSON that is too large becomes an error response.
pub fn json<T: Serialize>(value: &T, pretty: bool) -> Response<Body> {
    match go_json::to_vec(value, pretty) {
        Ok(body) => json_body(Body::from(body)),
        Err(error) => ConsulError::from(error).into_response(),
    }
}

/// Sets the status of a response from [`json`], unless it is an error response.
pub fn set_status(response: &mut Response<Body>, status: StatusCode) {
    if response.status().is_success() {
        *response.status_mut() = status;
    }
}

pub fn json_body(body: Body) -> Response<Body> {
    let mut response = with_body(body);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// Returns a response with a cached body, or `None` if there are no rows.
pub fn content(content: &CachedBody) -> Option<Response<Body>> {
    let (mut response, omitted) = match content {
        CachedBody::Nothing { .. } => return None,
        CachedBody::Whole { body, omitted } => (json_body(Body::from(body.clone())), *omitted),
        CachedBody::Raw(value) => (raw(value.clone()), 0),
        CachedBody::Refused(error) => (ConsulError::from(*error).into_response(), 0),
    };
    add_omitted(response.headers_mut(), omitted);
    Some(response)
}

/// Returns a response without a body, such as that of a successful registration.
pub fn empty(status: StatusCode) -> Response<Body> {
    let mut response = with_body(Body::empty());
    *response.status_mut() = status;
    response
}

/// Returns a key's raw value. The headers keep a browser from executing it.
pub fn raw(value: bytes::Bytes) -> Response<Body> {
    let mut response = with_body(Body::from(value));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(http::header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(http::header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    response
}

/// Returns a response with the `Vary` header that all of Consul's endpoints send.
pub fn with_body(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}

/// Adds only the index. It is never 0, because clients take that for a missing index.
pub fn add_index(headers: &mut HeaderMap, index: u64) {
    headers.insert(INDEX, HeaderValue::from(index.max(1)));
}

pub fn with_freshness(mut response: Response<Body>, freshness: &QueryMeta) -> Response<Body> {
    let headers = response.headers_mut();
    add_index(headers, freshness.index);
    add_contact(headers, freshness);
    if let Some(effective) = freshness.effective {
        headers.insert(EFFECTIVE, HeaderValue::from_static(effective));
    }
    response
}

/// Adds the freshness without an index, for responses that clients cannot wait for.
pub fn add_contact(headers: &mut HeaderMap, freshness: &QueryMeta) {
    headers.insert(KNOWN_LEADER, if freshness.known_leader { TRUE } else { FALSE });
    let milliseconds = u64::try_from(freshness.last_contact.as_millis()).unwrap_or(u64::MAX);
    headers.insert(LAST_CONTACT, HeaderValue::from(milliseconds));
}

/// Marks a response to `?cached` that Consul's agent would have in its cache. It is as new as any
/// other response, because it is made from the state in memory.
pub fn add_cache_hit(headers: &mut HeaderMap) {
    headers.insert(CACHE, HeaderValue::from_static("HIT"));
    headers.insert(http::header::AGE, HeaderValue::from_static("0"));
}

/// Marks any other response to `?cached`.
pub fn add_cache_miss(headers: &mut HeaderMap) {
    headers.entry(CACHE).or_insert(HeaderValue::from_static("MISS"));
}

pub fn add_omitted(headers: &mut HeaderMap, omitted: u64) {
    if omitted > 0 {
        headers.insert(OMITTED, HeaderValue::from(omitted));
    }
}

/// Says that the agent has accepted a change which the cluster does not have yet.
pub fn add_pending(headers: &mut HeaderMap) {
    headers.insert(PENDING, HeaderValue::from_static("true"));
}

/// Adds the freshness headers of a failed read of the catalog.
pub fn add_failed_read(headers: &mut HeaderMap) {
    headers.insert(INDEX, HeaderValue::from(1));
    headers.insert(KNOWN_LEADER, FALSE);
    headers.insert(LAST_CONTACT, HeaderValue::from(0));
}
