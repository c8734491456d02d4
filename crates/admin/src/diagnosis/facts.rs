//! The input of the diagnosis. It holds only what the caller may see.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use remora_cluster::ServerFault;
use remora_model::Health;

/// The page `/status`. Every field has a default, because the agent may be of another release.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AgentStatus {
    pub node: String,
    /// 0 until the agent has joined.
    pub id: u64,
    pub version: String,
    pub role: String,
    pub datacenter: String,
    pub synced: bool,
    pub last_contact_ms: u64,
    /// The agent that an edge or relay replicates from.
    #[serde(rename = "upstream")]
    pub source: Option<String>,
    /// RFC 3339.
    pub certificate_ends: Option<String>,
    pub leader: Option<u64>,
    pub voters: Vec<u64>,
    /// Number of unreachable agents whose nodes the leader does not fail yet.
    pub paused_expiries: u64,
    pub keys: usize,
    /// Bytes.
    pub size: u64,
    /// Bytes.
    pub quota: u64,
    /// The readiness conditions, and whether each is met.
    pub gates: BTreeMap<String, bool>,
    pub members: Vec<Member>,
    pub listeners: Vec<Listener>,
    pub upstreams: Vec<UpstreamInstance>,
    /// None if the caller may not read the agent.
    pub board: Option<Vec<BoardEntry>>,
}

impl AgentStatus {
    /// Returns the member with this ID, unless it is hidden.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the entries of the status board that report a problem.
    pub(super) fn board_problems(&self) -> impl Iterator<Item = &BoardEntry> {
        self.board.iter().flatten().filter(|entry| entry.level != "ok")
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub role: String,
    /// `leader`, `voter` or `standby`; none on an edge or relay.
    pub raft: Option<String>,
    pub alive: bool,
    /// True if it has stopped cleanly, which is not a problem.
    pub left: bool,
    /// Why a server that responds does not count toward the failure tolerance.
    pub fault: Option<ServerFault>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Listener {
    pub name: String,
    pub address: String,
    pub insecure: bool,
}

/// An instance behind an upstream. An upstream without any has one row, in the state `none`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct UpstreamInstance {
    /// The service, or `tag.service`.
    pub service: String,
    pub listen: String,
    /// `ok`, `ejected` or `none`.
    pub state: String,
    pub node: String,
    pub id: String,
    /// The reason of the last ejection.
    pub reason: String,
    /// Calls to the upstream in the last minute that got no instance.
    pub recent_unserved: u64,
    /// Failed requests to the instance in the last minute.
    pub recent_errors: u64,
    /// Requests per second in the last minute.
    pub rate: f64,
}

/// What a component of the agent reports about one subject.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct BoardEntry {
    pub subject: String,
    /// `ok`, `warning` or `failed`.
    pub level: String,
    pub text: String,
    pub for_s: u64,
}

impl BoardEntry {
    /// Returns when the entry was set (RFC 3339).
    pub(super) fn since(&self, now: SystemTime) -> Option<String> {
        let at = now.checked_sub(Duration::from_secs(self.for_s))?;
        (at >= SystemTime::UNIX_EPOCH).then(|| humantime::format_rfc3339_seconds(at).to_string())
    }
}

/// The part of the catalog that is not passing.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The worst failing check of each node that has one, by the node's name.
    pub nodes: BTreeMap<String, Failure>,
    /// When the health of a node last changed (RFC 3339), as far as it is known.
    pub node_changes: BTreeMap<String, String>,
    pub services: Vec<Service>,
    /// True if ACLs hide a node or a service.
    pub is_filtered: bool,
}

/// A check that does not pass.
#[derive(Debug, Clone)]
pub struct Failure {
    pub status: Health,
    /// See [`check_title`].
    pub check: String,
    pub output: String,
}

/// A service with the number of its instances in each state.
#[derive(Debug, Default)]
pub struct Service {
    pub name: String,
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
    pub maintenance: usize,
    /// The reason of an instance's maintenance.
    pub maintenance_reason: String,
    /// Empty if only the numbers are known.
    pub failing: Vec<FailingInstance>,
    /// When the health of an instance last changed (RFC 3339).
    pub changed: Option<String>,
}

/// An instance that is in the state warning or critical.
#[derive(Debug)]
pub struct FailingInstance {
    pub node: String,
    /// The worst failing check of the instance itself. None: only a check of its node fails.
    pub own_failure: Option<Failure>,
}

/// Returns the name to show for a check. The heartbeat has Consul's name only for Consul's clients.
pub fn check_title<'a>(id: &str, name: &'a str) -> &'a str {
    if id == remora_state::PRESENCE_CHECK { "agent heartbeat" } else { name }
}
