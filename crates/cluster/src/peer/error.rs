//! Errors of proposals and reads, and whether the command may have been applied.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use remora_identity::IdentityError;
use remora_net::BindError;

/// Why an agent cannot join or bootstrap a cluster. Fatal at the start.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("{key}: {why}")]
    Config { key: &'static str, why: String },
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] remora_raft::OpenError),
    /// The log is damaged, and no other server is known that could have a copy.
    #[error("{0}; put the file back, or restore a backup into an empty data_dir")]
    Damaged(remora_raft::OpenError),
    #[error("cannot bootstrap the cluster: {0}")]
    Bootstrap(String),
    #[error("the cluster rejected this agent: {0}")]
    Refused(String),
}

impl ClusterError {
    /// Returns whether every start will fail until the config or the files are changed.
    pub fn is_permanent(&self) -> bool {
        match self {
            ClusterError::Config { .. } | ClusterError::Damaged(_) => true,
            ClusterError::Identity(error) => {
                matches!(
                    error,
                    IdentityError::Content { .. } | IdentityError::InsecurePermissions { .. }
                )
            }
            ClusterError::Bind(_)
            | ClusterError::File { .. }
            | ClusterError::Log(_)
            | ClusterError::Bootstrap(_)
            | ClusterError::Refused(_) => false,
        }
    }
}

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended: safe to retry.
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

/// Why a read failed at the requested consistency.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no cluster leader")]
    NoLeader,
    #[error("this agent has not synced with the cluster yet")]
    NotSynced,
    #[error("this agent is stopping: {0}")]
    Stopped(String),
    /// The leader cannot reach a quorum.
    #[error("no quorum: the leader cannot reach most of the voters")]
    NoQuorum,
    /// This release does not support the cluster's feature level.
    #[error("{0}")]
    Outdated(String),
}
