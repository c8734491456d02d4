//! A request as its handler sees it.

pub mod auth;
pub mod forward;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::body::Body;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use serde::Serialize;
use tokio::time::Instant;

use remora_access::RequiredPermission;
use remora_cluster::AuthenticatedCaller;
use remora_forward::SentAt;
use remora_go::duration;
use remora_http::{BodyError, collect, url};
use remora_model::{NodeId, limits};
use remora_state::{Command, Outcome, State};

use crate::cache::key::CacheKey;
use crate::context::ConsulContext;
use crate::http::error::{ConsulError, Result};
use crate::http::params::{self, Options, Params};
use crate::http::{response, scope};
use crate::routes::Route;

/// The result of a handler.
pub type HttpResult = Result<Response<Body>>;

/// The datacenter that serves a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// The own one. Handlers reject any other that the request names.
    Local,
    /// The replicated catalog of this one.
    Replica(String),
    Remote(String),
}

/// A request whose endpoint has been found.
#[derive(Clone)]
pub struct ConsulRequest<'a> {
    pub frontend: &'a Arc<ConsulContext>,
    pub method: &'a Method,
    pub route: &'static Route,
    /// The decoded part of the path that follows the endpoint's own.
    pub rest: Cow<'a, [u8]>,
    /// The path and the query as the client sent them.
    pub uri: &'a Uri,
    pub params: Params<'a>,
    pub headers: &'a HeaderMap,
    /// The authenticated caller.
    pub requester: AuthenticatedCaller,
    /// The token of the request, or the agent's own if it has none.
    pub secret: Option<String>,
    /// True if ACLs hid something from the caller.
    pub hidden: Arc<AtomicBool>,
    /// The edge that has forwarded the request to this server, if one has.
    pub from_edge: Option<NodeId>,
    pub sent_at: Option<SentAt>,
    pub destination: Destination,
}

impl ConsulRequest<'_> {
    pub fn options(&self) -> Result<Options> {
        let options = self.options_in_any_namespace()?;
        scope::check_options(&self.params)?;
        Ok(options)
    }

    /// Returns the linked datacenter whose catalog the request reads.
    pub fn linked(&self) -> Option<&str> {
        match &self.destination {
            Destination::Replica(name) => Some(name),
            Destination::Local | Destination::Remote(_) => None,
        }
    }

    /// Returns the datacenter of the catalog's rows.
    pub fn datacenter(&self) -> &str {
        self.linked().unwrap_or(self.frontend.cluster.datacenter())
    }

    /// Returns the state with the catalog that the request reads.
    pub fn catalog_of(&self, state: Arc<State>) -> Result<Arc<State>> {
        match self.linked() {
            Some(name) => Ok(Arc::new(state.in_datacenter(name)?)),
            None => Ok(state),
        }
    }

    /// Rejects another datacenter, for requests that have no query options.
    pub fn check_scope(&self) -> Result<()> {
        params::same_datacenter(&self.params, self.frontend.cluster.datacenter())
    }

    /// Like [`Self::options`], for the endpoints that ignore namespaces.
    pub fn options_in_any_namespace(&self) -> Result<Options> {
        let cache_control = self.headers.get(CACHE_CONTROL).and_then(|value| value.to_str().ok());
        Options::parse(&self.params, cache_control, self.datacenter())
    }

    /// Returns whether the request creates a copy of an item of another cluster, which keeps the
    /// fields that clients cannot choose otherwise.
    pub fn is_import(&self) -> bool {
        self.params.has("import")
    }

    /// Returns the time at which a stream ends, or `None` if it lasts until the client disconnects.
    pub fn stream_end(&self) -> Result<Option<Instant>> {
        let Some(text) = self.params.non_empty("wait") else { return Ok(None) };
        let wait = duration::parse(text).ok().and_then(duration::positive);
        let wait = wait.ok_or_else(|| ConsulError::bad("Invalid wait time"))?;
        Ok(Some(Instant::now() + wait.min(limits::STREAM_WAIT_MAX)))
    }

    pub fn pretty(&self) -> bool {
        self.params.has("pretty")
    }

    /// Responds with JSON, which is indented if the request has `?pretty`.
    pub fn json(&self, value: &impl Serialize) -> HttpResult {
        Ok(response::json(value, self.pretty()))
    }

    /// Returns the rest of the path as text. Bytes that are not UTF-8 match nothing.
    pub fn name(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.rest)
    }

    /// Returns the name in the path, or an error with the text `missing` if there is none.
    pub fn required(&self, missing: &'static str) -> Result<Cow<'_, str>> {
        if self.rest.is_empty() { Err(ConsulError::bad(missing)) } else { Ok(self.name()) }
    }

    /// Returns the cache key of the request. `about` is what the path resolves to, apart from its
    /// text.
    pub fn key(&self, about: &str) -> CacheKey {
        let about = [self.linked().unwrap_or_default(), about];
        CacheKey::new(self.route.path, &self.rest, about, &self.params, &self.requester.caller)
    }

    /// Checks that the caller has a permission in this state.
    pub fn may(&self, state: &State, need: RequiredPermission<'_>) -> Result<()> {
        Ok(state.authorize(&self.requester.caller, need)?)
    }

    /// Adds the index headers that the errors of a blocking endpoint have.
    pub fn failed_read(&self, failure: ConsulError) -> ConsulError {
        failed_read(self.route, self.method, failure)
    }

    /// Proposes a command on behalf of the caller.
    pub async fn propose(&self, command: Command) -> Result<Outcome> {
        if self.frontend.cluster.snapshot().has_unsupported_check(&command) {
            return Err(ConsulError::internal(
                "session checks need every agent upgraded to this release",
            ));
        }
        if let Some(edge) = self.from_edge {
            self.frontend.cluster.snapshot().check_service_limit(edge, &command)?;
        }
        match self.frontend.cluster.propose_for(&self.requester, command).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(outcome),
        }
    }
}

/// Reads the whole body of an endpoint that has no limit of its own.
pub async fn read_body(body: Body) -> Result<Bytes, BodyError> {
    whole(body, limits::HTTP_BODY).await
}

/// Reads the whole body, up to `max` bytes.
pub async fn whole(body: Body, max: usize) -> Result<Bytes, BodyError> {
    collect(body, max, limits::HTTP_BODY_TIMEOUT).await
}

pub fn failed_read(route: &Route, method: &Method, failure: ConsulError) -> ConsulError {
    let may_block = method == Method::GET && route.supports_blocking();
    if may_block { failure.of_denied_read() } else { failure }
}

/// Redirects with status 301 to the clean path, and keeps the query.
pub fn moved(to: &[u8], query: Option<&str>, method: &Method) -> Response<Body> {
    let path = url::encode_path(to);
    let location = match query {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if *method == Method::GET {
        let href = location.replace('&', "&amp;").replace('"', "&#34;");
        *response.body_mut() = Body::from(format!("<a href=\"{href}\">Moved Permanently</a>.\n\n"));
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(http::header::CONTENT_TYPE, html);
    }
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}
