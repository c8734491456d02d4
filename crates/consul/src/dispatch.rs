//! Takes a request to its handler: routing, authentication, and forwarding on an edge.

use std::borrow::Cow;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use futures::FutureExt as _;
use http::header::ALLOW;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use tokio::time::timeout_at;

use remora_access::{Caller, Resource, RoutePermission};
use remora_forward::{ForwardError, FromEdge, NEEDS_TOKEN, NOT_FORWARDED, SentAt, Subject};
use remora_http::{AuditEntry, url};
use remora_model::limits;
use remora_state::{NotHeld, Topic};
use remora_telemetry::set_route;

use crate::acl;
use crate::agent::{self, maintenance, members};
use crate::blocking;
use crate::catalog::{self, health};
use crate::context::ConsulContext;
use crate::coordinate;
use crate::datacenter;
use crate::http::error::{ConsulError, plain};
use crate::http::params::{self, Mode, Params};
use crate::http::{gzip, response, scope};
use crate::kv;
use crate::operator;
use crate::placement::{Location, Placement, audit_keys, key_ranges, locate, placement};
use crate::prepared_query;
use crate::request::forward::ForwardedRequest;
use crate::request::{ConsulRequest, Destination, HttpResult, auth, failed_read, moved};
use crate::routes::{self, AclPath, AgentEndpoint, Endpoint, Found, Route};
use crate::service_mesh;
use crate::session;
use crate::snapshot;
use crate::status;
use crate::template_data;
use crate::txn;
use crate::user_events;
use crate::watch_stream;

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
        let (route, rest) = match find_route(raw, parts.uri.query(), &parts.method) {
            Ok(located) => located,
            Err(response) => {
                frontend.requests.count("unknown", response.status());
                return *response;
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
        frontend.requests.count(route.class(), response.status());
        if !may_wait(parts.uri.query()) {
            frontend.requests.time(route.class(), begun);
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
    if !route.methods_for(&rest).allows(&parts.method) {
        return Ok(list_methods(route, &parts.method, &rest));
    }
    let params = Params::parse(parts.uri.query()).map_err(|_| ConsulError::internal(""))?;
    let destination = datacenter::destination(frontend, route, &params, &parts.headers).await;
    if parts.extensions.get::<datacenter::ForeignToken>().is_some() {
        datacenter::admit_foreign(frontend, destination.as_ref().ok(), &params, &parts.headers)
            .boxed()
            .await?;
    }
    scope::check_request(&params, &parts.headers)?;
    let method = &parts.method;
    let cached = params.has("cached") && route.is_cached(&rest);
    let destination = destination.map_err(|failure| failed_read(route, method, failure))?;
    let permission = match destination {
        Destination::Remote(_) => RoutePermission::Open,
        _ if route.endpoint.is_registration()
            && frontend.cluster.wait_until_registers_offline().await =>
        {
            RoutePermission::Open
        }
        Destination::Local | Destination::Replica(_) => route.permission(method),
    };
    let (requester, secret) = auth::authenticate(frontend, permission, &params, parts)
        .await
        .map_err(|failure| failed_read(route, method, failure))?;
    // The secret of the anonymous token is public.
    let has_own_token = requester.caller != Caller::Nobody
        && auth::request_token(&params, &parts.headers).is_some();
    let hidden = Arc::<AtomicBool>::default();
    let call = ConsulRequest {
        frontend,
        method,
        route,
        rest,
        uri: &parts.uri,
        params,
        headers: &parts.headers,
        requester,
        secret,
        hidden: hidden.clone(),
        from_edge: parts.extensions.get::<FromEdge>().map(|edge| edge.0),
        sent_at: parts.extensions.get().copied(),
        destination,
    };
    AuditEntry::record(|entry| audit_keys(&call, entry));
    let is_host = matches!(call.requester.caller, Caller::Host(_));
    let mut response = match locate(&call.destination, is_host, frontend.cluster.may_forward()) {
        Location::Remote(name) => {
            let response = datacenter::forward(&call, name, body).boxed().await;
            return response.map_err(|failure| call.failed_read(failure));
        }
        _ if call.from_edge.is_some() && placement(&call) == Placement::Local => {
            return Err(ConsulError::new(StatusCode::FORBIDDEN, NOT_FORWARDED));
        }
        Location::Host => serve_host(call, body).boxed().await?,
        Location::Edge => serve_on_edge(call, body).boxed().await?,
        Location::Local => serve_locally(call, body).await?,
    };
    // Tells the client that another token would show more.
    if has_own_token && hidden.load(Ordering::Relaxed) {
        response.headers_mut().insert(auth::FILTERED, HeaderValue::from_static("true"));
    }
    if cached {
        response::add_cache_miss(response.headers_mut());
    }
    if method == Method::PUT
        && (route.endpoint.concerns_own_node()
            || route.endpoint == Endpoint::Agent(AgentEndpoint::Reload))
        && frontend.registration.has_pending_changes()
    {
        response::add_pending(response.headers_mut());
    }
    Ok(response)
}

/// Answers OPTIONS, or a method that the route does not allow. Consul answers both differently for
/// a prepared query.
fn list_methods(route: &Route, method: &Method, rest: &[u8]) -> Response<Body> {
    let is_query = route.endpoint == Endpoint::Query;
    let (mut response, allow) = if method != Method::OPTIONS {
        let text = format!("method {method} not allowed");
        let allow = route.methods_for(rest).allow();
        let allow = if is_query { allow.trim_start_matches("OPTIONS,") } else { allow };
        (ConsulError::new(StatusCode::METHOD_NOT_ALLOWED, text).into_response(), allow)
    } else if is_query {
        (response::json_body(Body::from("{}")), route.methods.allow())
    } else {
        (response::empty(StatusCode::OK), route.methods.allow())
    };
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allow));
    response
}

