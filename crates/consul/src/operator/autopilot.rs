//! `/v1/operator/autopilot`: health of the servers, and when they count as healthy.

use std::time::Duration;

use axum::body::Body;
use http::StatusCode;
use humantime::format_rfc3339_seconds;
use serde::Serialize;
use serde_json::json;

use remora_cluster::{Cluster, ClusterStatus};
use remora_go::duration;
use remora_model::{Member, SortedMap, limits};
use remora_state::{Autopilot, Command, Outcome, State};

use super::{id, servers};
use crate::http::decode::{self, DecodeError};
use crate::http::error::ConsulError;
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult, read_body};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration<'a> {
    cleanup_dead_servers: bool,
    last_contact_threshold: String,
    max_trailing_logs: u64,
    min_quorum: u64,
    server_stabilization_time: String,
    redundancy_zone_tag: &'a str,
    disable_upgrade_migration: bool,
    upgrade_version_tag: &'a str,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn configuration(call: &ConsulRequest<'_>) -> HttpResult {
    let state = call.frontend.cluster.snapshot();
    let row = state.autopilot();
    let settings = &row.settings;
    // Settings that were never changed have index 1.
    let modified = row.modified.max(1);
    let shown = Configuration {
        cleanup_dead_servers: settings.cleanup_dead_servers,
        last_contact_threshold: duration::format_signed(settings.last_contact_threshold),
        max_trailing_logs: settings.max_trailing_logs,
        min_quorum: settings.min_quorum,
        server_stabilization_time: duration::format_signed(settings.stabilization),
        redundancy_zone_tag: &settings.redundancy_zone_tag,
        disable_upgrade_migration: settings.disable_upgrade_migration,
        upgrade_version_tag: &settings.upgrade_version_tag,
        create_index: 1,
        modify_index: modified,
    };
    call.json(&shown)
}

/// Replaces all settings. A field that is missing becomes 0.
pub(super) async fn configure(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let bad = |why: String| ConsulError::bad(format!("Bad request: {why}"));
    let body = read_body(body).await?;
    let undecodable = |error: DecodeError| bad(format!("Error parsing autopilot config: {error}"));
    let settings = read(&body).map_err(undecodable)?;
    let cas = call
        .params
        .number("cas")
        .map_err(|failure| bad(format!("Error parsing cas value: {}", failure.text)))?;
    // Settings that were never changed are shown with index 1 and stored with index 0.
    let untouched = call.frontend.cluster.snapshot().autopilot().modified == 0;
    let cas = match cas {
        Some(0) if untouched => return call.json(&false),
        Some(1) if untouched => Some(0),
        cas => cas,
    };
    match call.propose(Command::Autopilot { settings, cas }).await? {
        Outcome::Kv(taken) => call.json(&taken),
        _ => Err(ConsulError::internal("unexpected outcome")),
    }
}

fn read(body: &[u8]) -> Result<Autopilot, DecodeError> {
    let mut fields = decode::object(body, "structs.AutopilotConfig")?;
    let settings = Autopilot {
        cleanup_dead_servers: fields.boolean(&["CleanupDeadServers"])?,
        last_contact_threshold: fields.nanoseconds(&["LastContactThreshold"])?,
        max_trailing_logs: fields.unsigned(&["MaxTrailingLogs"])?,
        min_quorum: fields.unsigned(&["MinQuorum"])?,
        stabilization: fields.nanoseconds(&["ServerStabilizationTime"])?,
        redundancy_zone_tag: tag(fields.string(&["RedundancyZoneTag"])?)?,
        disable_upgrade_migration: fields.boolean(&["DisableUpgradeMigration"])?,
        upgrade_version_tag: tag(fields.string(&["UpgradeVersionTag"])?)?,
    };
    fields.skip(&["CreateIndex", "ModifyIndex"]);
    fields.finish()?;
    Ok(settings)
}

fn tag(text: String) -> Result<String, DecodeError> {
    match text.len() {
        0..=limits::AUTOPILOT_TAG => Ok(text),
        len => Err(DecodeError::new(format!("a tag has at most 256 bytes, this one has {len}"))),
    }
}

/// The status of a server, as far as this agent knows it. It is encoded as the fields that `health`
/// and `state` share.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Server<'a> {
    #[serde(rename = "ID")]
    id: String,
    name: &'a str,
    address: String,
    version: &'a str,
    #[serde(skip)]
    liveness: &'static str,
    #[serde(skip)]
    leader: bool,
    #[serde(skip)]
    voter: bool,
    last_contact: String,
    last_term: u64,
    last_index: u64,
    healthy: bool,
    /// The time since which this agent has observed the server as stable.
    stable_since: String,
}

