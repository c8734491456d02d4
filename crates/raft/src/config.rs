//! Configuration of Raft: id, directory, timings.

use std::path::PathBuf;
use std::time::Duration;

use remora_lifecycle::memory::{self, ServerMemory};
use remora_model::{LogMark, NodeId, limits};
use remora_state::LEVEL;

use super::storage::log_marker::Marker;

/// Size limits of the log and of snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSizes {
    /// Size of a log segment in bytes.
    pub segment_bytes: usize,
    /// Bytes of log after which a snapshot is due. If the last snapshot is larger than that, its
    /// size counts instead.
    pub snapshot_bytes: u64,
    /// Number of entries before a snapshot that are kept for lagging followers.
    pub keep_entries: u64,
    /// Maximum size of those entries in bytes.
    pub keep_bytes: u64,
    /// Memory for committed entries. A follower that lags by more gets its entries from the disk.
    pub cache_bytes: u64,
    /// Bytes of a snapshot that are sent in one request.
    pub snapshot_chunk: usize,
}

impl Default for LogSizes {
    fn default() -> LogSizes {
        LogSizes {
            segment_bytes: 16 * 1024 * 1024,
            snapshot_bytes: 64 * 1024 * 1024,
            keep_entries: 4096,
            keep_bytes: 32 * 1024 * 1024,
            cache_bytes: 1024 * 1024,
            snapshot_chunk: limits::SNAPSHOT_CHUNK,
        }
    }
}

/// Configuration of this server's Raft node.
#[derive(Debug, Clone)]
pub struct Config {
    pub id: NodeId,
    /// The `data_dir`: the log is in `wal` and the snapshots are in `snapshots` below it.
    pub dir: PathBuf,
    pub sizes: LogSizes,
    pub memory: ServerMemory,
    /// The last mark that `marker` has stored; `None` before the log is created. If the log does
    /// not match the mark, it was lost and the server refuses to start.
    pub mark: Option<LogMark>,
    pub marker: Marker,
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// Also the leader's lease: how long a silent leader is trusted, unless it has exited.
    pub election_max: Duration,
    /// Timeout of a proposal. After it, the outcome is unknown.
    pub proposal_timeout: Duration,
    /// The highest feature level that this server supports. It stops if the cluster's level is
    /// higher.
    pub level: u32,
}

impl Config {
    pub fn new(id: NodeId, dir: impl Into<PathBuf>) -> Config {
        Config {
            id,
            dir: dir.into(),
            sizes: LogSizes::default(),
            memory: memory::budget().server(),
            mark: None,
            marker: Marker::default(),
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(1000),
            proposal_timeout: Duration::from_millis(2300),
            level: LEVEL,
        }
    }
}
