//! One request: authentication, routing, handler, response.

use std::borrow::Cow;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use futures::FutureExt as _;
use http::header::{ALLOW, CACHE_CONTROL, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};

use remora_access::RequiredPermission;
use remora_cluster::AuthenticatedCaller;
use remora_forward::{FromEdge, NOT_FORWARDED, SentAt};
use remora_model::{NodeId, limits};
use remora_net::http::{AuditEntry, BodyError, collect, url};
use remora_state::{Command, Outcome};
use remora_telemetry::set_route;

use super::error::{ConsulError, plain};
use super::params::{self, Options, Params};
use super::{auth, forward, gzip, response};
use crate::agent::{self, maintenance, members};
use crate::blocking::cached_query::CacheKey;
use crate::catalog::{self, health};
use crate::placement::{Placement, placement};
use crate::routes::{self, Endpoint, Found, Route};
use crate::{
    ConsulContext, acl, coordinate, kv, operator, prepared_query, service_mesh, session, snapshot,
    status, template_data, txn, user_events, watch_stream,
};

/// The result of a handler.
pub type HttpResult = Result<Response<Body>, ConsulError>;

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
}

impl ConsulRequest<'_> {
    pub fn options(&self) -> Result<Options, ConsulError> {
        let datacenter = &self.frontend.config.datacenter;
        let options = Options::parse(&self.params, self.cache_control(), datacenter)?;
        params::no_namespace(&self.params)?;
        Ok(options)
    }

    pub fn cache_control(&self) -> Option<&str> {
        self.headers.get(CACHE_CONTROL).and_then(|value| value.to_str().ok())
    }

    pub fn pretty(&self) -> bool {
        self.params.has("pretty")
    }

    /// Returns the rest of the path as text. Bytes that are not UTF-8 match nothing.
    pub fn name(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.rest)
    }

    /// Returns the name in the path, or an error with the text `missing` if there is none.
    pub fn required(&self, missing: &'static str) -> Result<Cow<'_, str>, ConsulError> {
        if self.rest.is_empty() { Err(ConsulError::bad(missing)) } else { Ok(self.name()) }
    }

    /// Returns the cache key of the request. `about` is what the path resolves to, apart from its
    /// text.
    pub fn key(&self, about: &str) -> CacheKey {
        CacheKey::new(self.route.path, &self.rest, about, &self.params, &self.requester.caller)
    }

    /// Checks that the caller has a permission in this state.
    pub fn may(
        &self,
        state: &remora_state::State,
        need: RequiredPermission<'_>,
    ) -> Result<(), ConsulError> {
        Ok(state.authorize(&self.requester.caller, need)?)
    }

    /// Adds the index headers that the errors of a blocking endpoint have.
    pub fn failed_read(&self, failure: ConsulError) -> ConsulError {
        failed_read(self.route, self.method, failure)
    }

    /// Proposes a command on behalf of the caller.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ConsulError> {
        if let Some(edge) = self.from_edge {
            self.frontend.cluster.snapshot().check_service_limit(edge, &command)?;
        }
        match self.frontend.cluster.propose_for(&self.requester, command).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(outcome),
        }
    }
}

/// Reads the whole body, up to `max` bytes.
pub async fn whole(body: Body, max: usize) -> Result<Bytes, BodyError> {
    collect(body, max, limits::HTTP_BODY_TIMEOUT).await
}

/// Handles every path that no other frontend claims.
pub fn answer(
    State(frontend): State<Arc<ConsulContext>>,
    request: Request<Body>,
) -> impl Future<Output = Response<Body>> {
    // Done before the future begins, so that the request is not kept in memory beside its parts.
    let (parts, body) = request.into_parts();
    async move {
        let begun = Instant::now();
        let raw = parts.uri.path();
        let (route, rest) = match locate(raw, parts.uri.query(), &parts.method) {
            Ok(located) => located,
            Err(response) => {
                let response = *response;
                frontend.requests.count("unknown", response.status());
                return response;
            }
        };
        set_route(parts.method.as_str(), || route.path.to_owned());
        let mut response = match enter(&frontend, route, &parts, rest, body).await {
            Ok(response) => response,
            Err(failure) => auth::explained(&frontend, failure).into_response(),
        };
        auth::note_default(&frontend, &mut response);
        if gzip::is_accepted(&parts.headers) {
            response = gzip::compressed(response).await;
        }
        frontend.requests.count(route.class, response.status());
        if !may_wait(parts.uri.query()) {
            frontend.requests.time(route.class, begun);
        }
        response
    }
}

/// Returns whether a request may wait for a change: it names an index, or the hash of a service.
fn may_wait(query: Option<&str>) -> bool {
    let mut params = query.unwrap_or_default().split('&');
    params.any(|param| param.starts_with("index=") || param.starts_with("hash="))
}

