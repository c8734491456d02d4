//! `/status`: one JSON page about this agent, its readiness, and the cluster's members.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::SystemTime;

use axum::body::Body;
use axum::extract::{Query, State};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde::Serialize;
use serde_json::Value;

use remora_access::{RequiredPermission, Resource, Visibility};
use remora_cluster::{ClusterStatus, Credential, Liveness, RaftRole, ServerFault};
use remora_lifecycle::{Gate, Level};
use remora_model::{NodeId, Role};

use super::credentials::TokenParam;
use super::{AdminParts, CLUSTER, ListenerInfo, build_response};

/// The response of `/status`.
#[derive(Serialize)]
pub(super) struct Page<'a> {
    #[serde(flatten)]
    agent: Agent<'a>,
    #[serde(flatten)]
    cluster: Cluster,
    #[serde(flatten)]
    held: HeldData,
    #[serde(rename = "gates")]
    readiness_gates: BTreeMap<&'static str, bool>,
    /// None if the caller may not read this agent. The same holds for `status_board`.
    #[serde(skip_serializing_if = "Option::is_none")]
    listeners: Option<Vec<ListenerInfo>>,
    /// The instances behind the upstreams.
    #[serde(skip_serializing_if = "Option::is_none")]
    upstreams: Option<Value>,
    /// The upstreams as a whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream_totals: Option<Value>,
    /// The members that the caller may see.
    members: Vec<Member<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "board")]
    status_board: Option<Vec<Entry>>,
}

#[derive(Serialize)]
struct Agent<'a> {
    node: &'a str,
    /// 0 until the agent has joined.
    id: u64,
    version: &'static str,
    role: &'static str,
    /// None on an edge.
    raft: Option<RaftRole>,
    datacenter: &'a str,
    synced: bool,
    /// Milliseconds since this agent last had contact with the leader.
    last_contact_ms: u64,
    /// The upstream that an edge replicates from.
    upstream: Option<SocketAddr>,
    /// True if any listener is insecure.
    insecure: bool,
    /// When this agent's peer certificate expires (RFC 3339, UTC).
    certificate_ends: Option<String>,
}

#[derive(Serialize)]
struct Cluster {
    /// 32 hexadecimal digits.
    cluster_id: String,
    /// Changes with a restore or a forced recovery, which can undo acknowledged writes.
    history_id: String,
    leader: Option<u64>,
    leader_address: Option<SocketAddr>,
    term: u64,
    voters: Vec<u64>,
    /// Number of unreachable agents whose nodes the leader does not fail yet.
    paused_expiries: u64,
    index: u64,
    revision: i64,
    applied: u64,
    keys: usize,
    /// Bytes of all keys, leases and sessions.
    size: u64,
    /// Bytes above which writes are rejected.
    quota: u64,
}

#[derive(Serialize)]
struct HeldData {
    /// False on an edge whose join token names policies.
    holds_all_keys: bool,
    /// False if the join token's policies do not allow every service and node.
    holds_whole_catalog: bool,
    /// The names of the join token's policies. A deleted policy is not listed, and allows nothing.
    key_policies: Vec<String>,
    /// The only services that the join token lets this agent register. None: any.
    allowed_services: Option<remora_state::names::ServiceNames>,
}

#[derive(Serialize)]
struct Member<'a> {
    id: u64,
    name: &'a str,
    role: &'static str,
    /// `leader`, `voter` or `standby`; none on an edge.
    raft: Option<&'static str>,
    /// On an edge, only the host is meaningful. Released clients expect a port here.
    address: SocketAddr,
    host: IpAddr,
    /// The port on which it accepts other agents; none on an edge.
    port: Option<u16>,
    version: &'a str,
    /// True if the member currently responds, as seen by this agent or by its upstream.
    alive: bool,
    /// True if the member is an edge or relay that has stopped cleanly, which is not a problem.
    left: bool,
    /// Why a server that responds does not count toward the failure tolerance.
    fault: Option<ServerFault>,
}

#[derive(Serialize)]
struct Entry {
    subject: String,
    level: Level,
    text: String,
    for_s: u64,
}

/// Responds even before the state is synced. ACLs restrict the page once the state defines them.
pub async fn show(
    State(parts): State<Arc<AdminParts>>,
    Query(token_param): Query<TokenParam>,
    headers: HeaderMap,
) -> Response<Body> {
    let write = |page: &Page<'_>| serde_json::to_vec(page).unwrap_or_default();
    let body = write_page(&parts, &token_param.or_default(&headers, &parts.cluster), write).await;
    build_response(&parts, StatusCode::OK, HeaderValue::from_static("application/json"), body)
}

