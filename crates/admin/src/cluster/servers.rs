//! `/admin/` endpoints for servers: list, number of voters, leadership transfer, removal.

use std::time::Duration;

use axum::extract::Path;

use remora_admin_api::{
    ClusterSettings, ExcludedName, RemoveResponse, RevokeResponse, Server, ServerList,
    SettingsRequest, TransferRequest, TransferResponse,
};
use remora_cluster::{AdminRequest, Consistency};
use remora_model::{Feature, Folded, NodeId, Role, limits};
use remora_state::names::NameCommand;
use remora_state::{Command, Settings, State};
use remora_text::units::{human_bytes, human_duration};

use crate::error::{ApiError, Result};
use crate::json::{Json, parse};
use crate::parts::{AdminParts, AdminState};
use crate::request_body::RequestBody;
use crate::status;

pub(super) async fn list(parts: AdminState) -> Result<Json<ServerList>> {
    parts.cluster.require_server()?;
    let silent = parts.cluster.silent().await;
    let (state, cluster_status) = (parts.cluster.snapshot(), parts.cluster.cluster_status());
    let settings = describe(&state, &state.identity().settings);
    let servers = state.servers().map(|member| Server {
        id: member.id.0,
        name: member.name.to_string(),
        address: member.peer_addr.to_string(),
        raft: status::raft_role(&cluster_status, member).map(str::to_owned),
        version: member.version.to_string(),
        alive: Some(!silent.contains(&member.id)),
    });
    Ok(Json(ServerList { settings, servers: servers.collect(), join: parts.cluster.join.to_vec() }))
}

pub(super) async fn transfer_leader(
    parts: AdminState,
    body: RequestBody,
) -> Result<Json<TransferResponse>> {
    let to = match parse::<TransferRequest>(&body)?.id {
        None => None,
        Some(serde_json::Value::String(name)) => Some(server(&parts, &name)?),
        Some(other) => Some(server(&parts, &other.to_string())?),
    };
    parts.cluster.admin_request(AdminRequest::TransferLeader(to)).await?;
    let leader = to.or_else(|| parts.cluster.cluster_status().leader);
    Ok(Json(TransferResponse { leader: leader.map(|id| id.0) }))
}

/// Returns the server with that name or id.
fn server(parts: &AdminParts, text: &str) -> Result<NodeId> {
    parts.cluster.require_server()?;
    let member = parts.cluster.agent(text)?;
    match member.role {
        Role::Server => Ok(member.id),
        _ => Err(ApiError::Conflict(format!("{text} is not a server"))),
    }
}

fn describe(state: &State, settings: &Settings) -> ClusterSettings {
    let Settings { voters, standbys, history, .. } = *settings;
    let quota = state.quota_setting(settings);
    ClusterSettings { voters, standbys, quota, history: history.as_secs() }
}

pub(super) async fn set(parts: AdminState, body: RequestBody) -> Result<Json<ClusterSettings>> {
    let request: SettingsRequest = parse(&body)?;
    parts.cluster.require_server()?;
    let read = parts.cluster.read(Consistency::Linearizable).await;
    let state = read.map_err(|error| ApiError::Failed(error.to_string()))?;
    let mut settings = state.identity().settings.clone();
    settings.voters = request.voters.unwrap_or(settings.voters);
    settings.standbys = request.standbys.unwrap_or(settings.standbys);
    settings.quota = request.quota.unwrap_or(settings.quota);
    if settings.explicit_quota().is_none() && !state.supports(Feature::MajorityQuota) {
        // It becomes the automatic one with the feature level.
        settings.quota = limits::QUOTA;
    }
    settings.history = request.history.map_or(settings.history, Duration::from_secs);
    let agreed = describe(&state, &settings);
    let (voters, standbys) = (settings.voters, settings.standbys);
    if voters == 0 {
        return Err(ApiError::Request("voters: a cluster needs at least one voter".to_owned()));
    }
    if voters as usize + standbys as usize > limits::SERVERS {
        let most = limits::SERVERS;
        return Err(ApiError::Request(format!("voters and standbys: at most {most} servers")));
    }
    let (min, max) = limits::QUOTA_RANGE;
    if settings.explicit_quota().is_some_and(|quota| !(min..=max).contains(&quota)) {
        let why = format!("quota: must be from {} to {}", human_bytes(min), human_bytes(max));
        return Err(ApiError::Request(why));
    }
    let supported = state.size_limits().quota;
    if settings.quota > supported {
        let why =
            format!("quota: at most {} until every agent is upgraded", human_bytes(supported));
        return Err(ApiError::Conflict(why));
    }
    let (min, max) = limits::HISTORY_AGE_RANGE;
    if !(min..=max).contains(&settings.history) {
        let why =
            format!("history: must be from {} to {}", human_duration(min), human_duration(max));
        return Err(ApiError::Request(why));
    }
    parts.cluster.decide(Command::Settings(settings)).await?;
    Ok(Json(agreed))
}

pub(super) async fn remove(
    parts: AdminState,
    Path(id): Path<String>,
) -> Result<Json<RemoveResponse>> {
    parts.cluster.require_server()?;
    // A server that only Raft's membership still contains has no name, so its id is not looked
    // up.
    let id = match id.parse() {
        Ok(number) => NodeId(number),
        Err(_) => server(&parts, &id)?,
    };
    parts.cluster.remove_server(id).await?;
    Ok(Json(RemoveResponse { removed: id.0, excluded: parts.cluster.excludes_removed() }))
}

pub(super) async fn revoke(
    parts: AdminState,
    Path(node): Path<String>,
) -> Result<Json<RevokeResponse>> {
    // The removal erases which token the agent has joined with.
    let before = parts.cluster.snapshot();
    let id = parts.cluster.revoke(&node).await?;
    let token = match id {
        Some(id) => before.agent(id).and_then(|agent| before.token_for_other_names(agent)),
        None => parts.cluster.snapshot().token_of_excluded(&Folded::new(&node)),
    };
    Ok(Json(RevokeResponse {
        revoked: id.map_or(0, |id| id.0),
        excluded: parts.cluster.excludes_removed(),
        join_token: token.map(|token| token.to_string()),
    }))
}

pub(super) async fn list_exclusions(parts: AdminState) -> Result<Json<Vec<ExcludedName>>> {
    parts.cluster.require_server()?;
    let state = parts.cluster.read(Consistency::Linearizable).await?;
    let rows = state.excluded_names().map(|name| ExcludedName {
        name: name.to_string(),
        member: state.member_named(name.as_str()).is_some(),
    });
    Ok(Json(rows.collect()))
}

pub(super) async fn undo_revoke(parts: AdminState, Path(node): Path<String>) -> Result<Json<()>> {
    parts.cluster.require_server()?;
    let name = Folded::new(&node);
    let state = parts.cluster.read(Consistency::Linearizable).await?;
    if !state.is_excluded(&name) {
        return Err(ApiError::NotFound(format!("no removed agent is called {node}")));
    }
    parts.cluster.decide(Command::Name(NameCommand::Readmit(name))).await?;
    Ok(Json(()))
}
