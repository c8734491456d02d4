//! Exports, backups, restores, and recovery without a quorum.

pub mod etcd_trailer;
pub mod export;
pub mod export_client;
pub mod export_server;
pub mod force_recovery;
pub mod restore;
