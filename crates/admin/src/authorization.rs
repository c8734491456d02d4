//! Authorizes every request under `/admin/`. It goes by the path, so a route cannot opt out, and a
//! new one requires an operator.

use std::sync::Arc;

use axum::extract::{Query, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::header::CACHE_CONTROL;
use http::{HeaderValue, Method, StatusCode};

use remora_access::{ANONYMOUS, Caller, Denied, Level, RequiredPermission, Resource};
use remora_cluster::{AuthenticatedCaller, Consistency, Credential};
use remora_forward::{FromEdge, NOT_FORWARDED};
use remora_http::TrustedLocalClient;

use super::credentials::TokenParam;
use super::error::Result;
use super::parts::{AdminParts, AdminState};

/// Rejects a request that an edge has forwarded, because the route concerns this agent.
pub(super) async fn reject_forwarded(
    request: Request,
) -> Result<Request, (StatusCode, &'static str)> {
    match request.extensions().get::<FromEdge>() {
        Some(FromEdge(_)) => Err((StatusCode::FORBIDDEN, NOT_FORWARDED)),
        None => Ok(request),
    }
}

/// What a route requires. Among etcd's users, only the role root has any of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Right {
    /// A management token.
    Operator,
    /// A management token that is still valid at the leader. The command of such a request names no
    /// caller, and a server that lags may not know of a revocation yet.
    ChangeCluster,
    /// A management token, or `read` on a resource without names.
    List(Resource),
    /// A management token, or `backup = "read"`.
    Backup,
    /// `agent:write` on this agent.
    ControlAgent,
    /// `node:write` on this node, like node maintenance, which has the same effect.
    Drain,
}

impl Right {
    fn of(method: &Method, path: &str) -> Option<Right> {
        Some(match path.strip_prefix("/admin/")? {
            "agent/drain" => Right::Drain,
            "agent/eject" | "agent/readmit" | "agent/render" => Right::ControlAgent,
            "servers" if method == Method::GET => Right::List(Resource::Operator),
            "acl" | "exclusions" | "join-tokens" if method == Method::GET => {
                Right::List(Resource::Acl)
            }
            "snapshot" if method == Method::GET => Right::Backup,
            "snapshot/saved" => Right::Backup,
            // The commands of an upload name their caller, and are judged when they are applied.
            "snapshot" | "snapshot/keys" | "import/etcd" => Right::Operator,
            _ if method == Method::GET => Right::Operator,
            _ => Right::ChangeCluster,
        })
    }

    fn check(self, state: &remora_state::State, caller: &Caller, node: &str) -> Result<(), Denied> {
        let authorizer = state.authorizer_or_anonymous(caller)?;
        let write = |resource| RequiredPermission::Rule(resource, node, Level::Write);
        // etcd's authentication leaves the catalog open, so there `node:write` proves nothing
        // unless the caller has an ACL token. The anonymous token's secret is public.
        let has_token = authorizer.token().is_some_and(|token| token != ANONYMOUS);
        let has_node_rules =
            has_token || matches!(caller, Caller::Host(_)) || !state.accounts().enabled();
        authorizer.may(match self {
            Right::ControlAgent => write(Resource::Agent),
            Right::Drain if has_node_rules => write(Resource::Node),
            Right::List(resource) if authorizer.may(RequiredPermission::Root).is_err() => {
                RequiredPermission::Rule(resource, "", Level::Read)
            }
            Right::Backup => RequiredPermission::Backup,
            Right::Drain | Right::List(_) | Right::Operator | Right::ChangeCluster => {
                RequiredPermission::Root
            }
        })
    }
}

/// The layer around all routes. The handler finds the caller in the request's extensions.
pub(super) async fn authorize_request(parts: AdminState, request: Request, next: Next) -> Response {
    let Some(right) = Right::of(request.method(), request.uri().path()) else {
        return next.run(request).await;
    };
    let mut response = match admit(&parts, right, request).await {
        Ok(request) => next.run(request).await,
        Err(rejection) => *rejection,
    };
    // No cache may store a response.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn admit(
    parts: &AdminParts,
    right: Right,
    request: Request,
) -> Result<Request, Box<Response>> {
    let mut request = reject_forwarded(request).await.map_err(|why| why.into_response())?;
    // A sidecar registers its pod's services without a token, so its pod has none to send.
    if right == Right::Drain && request.extensions().get::<TrustedLocalClient>().is_some() {
        return Ok(request);
    }
    let Query(token_param) =
        Query::<TokenParam>::try_from_uri(request.uri()).map_err(|why| why.into_response())?;
    let credential = token_param.credential(request.headers(), request.extensions());
    let default_token = parts.forwarder.default_token(request.extensions());
    let requester = authorize(parts, right, credential, default_token).await;
    let requester = requester.map_err(|why| why.into_response())?;
    request.extensions_mut().insert(requester);
    Ok(request)
}

async fn authorize(
    parts: &AdminParts,
    right: Right,
    credential: Credential,
    default_token: Option<Arc<str>>,
) -> Result<AuthenticatedCaller> {
    let cluster = &parts.cluster;
    // Both fail until the state is synced: rules that have not arrived yet may forbid the request.
    // A hook does not retry, so a drain waits.
    let state = match right {
        Right::Drain => cluster.synced_own_node().await?,
        _ => cluster.read(Consistency::Local).await?,
    };
    let takes_default_token = right == Right::Drain && !state.accounts().enabled();
    let credential = match (credential, default_token) {
        (Credential::Nothing, Some(token)) if takes_default_token => Credential::Token(token),
        (credential, _) => credential,
    };
    let requester = cluster.authenticate(&credential).await?;
    // Authentication may have waited for a newer state, which has the token.
    right.check(&cluster.snapshot(), &requester.caller, cluster.name().as_str())?;
    if right == Right::ChangeCluster {
        right.check(
            &*cluster.read_for_change().await?,
            &requester.caller,
            cluster.name().as_str(),
        )?;
    }
    Ok(requester)
}
