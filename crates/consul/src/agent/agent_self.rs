//! `/v1/agent/self` and `/v1/agent/version`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::Serialize;
use serde_json::{Value, json};

use remora_cluster::{ClusterStatus, Consistency, RaftRole};
use remora_go::duration;
use remora_model::{CheckKind, Health, Role, SortedMap, nanos};
use remora_state::State;

use super::members::{CONSUL_VERSION, MemberJson, member};
use crate::request::{ConsulRequest, HttpResult};
use crate::row_json::is_registered;

const REVISION: &str = concat!("remora-", env!("CARGO_PKG_VERSION"));
/// The build date. It is unknown, so this is Go's zero time.
const BUILD_DATE: &str = "0001-01-01T00:00:00Z";
/// The port that Consul shows for a listener that is off.
const PORT_DISABLED: i32 = -1;
/// The coordinate of a Consul agent without measurements: a vector of 8 dimensions, error,
/// adjustment and height.
const COORDINATE: ([f64; 8], f64, f64, f64) = ([0.0; 8], 1.5, 0.0, 0.000_01);

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentSelf<'a> {
    config: ConfigJson<'a>,
    debug_config: Value,
    coord: Value,
    member: Option<MemberJson<'a>>,
    stats: Value,
    meta: SortedMap<String>,
    #[serde(rename = "xDS")]
    xds: Value,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ConfigJson<'a> {
    datacenter: &'a str,
    primary_datacenter: &'a str,
    node_name: &'a str,
    #[serde(rename = "NodeID")]
    node_id: &'a str,
    revision: &'static str,
    server: bool,
    version: &'static str,
    build_date: &'static str,
    /// In nanoseconds, because Patroni computes with it. `DebugConfig` has it as text.
    #[serde(rename = "SessionTTLMin")]
    session_ttl_min: u64,
}

pub async fn itself(call: ConsulRequest<'_>) -> HttpResult {
    let cluster = &call.frontend.cluster;
    let state = cluster.read(Consistency::Local).await?;
    let cluster_status = cluster.cluster_status();
    let datacenter = call.frontend.cluster.datacenter();
    let node = state.node(cluster.name().as_str());
    let (vec, error, adjustment, height) = COORDINATE;
    let itself = AgentSelf {
        config: ConfigJson {
            datacenter,
            primary_datacenter: datacenter,
            node_name: cluster.name().as_str(),
            node_id: node.map(|row| &*row.def.uuid).unwrap_or_default(),
            revision: REVISION,
            server: cluster_status.role == Role::Server,
            version: CONSUL_VERSION,
            build_date: BUILD_DATE,
            session_ttl_min: nanos(call.frontend.config.session_ttl_min),
        },
        debug_config: debug_config(&call, &state, &cluster_status),
        coord: json!({ "Vec": vec, "Error": error, "Adjustment": adjustment, "Height": height }),
        // This agent is alive, since it responds. So no member is passed as silent.
        member: state
            .member(cluster_status.id)
            .map(|row| member(&state, &BTreeSet::new(), row, datacenter)),
        stats: stats(&call, &state, &cluster_status),
        meta: node.map(|row| row.def.meta.clone()).unwrap_or_default(),
        xds: json!({
            "SupportedProxies": {},
            "Port": PORT_DISABLED,
            "Ports": { "Plaintext": PORT_DISABLED, "TLS": PORT_DISABLED },
        }),
    };
    call.json(&itself)
}

