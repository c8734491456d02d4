//! A member of the cluster.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{NodeId, NodeName};

/// The port on which agents listen for each other, unless an address has another.
pub const DEFAULT_PEER_PORT: u16 = 8300;

/// The role of an agent. Whether a server votes is decided by Raft's membership, not by this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Keeps the log, as a voter or as a learner on standby.
    Server,
    /// Receives the changes from another agent, and keeps no log.
    Edge,
    /// An edge that also sends the changes on to other agents.
    Relay,
}

impl Role {
    /// Returns whether an agent with this role replicates from an upstream, and keeps no log.
    pub fn follows(self) -> bool {
        self != Role::Server
    }

    /// Returns the role's name in config files and tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Edge => "edge",
            Role::Relay => "relay",
        }
    }
}

/// An agent that has joined the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: NodeName,
    pub role: Role,
    /// The address at which peers reach the member.
    pub peer_addr: SocketAddr,
    /// The URLs that clients get (etcd's `clientURLs`). Only those of servers are used.
    pub client_urls: Box<[String]>,
    /// Made from a random number that only the joining agent knows. Makes `AddMember` idempotent.
    pub nonce: u128,
    /// The Remora version that the member runs.
    pub version: Box<str>,
    /// The highest feature level that the member's version supports.
    pub level: u32,
}

/// Why a server that responds does not count toward the failure tolerance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum ServerFault {
    #[error("its disk does not complete writes")]
    DiskHung,
    #[error("its disk is full")]
    DiskFull,
    #[error("it has not stored the entries that were committed")]
    Behind,
    #[error("it has no contact with the leader")]
    NoLeader,
    #[error("it runs, but does not accept connections")]
    OneWay,
    #[error("it is not connected in both directions with the other voters")]
    Disconnected,
    #[error("files of its log were deleted")]
    LogDeleted,
    #[error("its memory is full")]
    MemoryFull,
    /// A fault that a later release has added. This variant stays last.
    #[error("it reports a fault")]
    #[serde(other)]
    Other,
}
