//! Sends the changes since a receiver's position without their keys, for `edge/catalog_bypass.rs`.
//!
//! The receiver has the catalog of that position already. So the stream needs no snapshot, and its
//! cost does not depend on the size of the catalog.

use std::io;

use remora_model::{Applied, NodeId};
use remora_replica::{Fetch, Replica};
use remora_state::Changes;

use super::downstream::Downstream;
use super::messages::{ReplicationFrame, ReplicationRequest};
use super::sender::MAX_ENTRIES;
use crate::peer::messages::encode;

/// Returns whether the feed continues the receiver's catalog from `position`.
pub(super) fn can_continue(
    replica: &Replica,
    receiver: Option<NodeId>,
    request: &ReplicationRequest,
    position: Applied,
) -> bool {
    let state = replica.snapshot();
    let identity = state.identity();
    // The changes of a view do not pass through the feed, and policies would have to filter them.
    (identity.cluster, identity.lineage) == (request.cluster, request.lineage)
        && state.view().is_none()
        && receiver.is_none_or(|receiver| state.may_hold_all(receiver))
        && matches!(replica.feed().catalog_after(position, 0), Fetch::Tail(_))
}

/// Sends changes and heartbeats, until the receiver needs a snapshot.
pub(super) async fn run(
    mut downstream: Downstream<'_>,
    receiver: Option<NodeId>,
    request: ReplicationRequest,
) -> io::Result<()> {
    let replica = downstream.replica;
    let mut feed_end = replica.feed().subscribe_to_end();
    let mut position = request.applied;
    // An entry of keys alone only advances the position, which can wait for the next heartbeat.
    let mut unsent: Option<Changes> = None;
    // A heartbeat vouches for the catalog's age, so it follows all changes that were there before it.
    let mut heartbeat = None;
    loop {
        feed_end.mark_unchanged();
        let Fetch::Tail(tail) = replica.feed().catalog_after(position, MAX_ENTRIES) else {
            return Ok(());
        };
        // Only now, or a row that was written after a new policy could be sent under the old one.
        if !can_continue(replica, receiver, &request, position) {
            return Ok(());
        }
        let is_last = tail.len() < MAX_ENTRIES;
        // A slow link must not keep the keys in memory.
        let tail: Vec<_> = tail.into_iter().map(|entry| entry.changes.without_keys()).collect();
        position = tail.last().map_or(position, |last| last.applied);
        let mut frames = Vec::new();
        for changes in tail {
            unsent = Some(changes);
            frames.extend(unsent.take_if(|it| !it.rows.is_empty()).map(|it| frame(&it).encode()));
        }
        if let Some(heartbeat) = heartbeat.take_if(|_| is_last) {
            let last = unsent.take().map(|changes| frame(&changes));
            frames.extend(last.into_iter().chain([heartbeat]).map(|it| it.encode()));
        }
        downstream.send_all(frames).await?;
        if is_last {
            tokio::select! {
                biased;
                _ = downstream.heartbeat_timer.tick() => heartbeat = Some(downstream.heartbeat()?),
                // The channel lives as long as the replica.
                _ = feed_end.changed() => {}
            }
        }
    }
}

fn frame(changes: &Changes) -> ReplicationFrame {
    ReplicationFrame::Changes(vec![encode(changes)])
}