/// Returns those of Consul's many settings that clients read, with this agent's values.
fn debug_config(call: &ConsulRequest<'_>, state: &State, cluster_status: &ClusterStatus) -> Value {
    let config = &call.frontend.config;
    let agent_settings = &config.agent_settings;
    let port = |addr: Option<&SocketAddr>| addr.map_or(PORT_DISABLED, |addr| addr.port().into());
    let plain: Vec<SocketAddr> =
        agent_settings.http.iter().filter_map(|addr| addr.parse().ok()).collect();
    let secure =
        agent_settings.http.iter().filter_map(|addr| addr.strip_prefix("https://")?.parse().ok());
    let secure: Vec<SocketAddr> = secure.collect();
    let over = |scheme: &'static str| {
        let addrs = agent_settings.dns.iter();
        addrs.map(move |addr| format!("{scheme}://{addr}"))
    };
    let written = |addrs: &[SocketAddr]| -> Vec<String> {
        addrs.iter().map(|addr| format!("tcp://{addr}")).collect()
    };
    json!({
        "ACLsEnabled": state.acl().enabled(),
        "AdvertiseAddrLAN": agent_settings.peer.ip().to_string(),
        "BindAddr": agent_settings.peer.ip().to_string(),
        "ConnectEnabled": false,
        "DNSAddrs": over("tcp").chain(over("udp")).collect::<Vec<_>>(),
        "DNSDomain": format!("{}.", agent_settings.domain),
        "DNSPort": port(agent_settings.dns.first()),
        "DataDir": agent_settings.data_dir.as_ref().map(|dir| dir.display().to_string()),
        "Datacenter": call.frontend.cluster.datacenter(),
        "EnableDebug": false,
        "GRPCPort": PORT_DISABLED,
        "GRPCTLSPort": PORT_DISABLED,
        "HTTPAddrs": written(&plain),
        "HTTPPort": port(plain.first()),
        "HTTPSAddrs": written(&secure),
        "HTTPSPort": port(secure.first()),
        "KVMaxValueSize": config.kv_value_limit,
        "NodeName": call.frontend.cluster.name().as_str(),
        "PrimaryDatacenter": call.frontend.cluster.datacenter(),
        "SerfAdvertiseAddrLAN": format!("tcp://{}", agent_settings.peer),
        "ServerMode": cluster_status.role == Role::Server,
        "ServerPort": agent_settings.peer.port(),
        "SessionTTLMin": duration::format(config.session_ttl_min),
        "TxnMaxReqLen": config.txn_body_limit,
        "Version": CONSUL_VERSION,
    })
}

/// Returns groups of statistics, whose values are all text.
fn stats(call: &ConsulRequest<'_>, state: &State, cluster_status: &ClusterStatus) -> Value {
    let node = call.node();
    let checks: Vec<_> =
        state.checks_on_node(&node).filter(|row| is_registered(row.source)).collect();
    let ttls = checks.iter().filter(|row| matches!(row.def.kind, CheckKind::Ttl { .. })).count();
    let probes = checks.iter().filter(|row| matches!(row.def.kind, CheckKind::Probe { .. }));
    let services = state.instances_on_node(&node).filter(|row| is_registered(row.source)).count();
    let server = cluster_status.role == Role::Server;
    let leads = cluster_status.leader.is_some() && cluster_status.leader == Some(cluster_status.id);
    let members = state.member_count();
    let failed = count_failed(state);
    let critical = checks.iter().filter(|row| row.status == Health::Critical).count();
    let leader = cluster_status.leader_addr.map(|addr| addr.to_string()).unwrap_or_default();
    let mut stats = json!({
        "agent": {
            "check_monitors": probes.count().to_string(),
            "check_ttls": ttls.to_string(),
            "checks": checks.len().to_string(),
            "checks_critical": critical.to_string(),
            "services": services.to_string(),
        },
        "consul": {
            "acl": if state.acl().enabled() { "enabled" } else { "disabled" },
            "known_datacenters": (1 + state.links().len()).to_string(),
            "known_servers": cluster_status.voters.len().to_string(),
            "leader": leads.to_string(),
            "leader_addr": leader,
            "server": server.to_string(),
        },
        "build": { "revision": REVISION, "version": CONSUL_VERSION },
        "runtime": { "arch": std::env::consts::ARCH, "os": std::env::consts::OS },
        "serf_lan": { "failed": failed.to_string(), "members": members.to_string() },
    });
    if let Some(role) = cluster_status.raft {
        let part = match role {
            RaftRole::Leader => "Leader",
            RaftRole::Voter => "Follower",
            RaftRole::Learner => "NonVoter",
        };
        let peers = cluster_status.voters.iter().filter(|id| **id != cluster_status.id).count();
        stats["raft"] = json!({
            "applied_index": state.applied().index.to_string(),
            "commit_index": cluster_status.committed.to_string(),
            "last_contact": duration::format(cluster_status.last_contact),
            "num_peers": peers.to_string(),
            "state": part,
            "term": cluster_status.term.to_string(),
        });
    }
    stats
}

pub fn version(call: &ConsulRequest<'_>) -> HttpResult {
    let version = json!({
        "SHA": REVISION,
        "BuildDate": BUILD_DATE,
        "HumanVersion": CONSUL_VERSION,
        "FIPS": "",
    });
    call.json(&version)
}

/// Returns the number of members that have failed, without those that have stopped cleanly.
fn count_failed(state: &State) -> usize {
    let failed = state.members().filter(|member| state.is_failed(&member.name.folded()));
    failed.filter(|member| !state.has_left(member)).count()
}
