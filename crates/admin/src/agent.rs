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
use futures::future::BoxFuture;
use http::Request;
use serde::Deserialize;
use serde_json::Value;

use remora_access::{Caller, Level, RequiredPermission, Resource, Visibility};
use remora_admin_api::{
    DrainResponse, EjectRequest, FileProgress, InstanceName, UpstreamCalls, UpstreamInstance,
    UpstreamTotal,
};
use remora_dns::QueryTotals;
use remora_model::{KeyRange, Position, limits};
use remora_proxy::Traffic;

use super::cluster::{ApiError, Json, Result, parse};
use super::credentials::Reader;
use super::key_access::may_read_all;
use super::request_body::RequestBody;
use super::{AdminParts, AdminState, json, traffic};

/// Default duration of an ejection.
const DEFAULT_EJECTION: Duration = Duration::from_secs(600);
const MIN_EJECTION: Duration = Duration::from_secs(1);
/// Maximum duration of an ejection, in case the operator forgets it. Maintenance mode is for longer
/// periods.
const MAX_EJECTION: Duration = Duration::from_secs(24 * 3600);

/// The interface to this agent's other frontends. Some lists are JSON, because a frontend defines
/// their rows.
pub trait Frontends: Send + Sync {
    /// Returns the balancer's status of each instance.
    fn upstreams(&self) -> Vec<UpstreamInstance>;
    /// Returns the balancer's totals of each upstream.
    fn upstream_totals(&self) -> Vec<UpstreamTotal>;
    /// Returns the service, the listener and the traffic of each upstream since the previous call.
    fn take_upstream_traffic(&self) -> Vec<(String, String, Traffic)>;
    /// Returns the calls of each upstream, with the instances of the services that `has_details`
    /// accepts.
    fn calls(&self, has_details: &dyn Fn(&str) -> bool) -> Vec<UpstreamCalls>;
    /// Returns the DNS queries since the agent's start.
    fn dns_totals(&self) -> QueryTotals;
    /// Takes an instance out of the upstreams of this agent.
    fn eject(&self, instance: &InstanceName, period: Duration) -> Result<(), String>;
    /// Ends the ejection of an instance.
    fn readmit(&self, instance: &InstanceName) -> Result<(), String>;
    /// Returns the dependencies of each written file, as far as `is_visible` accepts their names,
    /// and `may_read` the keys whose values the file has read.
    fn files(
        &self,
        is_visible: &dyn Fn(Resource, &str) -> bool,
        may_read: &dyn Fn(&[KeyRange]) -> bool,
    ) -> Value;
    /// Returns how far each file has followed the writes, of which the agent has those up to `now`.
    fn file_progress(&self, now: Position, with_reads: bool) -> Vec<FileProgress>;
    /// Returns whether a file is yet to be rendered, or its reload is yet to finish.
    fn has_pending_files(&self) -> bool;
    /// Renders a file now. Returns false if this agent does not write it.
    fn render(&self, file: &str) -> bool;
    /// Returns the times of the last and the next run of this agent's checks with a visible id.
    fn checks(&self, is_visible: &dyn Fn(&str) -> bool) -> Value;
    /// Returns the state with the latest results of this agent's checks.
    fn with_latest(&self, state: Arc<remora_state::State>) -> Arc<remora_state::State>;
    /// Returns whether this or an earlier call has found a healthy instance of this agent, or none at all.
    fn has_been_healthy(&self) -> bool;
    /// Returns the SRV records with which DNS answers for a service, as far as `reader` sees them.
    fn dns(&self, service: &str, reader: Visibility) -> Vec<String>;
    /// Takes this agent's instances out of service until it stops.
    fn drain(&self) -> BoxFuture<'_, Result<DrainReach, String>>;
}

/// How far a drain has spread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainReach {
    /// Only this agent has it.
    Pending,
    /// The cluster has it, but has not sent it to every connected agent in time.
    Committed,
    /// It was sent to all connected agents.
    Confirmed,
}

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
        let parsed = humantime::parse_duration(&text).ok();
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
