//! Answers the long poll in which an edge with policies asks for keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use remora_model::{KeyRange, NodeId};
use remora_replica::{Replica, Watch};
use remora_rpc::NotHandled;
use remora_state::{KeyDiff, KnownKeys, State, Topic};

use super::Server;
use crate::peer::messages::FollowedKeys;

/// How long a server waits for a change before it answers that there was none.
const LONG_POLL: Duration = Duration::from_secs(10);
/// How long a server may take to catch up with the edge. The edge then asks another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns what an edge lacks, and the log index at which it was read. Waits for a while if it
/// lacks nothing. A survey ends the wait, because only the response tells the edge that its keys are
/// still current at the survey's revision.
pub async fn next_key_diff(
    server: &Server,
    edge: NodeId,
    mut known: KnownKeys,
    seen: u64,
) -> Result<(u64, KeyDiff), NotHandled> {
    let replica = &server.replica;
    catch_up(replica, seen).await?;
    let mut watch = subscribe(replica, edge, known.ranges());
    let mut surveyed = server.surveys.revision.subscribe();
    let deadline = Instant::now() + LONG_POLL;
    loop {
        let is_over = Instant::now() >= deadline;
        let state = with_keys(replica)?;
        let diff = state.key_diff(edge, &known);
        let revision = *surveyed.borrow_and_update();
        let is_surveyed = known.revision() < revision && revision <= state.revision();
        if is_over || is_surveyed || !diff.is_empty() {
            return Ok((state.applied().index, diff));
        }
        drop(state);
        // It has just been verified.
        known.checksum = None;
        tokio::select! {
            _ = timeout_at(deadline, watch.changed()) => {}
            Ok(()) = surveyed.changed() => {}
        }
    }
}

/// Like [`next_key_diff`], for edges below `Feature::KeyDiffs`: returns all keys in these ranges that
/// the edge may hold, unless their checksum is `held`.
pub async fn changed_keys(
    replica: &Replica,
    edge: NodeId,
    asked: &BTreeSet<KeyRange>,
    (held, seen): (u32, u64),
) -> Result<(u64, FollowedKeys), NotHandled> {
    catch_up(replica, seen).await?;
    let mut watch = subscribe(replica, edge, asked.iter());
    let deadline = Instant::now() + LONG_POLL;
    loop {
        let is_over = Instant::now() >= deadline;
        let state = with_keys(replica)?;
        let (index, keys) = (state.applied().index, state.readable_keys(edge, asked));
        drop(state);
        if keys.checksum() != held {
            return Ok((index, FollowedKeys::Changed(keys)));
        }
        if is_over {
            return Ok((index, FollowedKeys::Unchanged(keys.revision)));
        }
        let _ = timeout_at(deadline, watch.changed()).await;
    }
}

/// Returns the state, unless this server has dropped its keys. The edge would take them for deleted.
fn with_keys(replica: &Replica) -> Result<Arc<State>, NotHandled> {
    let state = Some(replica.snapshot()).filter(|state| state.holds_all_keys());
    state.ok_or_else(|| NotHandled("this server lacks the memory for the keys".to_owned()))
}

/// Waits for the log index `seen`. The edge may have had its changes and its keys from agents that
/// are ahead of this one.
async fn catch_up(replica: &Replica, seen: u64) -> Result<(), NotHandled> {
    let behind = |_| NotHandled("this server is behind the agent that asks it".to_owned());
    timeout(CATCH_UP_TIMEOUT, replica.wait_for(seen)).await.map_err(behind)
}

/// Subscribes to all that can change the edge's keys. Call it before reading, to miss no change.
fn subscribe<'a>(
    replica: &Replica,
    edge: NodeId,
    ranges: impl Iterator<Item = &'a KeyRange>,
) -> Watch {
    replica.watch(ranges.cloned().map(Topic::Range).chain([Topic::Acl, Topic::Policies(edge)]))
}
