//! `/admin/`: the JSON API for operators. Answered by servers only.

#[cfg(test)]
mod access_matrix;
pub(super) mod acl;
mod agent_ca;
mod join_tokens;
mod referral;
mod servers;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, post, put};
use http::{Request, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use remora_access::Denied;
use remora_cluster::{AdminError, ProposeError, ReadError};
use remora_http::NoMemory;
use remora_model::check_json_size;

use super::request_body::RequestBody;
use super::{AdminParts, AdminState, JSON, TEXT, build_response, import, snapshot};

pub(super) fn routes(parts: &Arc<AdminParts>) -> Router<Arc<AdminParts>> {
    let add = |router: Router<Arc<AdminParts>>, (path, handler)| router.route(path, handler);
    let router = endpoints().into_iter().fold(Router::new(), add);
    router.route_layer(from_fn_with_state(parts.clone(), refer_to_server))
}

fn endpoints() -> [(&'static str, MethodRouter<Arc<AdminParts>>); 19] {
    let limiter = snapshot::limiter();
    let snapshot = get(snapshot::save).put(snapshot::restore).layer(limiter.clone());
    [
        ("/admin/snapshot", snapshot),
        ("/admin/snapshot/saved", post(snapshot::confirm)),
        ("/admin/snapshot/preview", put(snapshot::preview::show).layer(limiter.clone())),
        ("/admin/snapshot/keys", put(snapshot::keys::restore).layer(limiter.clone())),
        ("/admin/import/etcd", put(import::etcd).layer(limiter)),
        ("/admin/join-token", post(join_tokens::create)),
        ("/admin/join-tokens", get(join_tokens::list)),
        ("/admin/join-tokens/{id}", delete(join_tokens::retire)),
        ("/admin/servers", get(servers::list)),
        ("/admin/servers/transfer-leader", post(servers::transfer_leader)),
        ("/admin/servers/set", post(servers::set)),
        ("/admin/servers/{id}", delete(servers::remove)),
        ("/admin/revoke/{node}", post(servers::revoke).delete(servers::undo_revoke)),
        ("/admin/exclusions", get(servers::list_exclusions)),
        ("/admin/acl", get(acl::show).post(acl::switch)),
        ("/admin/acl/last-import", post(acl::begin_import)),
        ("/admin/agent-ca", get(agent_ca::show)),
        ("/admin/agent-ca/rotate", post(agent_ca::rotate)),
        ("/admin/agent-ca/finish", post(agent_ca::finish)),
    ]
}

/// Adds a live server to the response of an agent that is none.
pub(super) async fn refer_to_server(
    parts: AdminState,
    request: Request<Body>,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    if response.status() == StatusCode::MISDIRECTED_REQUEST {
        referral::add(&parts.cluster, &mut response).await;
    }
    response
}

/// Why an operator's request is rejected. The response is one line of text.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error(transparent)]
    Operator(#[from] AdminError),
    #[error("{}", denied(.0))]
    Access(#[from] Denied),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{0}")]
    Request(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Failed(String),
    #[error("too many snapshots are in progress on this agent")]
    TooManySnapshots,
    #[error("{1}")]
    Other(StatusCode, String),
}

pub(super) type Result<T, E = ApiError> = std::result::Result<T, E>;

impl From<NoMemory> for ApiError {
    fn from(why: NoMemory) -> Self {
        let status = match why {
            NoMemory::Busy => StatusCode::TOO_MANY_REQUESTS,
            NoMemory::TooLarge { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::Other(status, why.to_string())
    }
}

impl ApiError {
    fn status(&self) -> StatusCode {
        match self {
            ApiError::Operator(AdminError::NotServer(_)) => StatusCode::MISDIRECTED_REQUEST,
            ApiError::Operator(AdminError::NoAgent(_)) | ApiError::NotFound(_) => {
                StatusCode::NOT_FOUND
            }
            ApiError::Operator(AdminError::Refused(_)) | ApiError::Conflict(_) => {
                StatusCode::CONFLICT
            }
            ApiError::Operator(AdminError::Propose(
                ProposeError::NoLeader | ProposeError::NotSynced | ProposeError::Busy(_),
            )) => StatusCode::SERVICE_UNAVAILABLE,
            ApiError::TooManySnapshots => StatusCode::TOO_MANY_REQUESTS,
            ApiError::Other(status, _) => *status,
            ApiError::Access(_) => StatusCode::FORBIDDEN,
            ApiError::Read(_) => StatusCode::SERVICE_UNAVAILABLE,
            ApiError::Request(_) => StatusCode::BAD_REQUEST,
            ApiError::Operator(_) | ApiError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// Returns Consul's texts, which its clients know.
fn denied(denied: &Denied) -> String {
    match denied {
        Denied::Nobody | Denied::Permission => "Permission denied".to_owned(),
        Denied::Token => "ACL not found".to_owned(),
        Denied::MissingPermission(lack) => format!("Permission denied: {lack}"),
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        build_response(self.status(), TEXT, format!("{self}\n"))
    }
}

/// A JSON response. Unlike axum's, it is counted in the request metrics.
pub(super) struct Json<T>(pub(super) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.0).map_err(|error| ApiError::Failed(error.to_string()));
        body.map(|body| build_response(StatusCode::OK, JSON, body)).into_response()
    }
}

/// Parses a JSON body. An empty body is an empty object.
pub(super) fn parse<T: DeserializeOwned>(body: &RequestBody) -> Result<T> {
    let body = if body.0.is_empty() { &b"{}"[..] } else { &body.0[..] };
    check_json_size(body).map_err(|error| ApiError::Request(error.to_string()))?;
    serde_json::from_slice(body).map_err(|error| ApiError::Request(format!("the body: {error}")))
}
