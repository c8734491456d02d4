//! The checksums that servers report to the leader, and its verdict.

use serde::{Deserialize, Serialize};

use remora_model::{Applied, NodeId};

/// Checksums of a replica's state after a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateChecksum {
    /// Checksum of the data that every agent holds.
    pub shared: u32,
    /// Checksum of the data that servers hold: the shared data and the history.
    pub server: u32,
}

/// The report of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChecksumReport {
    pub id: NodeId,
    /// The checkpoint's position in the log.
    pub at: Applied,
    pub sum: StateChecksum,
}

/// The result of comparing the servers' checksums.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChecksumVerdict {
    /// Not all servers have reported yet.
    Pending,
    Equal,
    /// These servers differ from the majority, which consists of at least two equal ones.
    Diverged(Vec<NodeId>),
    /// The checksums differ, and there is no majority that shows which one is right.
    Split,
    /// These servers did not report in time. All checksums that were reported are equal, which is
    /// not the same as [`ChecksumVerdict::Equal`].
    Unknown(Vec<NodeId>),
}

impl ChecksumVerdict {
    /// Returns true if this replica's checksum is the one that the servers agree on.
    pub fn agrees_with(&self, id: NodeId) -> bool {
        match self {
            ChecksumVerdict::Equal => true,
            ChecksumVerdict::Diverged(ids) => !ids.contains(&id),
            ChecksumVerdict::Pending | ChecksumVerdict::Split | ChecksumVerdict::Unknown(_) => {
                false
            }
        }
    }
}
