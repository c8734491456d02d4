//! Endpoints through which operators inspect and control this agent's other frontends:
//! `/status/files`, `/status/checks`, `/status/traffic`, `/status/dns/` and `/admin/agent/`.

#[cfg(test)]
pub(super) mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Path;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::Request;
use serde::Deserialize;
use serde_json::Value;

use remora_access::{Caller, Level, RequiredPermission, Resource};
use remora_admin_api::{DrainResponse, EjectRequest, InstanceName};
use remora_model::{KeyRange, limits};
use remora_text::units::parse_duration;

use super::credentials::Reader;
use super::error::{ApiError, Result};
use super::frontends::DrainReach;
use super::json::{Json, json, parse};
use super::key_access::may_read_all;
use super::parts::{AdminParts, AdminState};
use super::request_body::RequestBody;
use super::traffic;

/// Default duration of an ejection.
const DEFAULT_EJECTION: Duration = Duration::from_secs(600);
const MIN_EJECTION: Duration = Duration::from_secs(1);
/// Maximum duration of an ejection, in case the operator forgets it. Maintenance mode is for longer
/// periods.
const MAX_EJECTION: Duration = Duration::from_secs(24 * 3600);

/// Returns the routes. `/status/dns/` filters its own response.
pub(super) fn routes(parts: &Arc<AdminParts>) -> Router<Arc<AdminParts>> {
    Router::new()
        .route("/status/files", get(files))
        .route("/status/checks", get(checks))
        .route("/status/traffic", traffic::route(parts))
        .route_layer(from_fn_with_state(parts.clone(), authorize_read))
        .route("/admin/agent/eject", post(eject))
        .route("/admin/agent/readmit", post(readmit))
        .route("/admin/agent/render", post(render))
        .route("/admin/agent/drain", post(drain))
        .route("/status/dns/{service}", get(dns))
}

/// Requires `agent:read` on this agent. The handler finds the caller in the request's extensions.
async fn authorize_read(
    parts: AdminState,
    reader: Reader,
    mut request: Request<Body>,
    next: Next,
) -> Result<Response> {
    let caller = parts.caller(&reader.credential).await?;
    request.extensions_mut().insert(caller.clone());
    let need =
        RequiredPermission::Rule(Resource::Agent, parts.cluster.name().as_str(), Level::Read);
    parts.cluster.snapshot().authorize(&caller, need)?;
    Ok(next.run(request).await)
}

async fn files(parts: AdminState, caller: Extension<Caller>) -> Result<Json<Value>> {
    let state = parts.cluster.snapshot();
    let rights = state.authorizer_or_anonymous(&caller.0)?;
    let may_read = |keys: &[KeyRange]| may_read_all(&rights, keys);
    Ok(Json(parts.frontends.files(&|kind, name| rights.sees(kind, name), &may_read)))
}

async fn checks(parts: AdminState, caller: Extension<Caller>) -> Response {
    let state = parts.cluster.snapshot();
    let rights = state.authorizer_or_anonymous(&caller.0).ok();
    let rows = parts.frontends.checks(&|id| {
        let row = state.check(&parts.cluster.name().folded(), id);
        rights.as_ref().zip(row).is_some_and(|(it, row)| state.is_own_check_visible(it, row))
    });
    json(&rows)
}

/// Responds with the SRV records of the service's instances that the caller may see.
async fn dns(parts: AdminState, Path(service): Path<String>, reader: Reader) -> Result<Response> {
    let visibility = reader.visibility(&parts).await?;
    Ok(json(&parts.frontends.dns(&service, visibility)))
}

async fn eject(parts: AdminState, body: RequestBody) -> Result<Json<()>> {
    let EjectRequest { service, id, node, period } = parse(&body)?;
    let instance = InstanceName { service, id, node };
    let period = period.map_or(Ok(DEFAULT_EJECTION), |text| {
        let parsed = parse_duration(&text).ok();
        let allowed = parsed.filter(|period| (MIN_EJECTION..=MAX_EJECTION).contains(period));
        allowed.ok_or_else(|| {
            ApiError::Request(format!(
                "for: {text:?} is not a duration from 1s to 24h, such as 10m"
            ))
        })
    })?;
    parts.frontends.eject(&instance, period).map(Json).map_err(ApiError::Conflict)
}

async fn readmit(parts: AdminState, body: RequestBody) -> Result<Json<()>> {
    parts.frontends.readmit(&parse(&body)?).map(Json).map_err(ApiError::Conflict)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RenderRequest {
    file: String,
}

async fn render(parts: AdminState, body: RequestBody) -> Result<Json<()>> {
    let RenderRequest { file } = parse(&body)?;
    if !parts.frontends.render(&file) {
        return Err(ApiError::NotFound(format!("this agent does not write {file:?}")));
    }
    Ok(Json(()))
}

/// Takes this agent's instances out of service before their app stops.
async fn drain(parts: AdminState, reader: Reader) -> Result<Json<DrainResponse>> {
    let reach = parts.frontends.drain().await.map_err(ApiError::Failed)?;
    if reach == DrainReach::Pending {
        return Ok(Json(DrainResponse { pending: true, ..DrainResponse::default() }));
    }
    let (mut silent, caller) =
        tokio::join!(parts.cluster.silent(), parts.caller(&reader.credential));
    let state = parts.cluster.snapshot();
    silent.retain(|id| state.member(*id).is_none_or(|member| !state.has_left(member)));
    let rights = caller.as_ref().ok().and_then(|caller| state.authorizer_or_anonymous(caller).ok());
    let names =
        silent.iter().filter_map(|id| state.member(*id)).map(|member| member.name.to_string());
    let visible =
        names.filter(|name| rights.as_ref().is_some_and(|it| it.sees(Resource::Node, name)));
    Ok(Json(DrainResponse {
        confirmed: reach == DrainReach::Confirmed && silent.is_empty(),
        pending: false,
        unreachable: silent.len(),
        unreachable_nodes: visible.take(limits::SURVEY_NAMES).collect(),
    }))
}
