//! The agent's status in the cluster, for status endpoints, response headers and metrics.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use remora_model::{NodeId, Role};

/// Entry of the cluster on the status board.
pub const SUBJECT: &str = remora_lifecycle::subject::CLUSTER;
/// Entry of an edge or relay that finds another cluster in the place of its own.
pub const OTHER_CLUSTER: &str = "cluster/replaced";
/// Entry of an agent that cannot hold the state.
pub const OUT_OF_MEMORY: &str = "cluster/memory";
/// Entry of an agent whose memory is too small for the catalog, or soon will be.
pub const CATALOG_MEMORY: &str = "cluster/catalog";

/// A leader that has been silent for this long may have been deposed.
pub const LEADERLESS: Duration = Duration::from_secs(2);

/// Role of a server in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    Leader,
    Voter,
    Learner,
}

/// Part of the status that every response of etcd's API contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeaderInfo {
    /// 0 until the agent has joined.
    pub id: NodeId,
    pub term: u64,
}

/// This agent's role in the cluster, and its view of the leader and the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// 0 until the agent has joined.
    pub id: NodeId,
    pub role: Role,
    /// `None` on an edge or a relay.
    pub raft: Option<RaftRole>,
    pub leader: Option<NodeId>,
    pub leader_addr: Option<SocketAddr>,
    pub term: u64,
    /// Index of the last log entry that is known to be committed; 0 if unknown.
    pub committed: u64,
    /// Servers that vote, as far as this agent knows. A change shows only once it is complete.
    pub voters: Vec<NodeId>,
    /// Index of the log entry that set these voters; 0 if unknown.
    pub membership: u64,
    /// The state was received once, and replay has reached what was committed.
    pub synced: bool,
    /// Time since this agent was last in contact with the leader. Zero on a leader with a quorum.
    pub last_contact: Duration,
    /// Address of the agent that an edge or a relay replicates from.
    pub upstream: Option<SocketAddr>,
}

/// The leader's answer to a heartbeat, confirmed by a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TtlStatus {
    /// Lives for at least this long from the moment the heartbeat was sent.
    For(Duration),
    /// Has expired, or never existed.
    Gone,
}

/// How fresh the catalog of DNS and upstreams is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogAge {
    /// It follows the cluster, with which this agent had contact that long ago.
    Replicated(Duration),
    /// It is the last one that this agent had, that long ago, and no longer changes.
    Last(Duration),
}

impl CatalogAge {
    pub fn duration(self) -> Duration {
        let (CatalogAge::Replicated(age) | CatalogAge::Last(age)) = self;
        age
    }
}
