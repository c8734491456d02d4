//! `/admin/snapshot`: downloads and restores backups.

mod affected;
mod credentials;
mod differences;
pub(super) mod keys;
pub(super) mod preview;
#[cfg(test)]
mod tests;
mod upload;

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::response::Response;
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Request, StatusCode, Uri};
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use remora_admin_api::RestoreResponse;
use remora_cluster::{
    AuthenticatedCaller, Backup, RestoreError, RestoreOptions, Restored, STOPPED_APPLYING,
    UploadError, unpack_upload,
};
use remora_http::{BodyError, pieces};
use remora_model::limits;
use remora_state::BackupError;

use super::error::{ApiError, Result};
use super::json::json;
use super::parts::{AdminParts, AdminState};
use super::response::build_response;

/// Limit of snapshots that one agent receives at the same time.
const MAX_CONCURRENT: usize = 2;

/// Returns the semaphore that limits the restores in flight.
pub fn limiter() -> Extension<Arc<Semaphore>> {
    Extension(Arc::new(Semaphore::new(MAX_CONCURRENT)))
}

pub(super) type Limiter = Extension<Arc<Semaphore>>;

#[derive(Deserialize)]
pub struct SaveParams {
    /// The download does not count as a saved backup. Its client confirms it, or only reads it.
    unconfirmed: Option<String>,
}

/// Streams a backup with everything that was acknowledged before the request.
pub async fn save(
    parts: AdminState,
    Extension(requester): Extension<AuthenticatedCaller>,
    Query(params): Query<SaveParams>,
) -> Result<Response> {
    require_current_state(&parts)?;
    let backup = parts.cluster.back_up(&requester).await;
    let backup = backup
        .map_err(|error| ApiError::Other(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    let Backup { len, pieces } = match params.unconfirmed {
        Some(_) => backup,
        None => parts.cluster.record_once_sent(backup, &requester),
    };
    let kind = HeaderValue::from_static("application/octet-stream");
    let mut response = build_response(StatusCode::OK, kind, Body::from_stream(pieces));
    // With the length, a client detects an incomplete download.
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(len));
    Ok(response)
}

/// Records that a client has stored a backup. A download alone may have ended on a full disk.
pub async fn confirm(
    parts: AdminState,
    Extension(requester): Extension<AuthenticatedCaller>,
) -> Result<Response> {
    parts.cluster.require_server()?;
    parts.cluster.record_backup(&requester).await?;
    Ok(json(&serde_json::json!({})))
}

/// Restores the backup in the body, either completely or not at all.
pub async fn restore(
    parts: AdminState,
    Extension(limiter): Limiter,
    Extension(requester): Extension<AuthenticatedCaller>,
    request: Request<Body>,
) -> Result<Response> {
    let _permit = admit(&parts, limiter)?;
    let options = restore_options(request.uri());
    let pieces = unpack_upload(pieces(request.into_body(), limits::HTTP_BODY_TIMEOUT));
    match parts.cluster.restore(&requester, options, pieces).await.map_err(upload_failure)? {
        Ok(Restored { revision, keys }) => Ok(json(&RestoreResponse { revision, keys })),
        Err(error) => Err(ApiError::Other(status_of(&error), error.to_string())),
    }
}

pub(super) fn upload_failure(error: impl Into<UploadError>) -> ApiError {
    match error.into() {
        error @ UploadError::Body(BodyError::Slow(_)) => {
            ApiError::Other(StatusCode::REQUEST_TIMEOUT, error.to_string())
        }
        error => ApiError::Request(error.to_string()),
    }
}

fn restore_options(uri: &Uri) -> RestoreOptions {
    let is_set = |name: &str| {
        let mut pairs = uri.query().unwrap_or_default().split('&');
        pairs.any(|pair| matches!(pair.strip_prefix(name), Some("" | "=" | "=true")))
    };
    RestoreOptions { with_access: is_set("with_access"), allow_open: is_set("allow_open") }
}

fn status_of(error: &RestoreError) -> StatusCode {
    match error {
        RestoreError::Backup(BackupError::NoRoomToRead) => StatusCode::INSUFFICIENT_STORAGE,
        RestoreError::Backup(BackupError::Unanswered(_)) => StatusCode::SERVICE_UNAVAILABLE,
        RestoreError::Backup(_) | RestoreError::Refused(_) => StatusCode::BAD_REQUEST,
        RestoreError::Staging(_) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Fails unless this agent has the whole state. A server that has stopped applying would wait for it in
/// vain, and then blame the leader.
fn require_current_state(parts: &AdminParts) -> Result<()> {
    parts.cluster.require_server()?;
    if parts.cluster.has_deputy() {
        return Err(ApiError::Other(StatusCode::SERVICE_UNAVAILABLE, STOPPED_APPLYING.to_owned()));
    }
    Ok(())
}

/// Acquires a permit for a restore. Fails if too many are in flight.
pub(super) fn admit(parts: &AdminParts, limiter: Arc<Semaphore>) -> Result<OwnedSemaphorePermit> {
    require_current_state(parts)?;
    limiter.try_acquire_owned().map_err(|_| ApiError::TooManySnapshots)
}