async fn enter(
    frontend: &Arc<ConsulContext>,
    route: &'static Route,
    parts: &http::request::Parts,
    rest: Cow<'_, [u8]>,
    body: Body,
) -> HttpResult {
    if is_blocked(&frontend.config.blocked, parts.uri.path()) {
        let text = "Endpoint is blocked by agent configuration";
        return Err(ConsulError::new(StatusCode::FORBIDDEN, text));
    }
    if parts.method == Method::OPTIONS {
        let mut response = match route.endpoint {
            // Consul has this body for this path alone.
            Endpoint::Query => response::json_body(Body::from("{}")),
            _ => response::empty(StatusCode::OK),
        };
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(route.methods.allow()));
        return Ok(response);
    }
    let methods = route.methods_for(&rest);
    if !methods.allows(&parts.method) {
        let text = format!("method {} not allowed", parts.method);
        let mut response = ConsulError::new(StatusCode::METHOD_NOT_ALLOWED, text).into_response();
        let allow = methods.allow();
        let allow = match route.endpoint {
            Endpoint::Query => allow.trim_start_matches("OPTIONS,"),
            _ => allow,
        };
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(allow));
        return Ok(response);
    }
    let params = Params::parse(parts.uri.query()).map_err(|_| ConsulError::internal(""))?;
    let method = &parts.method;
    let cached = params.has("cached") && route.is_cached(&rest);
    let request_auth = auth::authenticate(frontend, route.permission(method), &params, parts)
        .await
        .map_err(|failure| failed_read(route, method, failure))?;
    let hidden = Arc::<AtomicBool>::default();
    let call = ConsulRequest {
        frontend,
        method,
        route,
        rest,
        uri: &parts.uri,
        params,
        headers: &parts.headers,
        requester: request_auth.requester.clone(),
        secret: request_auth.secret.clone(),
        hidden: hidden.clone(),
        from_edge: parts.extensions.get::<FromEdge>().map(|edge| edge.0),
        sent_at: parts.extensions.get().copied(),
    };
    AuditEntry::record(|entry| call.audit_keys(entry));
    if call.from_edge.is_some() && placement(&call) == Placement::Local {
        return Err(ConsulError::new(StatusCode::FORBIDDEN, NOT_FORWARDED));
    }
    let mut response = if frontend.cluster.may_forward() {
        forward::serve(call, body).boxed().await?
    } else {
        serve_locally(call, body).await?
    };
    request_auth.note(&hidden, &mut response);
    if cached {
        response::add_cache_miss(response.headers_mut());
    }
    Ok(response)
}

fn failed_read(route: &Route, method: &Method, failure: ConsulError) -> ConsulError {
    let may_block = method == Method::GET && route.supports_blocking();
    if may_block { failure.of_denied_read() } else { failure }
}

/// Returns whether a path is blocked. The decoded path is compared, because routes are found by it:
/// another encoding must not bypass the block.
fn is_blocked(blocked: &[String], raw: &str) -> bool {
    !blocked.is_empty()
        && url::decode(raw, false)
            .is_ok_and(|path| blocked.iter().any(|closed| path.starts_with(closed.as_bytes())))
}

