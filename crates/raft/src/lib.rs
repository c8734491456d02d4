//! Raft, built on openraft: write-ahead log, snapshots, messages between servers, and one handle.
//!
//! A proposal is acknowledged once a quorum has fsynced it and this server has applied it. Votes,
//! entries and all other durable data go through one queue to one writer. The first disk error
//! stops the node, and nothing is acknowledged after it.

mod channels;
mod clock;
mod config;
mod election_turns;
mod error;
mod feature_level;
mod force_recovery;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handle;
mod leader_lease;
mod maintenance;
mod memory_guard;
mod metrics;
mod network;
mod propose;
mod runtime;
#[cfg(any(test, feature = "test-util"))]
mod sim_disk;
mod snapshot_check;
mod status;
mod status_signals;
mod status_watch;
mod storage;
#[cfg(test)]
mod tests;
mod types;
mod write_batches;

pub use config::{Config, LogSizes};
pub use error::{MembershipError, OpenError, ProposeError, ReadIndexError};
pub use force_recovery::RecoveredLog;
pub use handle::{PreparedRaft, RaftHandle};
pub use network::client::Transport;
pub use network::commit_lag::CommitLag;
#[cfg(any(test, feature = "test-util"))]
pub use sim_disk::{DiskFault, SimDisk};
pub use status::{Role, Status};
pub use status_signals::StatusSignal;
pub use status_watch::StatusWatch;
pub use storage::archive::set_aside;
pub use storage::disk_usage::DiskUsage;
pub use storage::log_marker::Marker;
pub use storage::open::has_log;
pub use storage::wal;
