//! Errors of the log, of proposals, of reads and of snapshots.

use std::io;
use std::path::PathBuf;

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
    #[error("{}: {why}: install a newer release", path.display())]
    Newer { path: PathBuf, why: String },
    #[error("the log in {} begins after entry {purged}, but no snapshot reaches it", dir.display())]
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
    /// Returns true if entries that this server acknowledged are missing. It must not continue
    /// under its id.
    pub fn is_loss(&self) -> bool {
        matches!(self, OpenError::LogLost { .. } | OpenError::SnapshotMissing { .. })
    }
}

impl OpenError {
    /// Returns true if a part of the data cannot be read. Other servers may still have that data. A
    /// format that this release does not know is not damage.
    pub fn is_damage(&self) -> bool {
        match self {
            OpenError::Wal(error) => error.is_damage(),
            OpenError::Snapshot { .. } => true,
            _ => false,
        }
    }
}

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Never appended. `leader` is `None` if no leader is known.
    #[error("this server is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Never appended: this server leads, but no quorum answers it.
    #[error("this leader cannot reach a quorum")]
    NoQuorum,
    /// Never appended: too many proposals are in flight.
    #[error("too many proposals in flight, at most {0} are allowed")]
    Busy(usize),
    /// Never appended: the disk has no room for more log.
    #[error("the disk is full")]
    DiskFull,
    /// Never appended.
    #[error("the command has {len} bytes, at most {max} are allowed")]
    TooLarge { len: usize, max: usize },
    /// The command may or may not be applied, now or later.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// Never appended: the node has stopped, or its log has failed.
    #[error("raft has stopped: {0}")]
    Stopped(String),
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

/// Why no snapshot was taken.
#[derive(Debug, thiserror::Error)]
pub enum TakeSnapshotError {
    /// The file cannot be written. Raft continues.
    #[error(transparent)]
    Write(#[from] io::Error),
    /// Raft has stopped.
    #[error("{0}")]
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