/// Builds the current status, and passes it to `write`.
pub(super) async fn write_page<T>(
    parts: &AdminParts,
    credential: &Credential,
    write: impl FnOnce(&Page<'_>) -> T,
) -> T {
    let caller = parts.caller(credential).await;
    let liveness = parts.cluster.liveness().await;
    let state = parts.cluster.snapshot();
    let visibility = state.visibility(&caller, &Visibility::default()).unwrap_or_default();
    let read = RequiredPermission::Rule(
        Resource::Agent,
        parts.cluster.name().as_str(),
        remora_access::Level::Read,
    );
    let may_read_agent = state.authorize(&caller, read).is_ok();
    let members = state.members().filter(|member| visibility.node(member.name.as_str()));
    let cluster_status = parts.cluster.cluster_status();
    write(&Page {
        agent: agent(parts, &cluster_status),
        cluster: cluster(&state, &cluster_status, &liveness),
        held: held(&state, cluster_status.id),
        readiness_gates: Gate::ALL
            .iter()
            .map(|g| (g.name(), parts.context.readiness_gates.is_open(*g)))
            .collect(),
        listeners: may_read_agent.then(|| listeners(parts, &cluster_status)),
        upstreams: may_read_agent.then(|| parts.frontends.upstreams()),
        upstream_totals: may_read_agent.then(|| parts.frontends.upstream_totals()),
        members: members
            .map(|member| describe(&state, &cluster_status, &liveness, member))
            .collect(),
        status_board: may_read_agent.then(|| status_board(parts)),
    })
}

/// Returns the open listeners. An edge has closed the listener for other agents.
fn listeners(parts: &AdminParts, cluster_status: &ClusterStatus) -> Vec<ListenerInfo> {
    let closed = cluster_status.role == Role::Edge;
    let open = |listener: &&ListenerInfo| !closed || listener.name != CLUSTER;
    parts.listeners.borrow().iter().filter(open).cloned().collect()
}

fn agent<'a>(parts: &'a AdminParts, cluster_status: &ClusterStatus) -> Agent<'a> {
    Agent {
        node: parts.cluster.name().as_str(),
        id: cluster_status.id.0,
        version: env!("CARGO_PKG_VERSION"),
        role: cluster_status.role.as_str(),
        raft: cluster_status.raft,
        datacenter: &parts.datacenter,
        synced: cluster_status.synced,
        last_contact_ms: u64::try_from(cluster_status.last_contact.as_millis()).unwrap_or(u64::MAX),
        upstream: cluster_status.upstream,
        insecure: parts.listeners.borrow().iter().any(|listener| listener.insecure),
        certificate_ends: parts.cluster.certificate_expiry().map(date),
    }
}

fn date(at: SystemTime) -> String {
    humantime::format_rfc3339_seconds(at).to_string()
}

fn cluster(
    state: &remora_state::State,
    cluster_status: &ClusterStatus,
    liveness: &Liveness,
) -> Cluster {
    Cluster {
        cluster_id: format!("{:032x}", state.identity().cluster),
        history_id: format!("{:016x}", state.identity().lineage),
        leader: cluster_status.leader.map(|id| id.0),
        leader_address: cluster_status.leader_addr,
        term: cluster_status.term,
        voters: cluster_status.voters.iter().map(|id| id.0).collect(),
        paused_expiries: liveness.health.paused_expiries,
        index: state.index(),
        revision: state.revision(),
        applied: state.applied().index,
        keys: state.key_count(),
        size: state.live_size(),
        quota: state.identity().settings.quota,
    }
}

fn held(state: &remora_state::State, id: NodeId) -> HeldData {
    let policies = state.policies_of(id).into_iter().flat_map(|policies| policies.iter());
    let names = policies.filter_map(|id| state.acl().policy(*id)).map(|row| row.name.to_string());
    HeldData {
        holds_all_keys: state.holds_all_keys(),
        holds_whole_catalog: state.holds_catalog(),
        key_policies: names.collect(),
        allowed_services: state.member_services(id).cloned(),
    }
}

fn describe<'a>(
    state: &remora_state::State,
    cluster_status: &ClusterStatus,
    liveness: &Liveness,
    member: &'a remora_model::Member,
) -> Member<'a> {
    Member {
        id: member.id.0,
        name: member.name.as_str(),
        role: member.role.as_str(),
        raft: raft_role(cluster_status, member.id, member.role),
        address: member.peer_addr,
        host: member.peer_addr.ip(),
        port: cluster_port(member),
        version: &member.version,
        alive: !liveness.unreachable.contains(&member.id),
        left: state.has_left(member),
        fault: liveness.health.faults.get(&member.id).copied(),
    }
}

/// Returns the port on which a member accepts other agents. An edge has no such listener.
pub(super) fn cluster_port(member: &remora_model::Member) -> Option<u16> {
    (member.role != Role::Edge).then(|| member.peer_addr.port())
}

pub(super) fn raft_role(
    cluster_status: &ClusterStatus,
    id: NodeId,
    role: Role,
) -> Option<&'static str> {
    match role {
        Role::Edge | Role::Relay => None,
        _ if cluster_status.leader == Some(id) => Some("leader"),
        _ if cluster_status.voters.contains(&id) => Some("voter"),
        Role::Server => Some("standby"),
    }
}

fn status_board(parts: &AdminParts) -> Vec<Entry> {
    let entries = parts.context.status_board.entries().into_iter();
    entries
        .map(|(subject, entry)| Entry {
            subject,
            level: entry.level,
            text: entry.text,
            for_s: entry.since.elapsed().as_secs(),
        })
        .collect()
}
