//! Raft's messages between servers.

pub mod client;
pub mod codec;
pub mod commit_lag;
pub mod lost_log;
pub mod messages;
mod piggyback;
pub mod server;