async fn all<'a>(
    cluster: &Cluster,
    state: &'a State,
    cluster_status: &ClusterStatus,
) -> Vec<Server<'a>> {
    let liveness = cluster.liveness().await;
    let contact_threshold = state.autopilot().settings.contact_threshold();
    let server = |member: &'a Member| {
        let alive = !liveness.unreachable.contains(&member.id);
        let works = alive && !liveness.health.faults.contains_key(&member.id);
        let own = member.id == cluster_status.id;
        // An agent knows whether other servers are alive, but not when they sent their last
        // heartbeat.
        let last_contact = if own { cluster_status.last_contact } else { Duration::ZERO };
        Server {
            id: id(state, member),
            name: member.name.as_str(),
            address: member.peer_addr.to_string(),
            version: &member.version,
            liveness: if alive { "alive" } else { "failed" },
            leader: cluster_status.leader == Some(member.id),
            voter: cluster_status.voters.contains(&member.id),
            last_contact: duration::format(last_contact),
            last_term: cluster_status.term,
            last_index: if own { state.applied().index } else { cluster_status.committed },
            healthy: works && (contact_threshold.is_zero() || last_contact <= contact_threshold),
            stable_since: format_rfc3339_seconds(cluster.stable_since(member.id)).to_string(),
        }
    };
    servers(state).map(server).collect()
}

/// Returns whether all servers are healthy, and how many voters may fail before the quorum is lost.
fn verdict(servers: &[Server<'_>], cluster_status: &ClusterStatus) -> (bool, usize) {
    let voters = cluster_status.voters.len();
    let well = servers.iter().filter(|server| server.voter && server.healthy).count();
    let healthy = cluster_status.leader.is_some() && servers.iter().all(|server| server.healthy);
    (healthy, well.saturating_sub(voters / 2 + 1))
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerHealth<'a> {
    #[serde(flatten)]
    server: &'a Server<'a>,
    serf_status: &'static str,
    leader: bool,
    voter: bool,
}

pub(super) async fn health(call: &ConsulRequest<'_>) -> HttpResult {
    let (state, cluster_status) =
        (call.frontend.cluster.snapshot(), call.frontend.cluster.cluster_status());
    let servers = all(&call.frontend.cluster, &state, &cluster_status).await;
    let (healthy, tolerance) = verdict(&servers, &cluster_status);
    let rows: Vec<ServerHealth<'_>> = servers
        .iter()
        .map(|server| ServerHealth {
            server,
            serf_status: server.liveness,
            leader: server.leader,
            voter: server.voter,
        })
        .collect();
    let shown = json!({ "Healthy": healthy, "FailureTolerance": tolerance, "Servers": rows });
    let mut response = response::json(&shown, call.pretty());
    if !healthy {
        response::set_status(&mut response, StatusCode::TOO_MANY_REQUESTS);
    }
    Ok(response)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerState<'a> {
    #[serde(flatten)]
    server: &'a Server<'a>,
    node_status: &'static str,
    read_replica: bool,
    status: &'static str,
    meta: SortedMap<String>,
    node_type: &'static str,
}

pub(super) async fn state(call: &ConsulRequest<'_>) -> HttpResult {
    let (state, cluster_status) =
        (call.frontend.cluster.snapshot(), call.frontend.cluster.cluster_status());
    let servers = all(&call.frontend.cluster, &state, &cluster_status).await;
    let (healthy, tolerance) = verdict(&servers, &cluster_status);
    let row = |server: &Server<'_>| {
        let (status, node_type) = match (server.leader, server.voter) {
            (true, _) => ("leader", "voter"),
            (false, true) => ("voter", "voter"),
            (false, false) => ("non-voter", "read-replica"),
        };
        let node = state.node(server.name);
        json!(ServerState {
            server,
            node_status: server.liveness,
            read_replica: false,
            status,
            meta: node.map(|row| row.def.meta.clone()).unwrap_or_default(),
            node_type,
        })
    };
    let rows: SortedMap<_> = servers.iter().map(|s| (s.id.clone(), row(s))).collect();
    let leader = servers.iter().find(|server| server.leader).map_or("", |server| &server.id);
    let voters: Vec<&str> = servers.iter().filter(|s| s.voter).map(|s| s.id.as_str()).collect();
    let shown = json!({
        "Healthy": healthy,
        "FailureTolerance": tolerance,
        "OptimisticFailureTolerance": tolerance,
        "Servers": rows,
        "Leader": leader,
        "Voters": voters,
        "ReadReplicas": [],
    });
    call.json(&shown)
}
