//! `/status/cluster/`: the traffic and the files of all agents, which a server collects on demand.
//!
//! Agents send nothing until a request makes a server survey them. The server keeps the encoded
//! answers for a moment, so that several open pages share one survey, and decodes them for each
//! request with its caller's rights.

mod audience;
mod files;
mod scheduler;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Query;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use serde::{Deserialize, Serialize};

use remora_access::{Caller, Denied, Level, RequiredPermission, Resource};
use remora_admin_api::{FileProgress, KeyRead};
use remora_cluster::Consistency;
use remora_identity::digest_of;
use remora_model::{Index, KeyRange, NodeId, Position, Revision};

use super::credentials::Reader;
use super::error::{ApiError, Result};
use super::json::json;
use super::parts::{AdminParts, AdminState};
use super::referral::refer_to_server;
use audience::Audience;
pub(super) use scheduler::Scheduler;

/// What a server asks. It travels as JSON, and an agent ignores a question that it does not know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Question {
    Traffic,
    /// The upstreams of one service, with their instances. It has a digest in place of the name,
    /// because agents whose policies hide the service get the question too.
    Instances(String),
    Files,
    FilesWithKeys,
}

fn digest_of_service(name: &str) -> String {
    format!("{:.16}", digest_of(name.as_bytes()).to_string())
}

/// Returns the routes, and starts to answer the surveys of all servers.
pub(super) fn routes(parts: &Arc<AdminParts>) -> Router<Arc<AdminParts>> {
    let own = parts.clone();
    parts.context.spawn_until_shutdown("surveys", async move {
        own.cluster.answer_surveys(&|question| answer(&own, question)).await;
    });
    Router::new()
        .route("/status/cluster/traffic", get(show_traffic))
        .route("/status/cluster/calls", get(show_calls))
        .route("/status/cluster/files", get(show_files))
        .route_layer(from_fn_with_state(parts.clone(), refer_to_server))
}

fn answer(parts: &AdminParts, question: &[u8]) -> Option<Vec<u8>> {
    let frontends = &parts.frontends;
    let files = |with_reads| frontends.file_progress(parts.cluster.template_position(), with_reads);
    let answer = match serde_json::from_slice(question).ok()? {
        Question::Traffic => serde_json::to_vec(&frontends.calls(&|_| false)),
        Question::Instances(digest) => {
            let is_asked = |service: &str| digest_of_service(service) == digest;
            let mut calls = frontends.calls(&is_asked);
            calls.retain(|upstream| is_asked(&upstream.service));
            serde_json::to_vec(&calls)
        }
        Question::Files => serde_json::to_vec(&files(false)),
        Question::FilesWithKeys => serde_json::to_vec(&files(true)),
    };
    answer.ok()
}

/// Returns the keys that the files of each agent read, for the agents that answer.
pub(super) async fn key_reads(
    parts: &AdminParts,
    scheduler: &Scheduler,
) -> Result<BTreeMap<NodeId, Vec<KeyRead>>> {
    let results = scheduler.ask(parts, Question::FilesWithKeys, false).await?;
    let reads = results.answers.iter().filter_map(|(agent, answer)| {
        let files: Vec<FileProgress> = serde_json::from_slice(answer).ok()?;
        Some((*agent, files.into_iter().flat_map(|file| file.reads).collect()))
    });
    Ok(reads.collect())
}

/// Returns the caller, unless it may read no agent at all: a survey makes every agent work.
async fn admit(parts: &AdminParts, reader: &Reader) -> Result<Caller> {
    // Fails until the state is synced, because it may lack the rules that forbid the request.
    let state = parts.cluster.read(Consistency::Local).await?;
    let caller = parts.caller(&reader.credential).await?;
    if !state.has_any_right(&caller, &[Resource::Agent], Level::Read) {
        state.authorize(&caller, RequiredPermission::Rule(Resource::Agent, "", Level::Read))?;
        return Err(Denied::Permission.into());
    }
    parts.cluster.require_server()?;
    Ok(caller)
}

/// Builds a response with the rights that the caller has after the survey.
async fn respond<T: Serialize>(
    parts: &AdminParts,
    caller: &Caller,
    build: impl FnOnce(&Audience<'_>) -> T,
) -> Result<Response> {
    let unreachable = parts.cluster.silent().await;
    let state = parts.cluster.snapshot();
    Ok(json(&build(&Audience::new(&state, caller, &unreachable)?)))
}

#[derive(Deserialize)]
struct TrafficParams {
    service: Option<String>,
    stale: Option<String>,
}

async fn show_traffic(
    parts: AdminState,
    Extension(scheduler): Extension<Scheduler>,
    Query(params): Query<TrafficParams>,
    reader: Reader,
) -> Result<Response> {
    let caller = admit(&parts, &reader).await?;
    let results = scheduler.ask(&parts, Question::Traffic, params.stale.is_some()).await?;
    let service = params.service.map(|name| name.to_lowercase());
    respond(&parts, &caller, |audience| traffic::summarize(audience, &results, service.as_deref()))
        .await
}

#[derive(Deserialize)]
struct CallParams {
    caller: String,
    callee: String,
    stale: Option<String>,
}

async fn show_calls(
    parts: AdminState,
    Extension(scheduler): Extension<Scheduler>,
    Query(params): Query<CallParams>,
    reader: Reader,
) -> Result<Response> {
    let caller = admit(&parts, &reader).await?;
    let question = Question::Instances(digest_of_service(traffic::service_of(&params.callee)));
    let results = scheduler.ask(&parts, question, params.stale.is_some()).await?;
    respond(&parts, &caller, |audience| {
        traffic::itemize(audience, &results, &params.caller, &params.callee)
    })
    .await
}

#[derive(Deserialize)]
struct FileParams {
    file: Option<String>,
    key: Option<String>,
    index: Option<Index>,
    revision: Option<Revision>,
    stale: Option<String>,
}

async fn show_files(
    parts: AdminState,
    Extension(scheduler): Extension<Scheduler>,
    Query(params): Query<FileParams>,
    reader: Reader,
) -> Result<Response> {
    let caller = admit(&parts, &reader).await?;
    let position = match (params.index, params.revision) {
        (Some(index), Some(revision)) => Some(Position { index, revision }),
        (None, None) => None,
        _ => return Err(ApiError::Request("specify both index and revision, or neither".into())),
    };
    if let Some(key) = &params.key {
        let key = KeyRange::one(key.clone().into());
        parts.cluster.snapshot().authorize(&caller, RequiredPermission::Read(&key))?;
    }
    let question = if params.key.is_some() { Question::FilesWithKeys } else { Question::Files };
    let results = scheduler.ask(&parts, question, params.stale.is_some()).await?;
    let selection =
        files::Selection { file: params.file.as_deref(), key: params.key.as_deref(), position };
    respond(&parts, &caller, |audience| files::summarize(audience, &results, selection)).await
}
