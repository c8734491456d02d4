//! Replication to agents without a log: the stream's format, its sender, and how it is applied.

pub mod apply_stream;
mod catalog_sender;
pub mod checksum;
pub mod downstream;
mod extent;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod heartbeat_interval;
pub mod messages;
mod pace;
pub mod propagation;
pub mod receiver_memory;
mod sender;
mod snapshot_cache;
pub mod source_selection;
#[cfg(test)]
mod tests;
pub mod view_sender;
