//! The error of a handler, and its response.

use axum::response::{IntoResponse, Response};
use http::StatusCode;

use remora_access::Denied;
use remora_cluster::{AdminError, ProposeError, ReadError};
use remora_http::NoMemory;

use super::response::{TEXT, build_response};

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