/// Returns whether a path is blocked. The decoded path is compared, because routes are found by it:
/// another encoding must not bypass the block.
fn is_blocked(blocked: &[String], raw: &str) -> bool {
    !blocked.is_empty()
        && url::decode(raw, false)
            .is_ok_and(|path| blocked.iter().any(|closed| path.starts_with(closed.as_bytes())))
}

/// Serves a client of the control socket. It has no token to forward, so an edge with policies
/// replicates the requested keys for as long as the request takes, as it would for a template.
async fn serve_host(call: ConsulRequest<'_>, mut body: Body) -> HttpResult {
    if placement(&call) == Placement::Holder(Subject::Keys) {
        let arrived = call.frontend.cluster.wait_for_keys().await;
        arrived.map_err(|error| call.failed_read(error.into()))?;
    }
    // These handlers would take what the agent does not hold for nonexistent. The others fail.
    let needs_all = matches!(call.route.class(), "session" | "operator")
        || matches!(call.route.endpoint, Endpoint::Txn | Endpoint::AgentMembers);
    if needs_all
        && let Placement::Holder(subject) = placement(&call)
        && call.frontend.forwarder.is_needed(&subject).await?
    {
        return Err(ConsulError::new(StatusCode::FORBIDDEN, NEEDS_TOKEN));
    }
    let cluster = &call.frontend.cluster;
    let ranges = key_ranges(&call).unwrap_or_default();
    let mut keys = cluster.watch(ranges.iter().map(|range| {
        let topic = if range.end.is_empty() { Topic::Key } else { Topic::Prefix };
        // The range of all keys begins at a zero byte instead of the empty prefix.
        topic(if range.key[..] == [0] && range.end[..] == [0] {
            Bytes::new()
        } else {
            range.key.clone()
        })
    }));
    let deadline = tokio::time::Instant::now() + limits::LEADER_TIMEOUT;
    let holds = || ranges.iter().try_for_each(|range| cluster.snapshot().holds_range(range));
    loop {
        while let Err(why) = holds() {
            if !matches!(why, NotHeld::Pending(_)) {
                return Err(ConsulError::new(StatusCode::FORBIDDEN, why.to_string()));
            }
            timeout_at(deadline, keys.changed()).await.map_err(|_| why)?;
        }
        match serve_locally(call.clone(), std::mem::take(&mut body)).await {
            // The keys were those of a request that had ended, and the edge has dropped them since. Only
            // reads have ranges, so no body is lost.
            Err(failure) if failure.not_held && holds().is_err() => {}
            Err(failure) if failure.not_held => {
                return Err(ConsulError::new(StatusCode::FORBIDDEN, failure.text));
            }
            result => return result,
        }
    }
}

