//! `http.require_token`: rejects requests without a valid credential before they are routed.
//!
//! ACLs leave metrics, the leader's address and more open to anyone, as Consul does. The gate only
//! authenticates; each route still authorizes its caller.

use axum::extract::{Query, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::request::Parts;
use http::{StatusCode, Uri};

use remora_access::{ANONYMOUS, Caller, Denied, Level, Resource};
use remora_admin::TokenParam;
use remora_cluster::{Cluster, Consistency, Credential, ReadError};
use remora_etcd::Protocol;
use remora_http::{AuditEntry, FromCheck, Routes};

pub(super) async fn require_token(
    State((cluster, routes)): State<(Cluster, Routes)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    if !routes.is_public(head.uri.path())
        && let Some(rejection) = reject(&cluster, &mut head).await
    {
        return rejection;
    }
    next.run(Request::from_parts(head, body)).await
}

/// A client from the network can register a check, which then arrives over loopback. It must not get
/// the anonymous token's rights there, or those in a linked datacenter.
pub(super) async fn require_token_of_checks(
    State((cluster, routes)): State<(Cluster, Routes)>,
    request: Request,
    next: Next,
) -> Response {
    if request.extensions().get::<FromCheck>().is_some()
        && (names_datacenter(request.uri())
            || cluster.snapshot().has_any_right(&Caller::Nobody, &Resource::ALL, Level::Read))
    {
        return require_token(State((cluster, routes)), request, next).await;
    }
    next.run(request).await
}

fn names_datacenter(uri: &Uri) -> bool {
    let params = Query::<Vec<(String, String)>>::try_from_uri(uri).unwrap_or_default();
    params.iter().any(|(name, _)| name == "dc" || name == "datacenter")
}

async fn reject(cluster: &Cluster, request: &mut Parts) -> Option<Response> {
    let etcd = Protocol::of(request);
    let credential = match etcd {
        Some(protocol) => protocol.credential(request),
        None => Query::<TokenParam>::try_from_uri(&request.uri)
            .map_or(Credential::Nothing, |param| {
                param.credential(&request.headers, &request.extensions)
            }),
    };
    Some(match (authenticate(cluster, &credential).await.transpose()?, etcd) {
        (Ok(denied), Some(protocol)) => protocol.denied(denied),
        (Err(error), Some(protocol)) => protocol.unavailable(error),
        // Consul's API asks the other datacenter whether it knows the token.
        (Ok(Denied::Token), None)
            if request.uri.path().starts_with("/v1/") && names_datacenter(&request.uri) =>
        {
            request.extensions.insert(remora_consul::ForeignToken);
            return None;
        }
        (Ok(denied), None) => {
            AuditEntry::record(AuditEntry::deny);
            let text = match denied {
                Denied::Token => "ACL not found",
                _ if cluster.snapshot().requires_authentication() => {
                    "Permission denied: this listener requires a token"
                }
                _ => "http.require_token is set, but ACLs are disabled: enable them over loopback",
            };
            (StatusCode::FORBIDDEN, text).into_response()
        }
        (Err(error), None) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    })
}

/// Returns why the credential identifies nobody, if so.
async fn authenticate(
    cluster: &Cluster,
    credential: &Credential,
) -> Result<Option<Denied>, ReadError> {
    let caller = cluster.authenticate(credential).await?.caller;
    let state = cluster.read(Consistency::Local).await?;
    if caller == Caller::Nobody || !state.requires_authentication() {
        return Ok(Some(Denied::Nobody));
    }
    Ok(match state.authorizer(&caller) {
        // A client certificate counts as anonymous unless it names one of etcd's users.
        Ok(rights)
            if rights.uses_acl_rules() && rights.token().is_none_or(|id| id == ANONYMOUS) =>
        {
            Some(Denied::Nobody)
        }
        result => result.err(),
    })
}
