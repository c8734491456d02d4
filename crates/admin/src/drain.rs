//! `/admin/agent/drain`: takes this agent's instances out of service before their app stops.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use http::Response;

use remora_admin_api::DrainResponse;

use super::AdminParts;
use super::cluster::{ApiError, respond};

pub(super) async fn drain(State(parts): State<Arc<AdminParts>>) -> Response<Body> {
    let drained = parts.frontends.drain().await.map_err(ApiError::Failed);
    respond(&parts, drained.map(|confirmed| DrainResponse { confirmed }))
}