/// Serves a request on an edge: locally, or by a server.
async fn serve_on_edge(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let subject = match placement(&call) {
        Placement::Local => return serve_locally(call, body).await,
        Placement::LocalFirst => None,
        Placement::Holder(subject) => Some(subject),
    };
    let is_needed = match &subject {
        Some(subject) => call.frontend.forwarder.is_needed(subject).await,
        None => Ok(false),
    };
    let is_needed = is_needed.map_err(|error| call.failed_read(error.into()))?;
    let mut request = ForwardedRequest::new(&call);
    if !is_needed {
        let result = serve_locally(call.clone(), body).await;
        // While a query waits, the policies may change, or the data may outgrow the memory.
        let is_dropped = call.method == Method::GET
            && subject.is_some_and(|subject| !subject.is_held(&call.frontend.cluster.snapshot()));
        // Requests that fail for that reason have no body.
        if is_dropped || result.as_ref().is_err_and(|failure| failure.not_held) {
            return forward(call, &request, Body::empty()).await;
        }
        return result;
    }
    if call.route.endpoint == Endpoint::Kv && kv::is_release(&call) {
        // A disconnect goes unnoticed while the body is unread.
        let body = request.read_body(body).await?;
        SentAt::stamp(&call.frontend.cluster, &mut request.headers).await?;
        return request.write(body).await.map_err(|failure| call.failed_read(failure.into()));
    }
    let accepts_stale = matches!(params::consistency(&call.params), Ok((Mode::Stale, _)));
    let Some(ranges) = key_ranges(&call).filter(|_| accepts_stale) else {
        return forward(call, &request, body).await;
    };
    let build = || request.build();
    match request.forwarder.read_stale(build, request.lifetime(), &ranges).await {
        Some(response) => Ok(request.finish(response)),
        None => serve_locally(call, body).await,
    }
}

async fn forward(call: ConsulRequest<'_>, request: &ForwardedRequest, body: Body) -> HttpResult {
    let is_consistent_read = call.method == Method::GET
        && matches!(params::consistency(&call.params), Ok((Mode::Consistent, _)));
    let result = tokio::select! {
        result = request.send(body) => result,
        () = blocking::until_cut_off(&call.frontend.cluster), if is_consistent_read => {
            Err(ForwardError::unreachable().into())
        }
    };
    result.map_err(|failure| call.failed_read(failure))
}

/// Authorizes a request and calls its handler. Each future has its own box, so that a waiting
/// request does not take the memory that another endpoint's future would need.
async fn serve_locally(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    // The handler still checks the caller against the state, in case that arrives meanwhile.
    let is_offline =
        call.route.endpoint.is_registration() && call.frontend.cluster.registers_offline();
    // This endpoint returns the caller's own token, or says that it is invalid.
    if !is_offline && call.route.endpoint != Endpoint::Acl(AclPath::TokenSelf) {
        let admitted = call.admit(call.route.permission(call.method)).await;
        admitted.map_err(|failure| call.failed_read(failure))?;
    }
    let _waiter = if call.params.has("index") || call.params.has("hash") {
        call.frontend.cluster.admit_waiter(&call.requester.caller, &Resource::ALL, 1)?
    } else {
        None
    };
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
        Endpoint::CatalogDump => catalog::dump::answer(&call).boxed().await,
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

type RouteMatch<'a> = (&'static Route, Cow<'a, [u8]>);

/// Returns the route of a path and what follows it, or the response if the path alone determines
/// it.
fn find_route<'a>(
    raw: &'a str,
    query: Option<&str>,
    method: &Method,
) -> Result<RouteMatch<'a>, Box<Response<Body>>> {
    let bad = || Box::new(plain(StatusCode::BAD_REQUEST, "400 Bad Request"));
    let decoded = url::decode(raw, false).map_err(|_| bad())?;
    // Keys are bytes, so their paths are neither cleaned nor rejected.
    if let Some(rest) = raw.strip_prefix(routes::KV)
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
        Found::Route(route, rest) => match decoded {
            Cow::Borrowed(path) => Ok((route, Cow::Borrowed(&path[route.path.len()..]))),
            Cow::Owned(_) => Ok((route, Cow::Owned(rest.to_vec()))),
        },
        Found::NeedsSlash => {
            Err(Box::new(moved(&[&decoded[..], &b"/"[..]].concat(), query, method)))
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
