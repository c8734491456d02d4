//! `/status`: one JSON page about this agent, its readiness, and the cluster's members.

use axum::response::Response;

use remora_access::{Caller, RequiredPermission, Resource, Visibility};
use remora_admin_api::{AgentStatus, BoardEntry, LinkStatus, ListenerInfo, Member};
use remora_cluster::{ClusterStatus, Liveness, RaftRole};
use remora_lifecycle::{Detail, Gate, Level, subject};
use remora_model::{Folded, Role};

use super::credentials::Reader;
use super::error::Result;
use super::json::json;
use super::key_access::may_read_all;
use super::parts::{AdminParts, AdminState, CLUSTER};
use super::storage;

/// Responds even before the state is synced. ACLs restrict the page once the state defines them.
pub async fn show(parts: AdminState, reader: Reader) -> Result<Response> {
    let caller = reader.caller_of_diagnosis(&parts).await?;
    Ok(json(&read(&parts, &caller).await))
}

/// Returns the current status, as far as the caller may see it.
pub(super) async fn read(parts: &AdminParts, caller: &Caller) -> AgentStatus {
    let cluster = &parts.cluster;
    let liveness = cluster.liveness().await;
    let state = cluster.snapshot();
    let visibility = state.visibility(caller, &Visibility::default()).unwrap_or_default();
    let node = cluster.name().as_str();
    let read = RequiredPermission::Rule(Resource::Agent, node, remora_access::Level::Read);
    let may_read_agent = state.authorize(caller, read).is_ok();
    let members = state.members().filter(|member| visibility.node(member.name.as_str()));
    let status = cluster.cluster_status();
    let policies = state.policies_of(status.id).into_iter().flat_map(|policies| policies.iter());
    let policies = policies.filter_map(|id| state.acl().policy(*id));
    let clocks = cluster.wrong_clocks();
    let read_acls = RequiredPermission::Rule(Resource::Acl, "", remora_access::Level::Read);
    let may_read_acls = state.authorize(caller, read_acls).is_ok();
    let members = members.map(|member| {
        let mut row = describe(&state, &status, &liveness, member, clocks.get(&member.id).copied());
        if let Some(ids) = state.policies_of(member.id).filter(|_| may_read_acls) {
            row.policies = ids.iter().map(ToString::to_string).collect();
        }
        row
    });
    let mut upstreams = if may_read_agent { parts.frontends.upstreams() } else { Vec::new() };
    let sees_all =
        state.authorizer_or_anonymous(caller).is_ok_and(|it| it.sees_all(Resource::Service));
    upstreams.retain(|row| {
        let Some(instance) = &row.instance else { return true };
        // The row has only the upstream's label. Outside the catalog, it may be of any service.
        let known = state.instance(&Folded::new(&instance.node), &instance.id);
        visibility.node(&instance.node)
            && known.map_or(sees_all, |it| visibility.service(&it.def.name))
    });
    let expiry = cluster.certificate_expiry().map(humantime::format_rfc3339_seconds);
    let gates = &parts.context.readiness_gates;
    let backup_outdated = state.last_backup() == Some(remora_state::rotation::OUTDATED_BACKUP);
    AgentStatus {
        node: node.to_owned(),
        id: status.id.0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: status.role.as_str().to_owned(),
        raft: status.raft.map(|role| role_name(role).to_owned()),
        datacenter: parts.cluster.datacenter().to_owned(),
        synced: status.synced,
        last_contact_ms: u64::try_from(status.last_contact.as_millis()).unwrap_or(u64::MAX),
        source: status.upstream,
        insecure: parts.listeners.borrow().iter().any(|listener| listener.insecure),
        certificate_ends: expiry.map(|date| date.to_string()),
        backups_lack_ca: may_read_agent
            && status.role == Role::Server
            && state.identity().root.is_some()
            && !cluster.has_backup_key,
        backup_age_s: storage::backup_age_s(cluster).filter(|_| may_read_agent && !backup_outdated),
        backup_outdated: may_read_agent && backup_outdated,
        unlimited_join_tokens: if may_read_acls { unlimited_tokens(&state) } else { Vec::new() },
        cluster_id: format!("{:032x}", state.identity().cluster),
        history_id: format!("{:016x}", state.identity().lineage),
        imported_source: state.imported_source(),
        imported_revision: state.imported_revision(),
        leader: status.leader.map(|id| id.0),
        leader_address: status.leader_addr,
        term: status.term,
        voters: status.voters.iter().map(|id| id.0).collect(),
        paused_expiries: liveness.health.paused_expiries,
        clock_offset_s: clocks.get(&status.id).copied(),
        index: state.index(),
        revision: state.revision(),
        applied: state.applied().index,
        keys: state.key_count(),
        size: state.quota().used,
        quota: state.quota().max,
        storage: storage::read(cluster),
        holds_all_keys: state.holds_all_keys(),
        holds_whole_catalog: state.holds_catalog(),
        key_policies: policies.map(|policy| policy.name.to_string()).collect(),
        allowed_services: state.member_services(status.id).cloned(),
        gates: Gate::ALL.map(|gate| (gate.name().to_owned(), gates.is_open(gate))).into(),
        files_pending: may_read_agent && parts.frontends.has_pending_files(),
        changes_pending: parts.context.status_board.get(subject::PENDING).is_some(),
        discarded_ago_s: parts
            .context
            .status_board
            .get(subject::DISCARDED)
            .map(|entry| entry.since.elapsed().as_secs()),
        listeners: may_read_agent.then(|| listeners(parts, &status)),
        upstreams: may_read_agent.then_some(upstreams),
        upstream_totals: may_read_agent.then(|| parts.frontends.upstream_totals()),
        links: if may_read_agent { links(&state) } else { Vec::new() },
        members: members.collect(),
        board: may_read_agent.then(|| status_board_for(parts, &state, caller)),
    }
}

