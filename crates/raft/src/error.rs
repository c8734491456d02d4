//! Errors of the log, of proposals, of reads and of membership changes.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use remora_model::NodeId;

use super::storage::wal::WalError;

/// Why a server cannot start on its data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("data_dir {}: {source}", path.display())]
    DataDir { path: PathBuf, source: io::Error },
    #[error("data_dir {}: another process uses it (it holds {})", dir.display(), lock.display())]
    Locked { dir: PathBuf, lock: PathBuf },
    #[error("the log: {0}")]
    Wal(#[from] WalError),
    #[error("the log in {}: {why}", dir.display())]
    Entries { dir: PathBuf, why: String },
    #[error("the snapshot {}: {why}", path.display())]
    Snapshot { path: PathBuf, why: String },
    #[error("{}: {why}: install a newer release, or put the file back if it is damaged", path.display())]
    Newer { path: PathBuf, why: String },
    #[error("a snapshot is missing from {}: the log begins after entry {purged}", dir.display())]
    SnapshotMissing { dir: PathBuf, purged: u64 },
    /// Entries that this server acknowledged are missing. It must not vote under its id any more.
    #[error("the log in {} ends at {last}, but had reached {known}: it was lost", dir.display())]
    LogLost { dir: PathBuf, last: String, known: u64 },
    #[error("{0}")]
    Outdated(String),
    #[error("raft: {0}")]
    Raft(String),
}

impl OpenError {
    /// Returns true if a part of the data is missing or cannot be read. Other servers may still
    /// have that data. A format that this release does not know is not damage.
    pub fn is_damage(&self) -> bool {
        match self {
            OpenError::Wal(error) => error.is_damage(),
            OpenError::Snapshot { .. }
            | OpenError::SnapshotMissing { .. }
            | OpenError::LogLost { .. } => true,
            _ => false,
        }
    }
}

/// Why a proposal has no outcome. Agents send it to each other, so its variants are frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader, or none was found. Nothing was appended: safe to retry.
    #[error("no cluster leader")]
    NoLeader,
    /// This agent has not heard from the cluster yet. Nothing was appended.
    #[error("this agent has not synced with the cluster yet")]
    NotSynced,
    /// Too many proposals are in flight. Nothing was appended.
    #[error("too many proposals in flight: {0}")]
    Busy(String),
    /// The command exceeds the limit of the log. Nothing was appended.
    #[error("the command has {len} bytes, at most {max} are allowed")]
    TooLarge { len: usize, max: usize },
    /// The command may or may not have been applied. It is never retried automatically.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The agent is stopping, or its log has failed. Nothing was appended.
    #[error("this agent is stopping: {0}")]
    Stopped(String),
    /// The disk of the leader, or of a quorum, has no room for more log. Nothing was appended.
    #[error("no space: the disk has no room for more log")]
    NoSpace,
    /// The leader cannot reach a quorum. Nothing was appended.
    #[error("no quorum: the leader cannot reach most of the voters")]
    NoQuorum,
    /// This release does not support the cluster's feature level. Nothing was appended.
    #[error("{0}")]
    Outdated(String),
}

/// Why there is no read index.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    #[error("this server is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// This server considers itself the leader, but no quorum confirmed that in time.
    #[error("no quorum confirms the leader")]
    NoQuorum,
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

/// Why a membership change failed, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this server is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was changed: another change is still in progress.
    #[error("another membership change is in progress")]
    Busy,
    /// Rejected: the requested members are not valid.
    #[error("{0}")]
    Refused(String),
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    #[error("raft has stopped: {0}")]
    Stopped(String),
}
