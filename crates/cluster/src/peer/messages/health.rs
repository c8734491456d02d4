//! What servers report about their own health, and what an agent concludes from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use remora_model::{NodeId, ServerFault};

use super::if_sent;

/// Values of the config, by key, that must be equal on all agents that have them. None is secret.
pub type SharedSettings = BTreeMap<String, String>;

/// A server's report on itself, sent with its answer to `Hello`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// Index of the last log entry on its disk.
    pub durable: u64,
    pub storage_fault: Option<ServerFault>,
    /// The term and the leader that its Raft knows.
    pub leader: Option<(u64, NodeId)>,
    /// Time since its last contact with a leader.
    pub last_contact: Duration,
    /// The servers that do not answer its calls.
    pub unreachable: BTreeSet<NodeId>,
    /// On the leader, as in [`ClusterHealth`].
    pub paused_expiries: u64,
    pub uptime: Duration,
    /// The servers that answer on open connections, but to which it cannot open a new one. Older
    /// releases send neither this nor the next fields.
    #[serde(deserialize_with = "if_sent")]
    pub blocked: BTreeSet<NodeId>,
    /// The servers that do not call it.
    #[serde(deserialize_with = "if_sent")]
    pub silent: BTreeSet<NodeId>,
    #[serde(deserialize_with = "if_sent")]
    pub settings: SharedSettings,
}

impl ServerReport {
    /// Returns the servers to which the reporting one cannot open a connection.
    pub fn cannot_connect_to(&self) -> impl Iterator<Item = NodeId> {
        self.unreachable.union(&self.blocked).copied()
    }

    pub fn can_connect_to(&self, id: NodeId) -> bool {
        !self.unreachable.contains(&id) && !self.blocked.contains(&id)
    }
}

/// What a restore is about to take on a server, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    pub memory: u64,
    pub disk: u64,
}

/// What a server lacks of a [`Room`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    pub lacks_memory: bool,
    pub lacks_disk: bool,
}

/// The problems of the cluster that the replicated state does not show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterHealth {
    pub faults: BTreeMap<NodeId, ServerFault>,
    /// Number of agents without a heartbeat whose nodes the leader does not fail yet, because it
    /// suspects the network or the servers.
    pub paused_expiries: u64,
    /// Pairs of running servers, of which the first cannot open a connection to the second. Older
    /// releases do not send them.
    #[serde(deserialize_with = "if_sent")]
    pub broken_links: BTreeSet<(NodeId, NodeId)>,
}

/// The members as one agent sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Liveness {
    /// The members that do not respond.
    pub unreachable: BTreeSet<NodeId>,
    pub health: ClusterHealth,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::messages::{decode, encode};

    #[test]
    fn the_messages_of_older_releases_end_before_the_links() {
        let report =
            ServerReport { durable: 7, unreachable: [NodeId(2)].into(), ..Default::default() };
        let bytes = encode(&report);
        // An empty set takes one byte.
        assert_eq!(decode(&bytes[..bytes.len() - 3]), Ok(report));
        let health = ClusterHealth { paused_expiries: 3, ..Default::default() };
        let bytes = encode(&health);
        assert_eq!(decode(&bytes[..bytes.len() - 1]), Ok(health));
    }
}