/// Without ACLs that deny, every client has all rights anyway.
fn unlimited_tokens(state: &remora_state::State) -> Vec<String> {
    if !state.acl().denies_by_default() {
        return Vec::new();
    }
    state.unlimited_tokens().map(|row| row.def.id.to_string()).collect()
}

fn links(state: &remora_state::State) -> Vec<LinkStatus> {
    let links = state.links().into_iter().map(|(name, row)| LinkStatus {
        datacenter: name.to_string(),
        state: row.state().to_owned(),
        age_ms: row.age().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX),
        error: row.error.as_ref().map(|error| error.text.clone()),
        services: state.link_catalog(name).service_names().count(),
    });
    links.collect()
}

fn role_name(role: RaftRole) -> &'static str {
    match role {
        RaftRole::Leader => "leader",
        RaftRole::Voter => "voter",
        RaftRole::Learner => "learner",
    }
}

/// Returns the open listeners. An edge has closed the listener for other agents.
fn listeners(parts: &AdminParts, cluster_status: &ClusterStatus) -> Vec<ListenerInfo> {
    let closed = cluster_status.role == Role::Edge;
    let open = |listener: &&ListenerInfo| !closed || listener.name != CLUSTER;
    parts.listeners.borrow().iter().filter(open).cloned().collect()
}

fn describe(
    state: &remora_state::State,
    cluster_status: &ClusterStatus,
    liveness: &Liveness,
    member: &remora_model::Member,
    clock_offset_s: Option<i64>,
) -> Member {
    let broken_links = liveness.health.broken_links.iter().filter(|(from, _)| *from == member.id);
    Member {
        id: member.id.0,
        name: member.name.to_string(),
        role: member.role.as_str().to_owned(),
        raft: raft_role(cluster_status, member).map(str::to_owned),
        address: member.peer_addr.to_string(),
        host: member.peer_addr.ip().to_string(),
        port: cluster_port(member),
        version: member.version.to_string(),
        alive: !liveness.unreachable.contains(&member.id),
        left: state.has_left(member),
        fault: liveness.health.faults.get(&member.id).copied(),
        cannot_connect_to: broken_links.map(|(_, to)| to.0).collect(),
        clock_offset_s,
        policies: Vec::new(),
    }
}

/// Returns the port on which a member accepts other agents. An edge has no such listener.
pub(super) fn cluster_port(member: &remora_model::Member) -> Option<u16> {
    (member.role != Role::Edge).then(|| member.peer_addr.port())
}

pub(super) fn raft_role(
    cluster_status: &ClusterStatus,
    member: &remora_model::Member,
) -> Option<&'static str> {
    match member.role {
        Role::Edge | Role::Relay => None,
        _ if cluster_status.leader == Some(member.id) => Some("leader"),
        _ if cluster_status.voters.contains(&member.id) => Some("voter"),
        Role::Server => Some("standby"),
    }
}

/// Returns the status board with the details that quote only what the caller may read. No other
/// route shows a detail.
fn status_board_for(
    parts: &AdminParts,
    state: &remora_state::State,
    caller: &Caller,
) -> Vec<BoardEntry> {
    let Ok(rights) = state.authorizer(caller) else { return status_board(parts, |_| false) };
    status_board(parts, |detail| may_read_all(&rights, &detail.keys))
}

/// Returns the status board, with the details that `may_show` accepts.
pub(super) fn status_board(
    parts: &AdminParts,
    may_show: impl Fn(&Detail) -> bool,
) -> Vec<BoardEntry> {
    let entries = parts.context.status_board.entries().into_iter();
    entries
        .map(|(subject, entry)| BoardEntry {
            subject,
            level: match entry.level {
                Level::Ok => "ok",
                Level::Warning => "warning",
                Level::Failed => "failed",
            }
            .to_owned(),
            text: match entry.detail {
                Some(detail) if may_show(&detail) => detail.text.clone(),
                _ => entry.text,
            },
            advice: entry.advice.to_owned(),
            for_s: entry.since.elapsed().as_secs(),
        })
        .collect()
}
