//! Raft's storage: the log, snapshots, the state machine.

pub mod archive;
pub mod disk_usage;
mod log_cache;
pub mod log_marker;
pub mod log_store;
pub mod open;
pub mod retention;
pub mod snapshot_file;
pub mod snapshot_store;
pub mod state_machine;
pub mod wal;