/// Authorizes a request and calls its handler. Each future has its own box, so that a waiting
/// request does not take the memory that another endpoint's future would need.
pub async fn serve_locally(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    // This endpoint returns the caller's own token, or says that it is invalid.
    if call.route.endpoint != Endpoint::Acl(acl::Path::TokenSelf) {
        let admitted = call.admit(call.route.permission(call.method)).await;
        admitted.map_err(|failure| call.failed_read(failure))?;
    }
    match call.route.endpoint {
        Endpoint::Kv => kv::answer(call, body).boxed().await,
        Endpoint::Acl(path) => acl::answer(call, path, body).boxed().await,
        Endpoint::Txn => txn::answer(call, body).boxed().await,
        Endpoint::SessionCreate => session::create(call, body).boxed().await,
        Endpoint::SessionDestroy => session::destroy(call).boxed().await,
        Endpoint::SessionRenew => session::renew(call).boxed().await,
        Endpoint::SessionInfo => session::info(call).boxed().await,
        Endpoint::SessionNode => session::node(call).boxed().await,
        Endpoint::SessionList => session::list(call).boxed().await,
        Endpoint::HealthService => health::service(&call).boxed().await,
        Endpoint::HealthChecks => health::checks(&call).boxed().await,
        Endpoint::HealthNode => health::node(&call).boxed().await,
        Endpoint::HealthState => health::state(&call).boxed().await,
        Endpoint::CatalogDatacenters => catalog::datacenters(&call),
        Endpoint::CatalogNodes => catalog::nodes(&call).boxed().await,
        Endpoint::CatalogServices => catalog::services(&call).boxed().await,
        Endpoint::CatalogService => catalog::service(&call).boxed().await,
        Endpoint::CatalogNode => catalog::node(&call).boxed().await,
        Endpoint::CatalogNodeServices => catalog::node_services(&call).boxed().await,
        Endpoint::CatalogRegister => catalog::register(call, body).boxed().await,
        Endpoint::CatalogDeregister => catalog::deregister(call, body).boxed().await,
        Endpoint::Mesh(mesh) => service_mesh::answer(call, mesh, body).boxed().await,
        Endpoint::Queries => prepared_query::all(call, body).boxed().await,
        Endpoint::Query => prepared_query::one(call, body).boxed().await,
        Endpoint::EventFire => user_events::fire(call, body).boxed().await,
        Endpoint::EventList => user_events::list(call).boxed().await,
        Endpoint::Operator(operator) => operator::answer(call, operator, body).boxed().await,
        Endpoint::CoordinateDatacenters => coordinate::datacenters(&call),
        Endpoint::CoordinateNodes => coordinate::nodes(call).boxed().await,
        Endpoint::CoordinateNode => coordinate::node(&call),
        Endpoint::CoordinateUpdate => coordinate::update(call, body).boxed().await,
        Endpoint::Snapshot => snapshot::answer(call, body).boxed().await,
        Endpoint::Watch => watch_stream::answer(call).boxed().await,
        Endpoint::TemplateData => template_data::answer(call).boxed().await,
        Endpoint::StatusLeader => status::leader(&call),
        Endpoint::StatusPeers => status::peers(&call),
        Endpoint::Agent(part) => agent::answer(call, part).boxed().await,
        Endpoint::AgentSelf => agent::itself(call).boxed().await,
        Endpoint::AgentMembers => members::list(call).boxed().await,
        Endpoint::AgentServices => agent::services(call).boxed().await,
        Endpoint::AgentService => agent::service(call).boxed().await,
        Endpoint::AgentRegister => agent::register(call, body).boxed().await,
        Endpoint::AgentDeregister => agent::deregister(call).boxed().await,
        Endpoint::AgentServiceMaintenance => maintenance::of_service(call).boxed().await,
        Endpoint::AgentMaintenance => maintenance::of_node(call).boxed().await,
        Endpoint::AgentChecks => agent::checks(call).boxed().await,
        Endpoint::AgentCheckRegister => agent::register_check(call, body).boxed().await,
        Endpoint::AgentCheckDeregister => agent::deregister_check(call).boxed().await,
        Endpoint::AgentCheckReport(status) => agent::report(call, status).boxed().await,
        Endpoint::AgentCheckUpdate => agent::update(call, body).boxed().await,
    }
}

type Located<'a> = (&'static Route, Cow<'a, [u8]>);

/// Returns the route of a path and what follows it, or the response if the path alone determines
/// it.
fn locate<'a>(
    raw: &'a str,
    query: Option<&str>,
    method: &Method,
) -> Result<Located<'a>, Box<Response<Body>>> {
    let bad = || Box::new(plain(StatusCode::BAD_REQUEST, "400 Bad Request"));
    let decoded = url::decode(raw, false).map_err(|_| bad())?;
    // Keys are bytes, so their paths are neither cleaned nor rejected.
    if raw.starts_with(routes::KV)
        && let Some(rest) = raw.get(routes::KV.len()..)
        && let Some(route) = routes::ROUTES.first()
    {
        let rest = url::decode(rest, false).map_err(|_| bad())?;
        return Ok((route, rest));
    }
    if url::has_unprintable(&decoded) {
        return Err(Box::new(response::empty(StatusCode::BAD_REQUEST)));
    }
    if let Some(cleaned) = url::clean(&decoded) {
        return Err(Box::new(moved(&cleaned, query, method)));
    }
    match routes::find(&decoded) {
        Found::Route(route, rest) => {
            let from = decoded.len() - rest.len();
            let rest = match decoded {
                Cow::Borrowed(bytes) => Cow::Borrowed(bytes.get(from..).unwrap_or_default()),
                Cow::Owned(bytes) => Cow::Owned(bytes.get(from..).unwrap_or_default().to_vec()),
            };
            Ok((route, rest))
        }
        Found::NeedsSlash => {
            let mut slashed = decoded.into_owned();
            slashed.push(b'/');
            Err(Box::new(moved(&slashed, query, method)))
        }
        Found::Unknown if decoded.starts_with(b"/v1/") => Err(Box::new(plain(
            StatusCode::NOT_FOUND,
            "Invalid URL path: not a recognized HTTP API endpoint\n",
        ))),
        Found::Unknown => Err(Box::new(plain(
            StatusCode::NOT_FOUND,
            "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with \
             '/v1/'\n",
        ))),
    }
}

/// Redirects with status 301 to the clean path, and keeps the query.
pub fn moved(to: &[u8], query: Option<&str>, method: &Method) -> Response<Body> {
    let path = url::encode_path(to);
    let location = match query {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let page = if *method == Method::GET {
        let href = location.replace('&', "&amp;").replace('"', "&#34;");
        Body::from(format!("<a href=\"{href}\">Moved Permanently</a>.\n\n"))
    } else {
        Body::empty()
    };
    let mut response = Response::new(page);
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let headers = response.headers_mut();
    if *method == Method::GET {
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        headers.insert(http::header::CONTENT_TYPE, html);
    }
    if let Ok(location) = HeaderValue::from_str(&location) {
        headers.insert(LOCATION, location);
    }
    response
}
