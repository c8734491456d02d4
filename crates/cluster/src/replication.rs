//! Replication to agents without a log.

mod apply_stream;
mod checksum;
mod downstream;
mod exposed_ranges;
mod followed_keys;
#[cfg(any(test, feature = "test-util"))]
pub(super) mod fuzzing;
mod heartbeat_interval;
mod local_node;
mod messages;
mod receiver;
mod sender;
mod snapshot_cache;
#[cfg(test)]
mod tests;
mod upstream_selection;
mod view_sender;

pub(super) use downstream::{UpstreamState, replication_service};
pub(super) use followed_keys::changed_keys;
pub(super) use local_node::LocalNode;
pub(super) use messages::UpstreamStatus;
pub(super) use receiver::{ReplicationReceiver, Upstream};
pub(super) use view_sender::advance_view;
