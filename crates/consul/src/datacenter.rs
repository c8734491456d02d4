//! Requests for another datacenter: answered from its replicated catalog, or forwarded to it.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, Uri};
use tokio::time::{sleep, timeout};

use remora_access::{ANONYMOUS_SECRET, Acl, AclToken, Caller, Denied};
use remora_cluster::Credential;
use remora_forward::{REPEAT_PAUSE, ServerStopping};
use remora_link::{ForwardError, Forwarded, VIA_LINK};
use remora_model::{CallError, Role};

use crate::context::ConsulContext;
use crate::http::decode;
use crate::http::error::ConsulError;
use crate::http::params::{self, Options, Params};
use crate::request::auth::request_token;
use crate::request::forward::{ForwardedRequest, with_first_params};
use crate::request::{ConsulRequest, Destination, HttpResult, whole};
use crate::routes::handling::Datacenter;
use crate::routes::{Endpoint as E, Route};

/// The time in which a stopping server ends a forwarded blocking query with the current result.
const LAST_READ_TIMEOUT: Duration = Duration::from_millis(800);

const LOCAL_TOKEN: &str = "Permission denied: a token of this datacenter is sent to another \
                           only if one of its policies lists that in `Datacenters`";

const NO_NODE: &str =
    "Missing node registration: a session in another datacenter needs a `Node` of that datacenter";

/// Marks a request whose token is unknown here, at a listener that requires one.
#[derive(Debug, Clone, Copy)]
pub struct ForeignToken;

pub async fn destination(
    frontend: &ConsulContext,
    route: &Route,
    params: &Params<'_>,
    headers: &HeaderMap,
) -> Result<Destination, ConsulError> {
    let Some(name) = params::datacenter(params) else { return Ok(Destination::Local) };
    let destination = match route.handling.datacenter {
        Datacenter::Own => return Ok(Destination::Local),
        Datacenter::Forward => Destination::Remote,
        Datacenter::Replica | Datacenter::Lookup if params.has("consistent") => Destination::Remote,
        Datacenter::Replica | Datacenter::Lookup | Datacenter::ReplicaOnly => Destination::Replica,
    };
    // The agent may inherit its name, but its status must not wait for a leader.
    if route.class() == "status" && name == frontend.cluster.datacenter() {
        return Ok(Destination::Local);
    }
    let state = frontend.cluster.synced().await?;
    let own = frontend.cluster.datacenter();
    if name == own {
        return Ok(Destination::Local);
    }
    if headers.contains_key(VIA_LINK) {
        return Err(ConsulError::internal(format!(
            "No path to datacenter: this agent is in {own}"
        )));
    }
    match state.link(name) {
        Some(_) => Ok(destination(name.to_owned())),
        // As in Consul, a registration ignores the parameter. With links, a typo must not write here.
        None if state.links().is_empty() && frontend.links.is_empty() => Ok(Destination::Local),
        None => Err(params::no_path()),
    }
}

/// Admits a [`ForeignToken`] only if the request is forwarded, and its datacenter knows the token.
pub async fn admit_foreign(
    frontend: &ConsulContext,
    destination: Option<&Destination>,
    params: &Params<'_>,
    headers: &HeaderMap,
) -> Result<(), ConsulError> {
    let Some(Destination::Remote(name)) = destination else { return Err(Denied::Token.into()) };
    let token =
        own_token(params, headers).and_then(|token| token.parse().ok()).ok_or(Denied::Token)?;
    let question = Forwarded {
        method: &Method::GET,
        uri: Uri::from_static("/v1/acl/token/self"),
        headers: &HeaderMap::from_iter([(remora_link::TOKEN, token)]),
        body: Bytes::new(),
        wait: None,
        has_addresses: false,
        is_anonymous: true,
        is_secured: is_secured(frontend),
    };
    match frontend.links.forward(name, &question).await {
        Ok(response) if response.status() == StatusCode::OK => Ok(()),
        Ok(_) | Err(ForwardError::Unconfigured) => Err(Denied::Token.into()),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the cluster has ACLs or etcd's users.
fn is_secured(frontend: &ConsulContext) -> bool {
    frontend.cluster.snapshot().requires_authentication()
}

/// Returns the request's token, unless that is the anonymous one.
fn own_token<'a>(params: &'a Params<'_>, headers: &'a HeaderMap) -> Option<&'a str> {
    request_token(params, headers).filter(|token| *token != ANONYMOUS_SECRET)
}

