//! `/status`: an agent, its readiness, and the members of its cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use remora_model::ServerFault;
use remora_state::names::ServiceNames;

use crate::storage::Storage;
use crate::upstreams::{UpstreamInstance, UpstreamTotal};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentStatus {
    pub node: String,
    /// 0 until the agent has joined.
    pub id: u64,
    pub version: String,
    pub role: String,
    /// `leader`, `voter` or `learner`; none on an edge or relay.
    pub raft: Option<String>,
    pub datacenter: String,
    pub synced: bool,
    /// Milliseconds since this agent last had contact with the leader.
    pub last_contact_ms: u64,
    /// The agent that an edge or relay replicates from.
    #[serde(rename = "upstream")]
    pub source: Option<SocketAddr>,
    /// True if any listener is insecure.
    pub insecure: bool,
    /// When this agent's peer certificate expires (RFC 3339, UTC).
    pub certificate_ends: Option<String>,
    /// True on a server that has no key to add the agents' CA to its backups.
    pub backups_lack_ca: bool,
    /// Seconds since the cluster's last backup was saved. Only servers know it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_age_s: Option<u64>,
    /// True if the agents' CA was rotated after the last backup, which then has no age.
    pub backup_outdated: bool,
    /// On a server whose ACLs deny by default: the ids of the join tokens that admit several servers,
    /// or agents that may read or register anything.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unlimited_join_tokens: Vec<String>,
    /// 32 hexadecimal digits.
    pub cluster_id: String,
    /// Changes with a restore or a forced recovery, which can undo acknowledged writes.
    pub history_id: String,
    /// etcd's revision at the last import. Only servers know it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_revision: Option<i64>,
    /// A digest of that etcd's cluster id and keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_source: Option<u32>,
    pub leader: Option<u64>,
    pub leader_address: Option<SocketAddr>,
    pub term: u64,
    pub voters: Vec<u64>,
    /// Number of unreachable agents whose nodes the leader does not fail yet.
    pub paused_expiries: u64,
    /// As in [`Member`], for this agent. It is also known while the agent has no members.
    pub clock_offset_s: Option<i64>,
    pub index: u64,
    pub revision: i64,
    pub applied: u64,
    pub keys: usize,
    /// Bytes of all keys, leases and sessions.
    pub size: u64,
    /// Bytes above which writes are rejected.
    pub quota: u64,
    pub storage: Storage,
    /// False on an edge or relay that holds only the keys in use.
    pub holds_all_keys: bool,
    /// False if the join token's policies do not allow every service and node.
    pub holds_whole_catalog: bool,
    /// The names of the join token's policies. A deleted policy is not listed, and allows nothing.
    pub key_policies: Vec<String>,
    /// The only services that the join token lets this agent register. None: any.
    pub allowed_services: Option<ServiceNames>,
    /// The readiness conditions, and whether each is met.
    pub gates: BTreeMap<String, bool>,
    /// True while a file is yet to be rendered, or its reload is yet to finish.
    pub files_pending: bool,
    /// True while the cluster lacks changes that this agent has accepted. Every caller sees it, so
    /// that one who may only register can wait for its change.
    pub changes_pending: bool,
    /// The time since pending changes were last discarded, if that is less than an hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discarded_ago_s: Option<u64>,
    /// None if the caller may not read this agent, as are the upstreams and the board.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Vec<ListenerInfo>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstreams: Option<Vec<UpstreamInstance>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_totals: Option<Vec<UpstreamTotal>>,
    /// The links to other datacenters. Empty if the caller may not read this agent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkStatus>,
    /// The members that the caller may see.
    pub members: Vec<Member>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub board: Option<Vec<BoardEntry>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkStatus {
    pub datacenter: String,
    /// `connecting`, `current`, `stale` or `expired`.
    pub state: String,
    /// The time for which the link has been failing.
    pub age_ms: u64,
    pub error: Option<String>,
    /// The number of its services that this agent holds.
    pub services: usize,
}

impl AgentStatus {
    /// Returns the member with this ID, unless it is hidden.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the entries of the status board that report a problem.
    pub fn board_problems(&self) -> impl Iterator<Item = &BoardEntry> {
        self.board.iter().flatten().filter(|entry| entry.level != "ok")
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub role: String,
    /// `leader`, `voter` or `standby`; none on an edge.
    pub raft: Option<String>,
    /// On an edge, only the host is meaningful. Released clients expect a port here.
    pub address: String,
    pub host: String,
    /// The port on which it accepts other agents; none on an edge.
    pub port: Option<u16>,
    pub version: String,
    /// True if the member currently responds, as seen by this agent or by its source.
    pub alive: bool,
    /// True if the member is an edge or relay that has stopped cleanly, which is not a problem.
    pub left: bool,
    /// Why a server that responds does not count toward the failure tolerance.
    pub fault: Option<ServerFault>,
    /// The ids of the running servers to which this server cannot open connections.
    pub cannot_connect_to: Vec<u64>,
    /// If its clock is wrong: the seconds by which it is ahead of the servers', or behind if negative.
    pub clock_offset_s: Option<i64>,
    /// The IDs of the policies that limit it, if the caller may read ACLs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<String>,
}

/// A listener, as `status` shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenerInfo {
    /// The listener's config section: `http`, `dns`, `cluster`, `upstreams[0]`.
    pub name: String,
    /// An address and port, with `https://` for TLS, or `unix:` and a path.
    pub address: String,
    /// True if other hosts can reach the listener without TLS.
    pub insecure: bool,
}

impl ListenerInfo {
    pub fn new(name: &str, address: String, insecure: bool) -> ListenerInfo {
        ListenerInfo { name: name.to_owned(), address, insecure }
    }
}

/// What a component of the agent reports about one subject.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BoardEntry {
    pub subject: String,
    /// `ok`, `warning` or `failed`.
    pub level: String,
    pub text: String,
    /// What the operator should do.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub advice: String,
    pub for_s: u64,
}
