//! What servers report about their own health, and what an agent concludes from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use remora_model::{NodeId, ServerFault};

/// A server's report on itself, sent with its answer to `Hello`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// Index of the last log entry on its disk.
    pub durable: u64,
    pub disk_fault: Option<ServerFault>,
    /// The term and the leader that its Raft knows.
    pub leader: Option<(u64, NodeId)>,
    /// Time since its last contact with a leader.
    pub last_contact: Duration,
    /// The servers that do not answer its calls.
    pub unreachable: BTreeSet<NodeId>,
    /// On the leader, as in [`ClusterHealth`].
    pub paused_expiries: u64,
    pub uptime: Duration,
}

/// The problems of the cluster that the replicated state does not show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterHealth {
    pub faults: BTreeMap<NodeId, ServerFault>,
    /// Number of agents without a heartbeat whose nodes the leader does not fail yet, because it
    /// suspects the network or the servers.
    pub paused_expiries: u64,
}

/// The members as one agent sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Liveness {
    /// The members that do not respond.
    pub unreachable: BTreeSet<NodeId>,
    pub health: ClusterHealth,
}