/// Forwards a request, through a server if this agent is none. Only the other datacenter knows the
/// caller's token, so the request is neither authorized here, nor given a default token.
pub async fn forward(call: &ConsulRequest<'_>, datacenter: &str, body: Body) -> HttpResult {
    let frontend = call.frontend;
    if frontend.cluster.cluster_status().role != Role::Server {
        return forward_through_server(call, body).await;
    }
    // This comes first, because no other token would help.
    frontend.links.check_forwarding(datacenter, is_secured(frontend))?;
    keep_local_tokens(call, datacenter).await?;
    let is_read = call.method == Method::GET;
    let body = if is_read { Bytes::new() } else { whole(body, frontend.config.max_body()).await? };
    let blocking = Options::of_agent(&call.params).ok().filter(|it| is_read && it.index > 0);
    let wait = blocking.map(|options| options.wait);
    let endpoint = call.route.endpoint;
    // The other server would take its own node, so the session would outlive the caller's host.
    if endpoint == E::SessionCreate
        && (body.is_empty() || decode::object(&body, "")?.string(&["Node"])?.is_empty())
    {
        return Err(ConsulError::internal(NO_NODE));
    }
    let is_lookup = call.route.handling.datacenter == Datacenter::Lookup;
    let has_addresses = is_read && (is_lookup || endpoint == E::Query);
    let (method, uri, headers) = (call.method, call.uri.clone(), call.headers);
    let token = own_token(&call.params, headers);
    let is_anonymous = token.is_none() && frontend.cluster.snapshot().acl().enabled();
    // ACLs may have been enabled while the body arrived.
    let is_secured = is_secured(frontend);
    let mut request =
        Forwarded { method, uri, headers, body, wait, has_addresses, is_anonymous, is_secured };
    tokio::select! {
        response = frontend.links.forward(datacenter, &request) => return Ok(response?),
        () = frontend.shutdown.begun(), if wait.is_some() => {}
    }
    let stopping = || ConsulError::internal("rpc error making call: the server is stopping");
    if call.from_edge.is_some() {
        return Err(stopping());
    }
    request.uri = with_first_params(call.uri, "index=0&");
    let last = timeout(LAST_READ_TIMEOUT, frontend.links.forward(datacenter, &request)).await;
    Ok(last.map_err(|_| stopping())??)
}

/// Refuses a request with a token that the other datacenter could use here. Without its token, the
/// request would succeed with the filtered results of an anonymous caller.
async fn keep_local_tokens(call: &ConsulRequest<'_>, datacenter: &str) -> Result<(), ConsulError> {
    let cluster = &call.frontend.cluster;
    // Each unknown token costs a round trip to the leader.
    if call.params.all("token").count() > 1 {
        return Err(ConsulError::bad("a request for another datacenter may have only one ?token"));
    }
    // The link passes on both the query and the header, whichever takes precedence.
    for token in call.params.get("token").into_iter().chain(remora_http::token(call.headers)) {
        let caller = cluster.authenticate(&Credential::Token(token.into())).await?.caller;
        let state = cluster.snapshot();
        let is_local = match caller {
            Caller::TokenHash(digest) => {
                let held = state.acl().held(&digest, state.stamp());
                held.is_some_and(|token| !is_shared(state.acl(), token, datacenter))
            }
            other => matches!(other, Caller::User { .. }),
        };
        if is_local {
            remora_http::AuditEntry::record(remora_http::AuditEntry::deny);
            return Err(ConsulError::new(StatusCode::FORBIDDEN, LOCAL_TOKEN));
        }
    }
    Ok(())
}

/// Returns whether an operator has stated that the datacenter has the token too, as after an import.
fn is_shared(acl: &Acl, token: &AclToken, datacenter: &str) -> bool {
    let roles = token.roles.iter().filter_map(|id| acl.role(*id));
    let ids = roles.flat_map(|role| &role.links.policies).chain(&token.links.policies);
    ids.filter_map(|id| acl.policy(*id)).flat_map(|it| &it.datacenters).any(|it| it == datacenter)
}

/// A read that a stopping server has ended continues at another one.
async fn forward_through_server(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let request = ForwardedRequest::new(call);
    if call.method != Method::GET {
        let body = request.read_body(body).await?;
        return request.write(body).await.map_err(|error| match error {
            remora_forward::ForwardError::Call(CallError::Lost(_)) => {
                ForwardError::Call(CallError::Lost(ConsulError::from(error).text.into())).into()
            }
            _ => ConsulError::from(error),
        });
    }
    loop {
        let response = request.send(Body::empty()).await?;
        let is_stopping = response.extensions().get::<ServerStopping>().is_some();
        if !is_stopping || !response.status().is_server_error() {
            return Ok(response);
        }
        sleep(REPEAT_PAUSE).await;
    }
}

impl From<ForwardError> for ConsulError {
    fn from(error: ForwardError) -> ConsulError {
        let status = match error {
            ForwardError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
            ForwardError::Disabled | ForwardError::Secured => StatusCode::FORBIDDEN,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ConsulError::new(status, error.to_string())
    }
}
