//! Errors of proposals and reads, and whether the command may have been applied.

use std::io;
use std::path::PathBuf;

use remora_identity::IdentityError;
use remora_net::BindError;
pub use remora_raft::ProposeError;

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
    /// The log is missing or damaged, and this server cannot get a copy from another one.
    #[error("{error}; put the file back, or {remedy}")]
    Damaged { error: remora_raft::OpenError, remedy: &'static str },
    /// An identity file is missing or damaged.
    #[error("{error}; put the file back, or {remedy}")]
    LostFile { error: IdentityError, remedy: &'static str },
    #[error("cannot bootstrap the cluster: {0}")]
    Bootstrap(String),
}

impl ClusterError {
    /// Returns whether every start will fail until the config or the files are changed.
    pub fn is_permanent(&self) -> bool {
        match self {
            ClusterError::Config { .. }
            | ClusterError::Damaged { .. }
            | ClusterError::LostFile { .. } => true,
            ClusterError::Identity(error) => {
                matches!(
                    error,
                    IdentityError::Content { .. } | IdentityError::InsecurePermissions { .. }
                )
            }
            ClusterError::Bind(_)
            | ClusterError::File { .. }
            | ClusterError::Log(_)
            | ClusterError::Bootstrap(_) => false,
        }
    }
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

impl ReadError {
    /// Fails if the agent has dropped its keys, leases and sessions since it decided to serve a request
    /// itself. They must not seem to be deleted.
    pub fn require_all_keys(state: &remora_state::State) -> Result<(), ReadError> {
        if state.holds_all_keys() { Ok(()) } else { Err(ReadError::NotSynced) }
    }
}
