//! Answers the long poll in which an edge with policies asks for keys.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use remora_model::{KeyRange, NodeId};
use remora_net::rpc::NotHandled;
use remora_replica::Replica;
use remora_state::Topic;

use crate::peer::messages::FollowedKeys;

/// How long a server waits for a change before it answers that there was none.
const LONG_POLL: Duration = Duration::from_secs(10);
/// How long a server may take to catch up with the edge. The edge then asks another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the keys in these ranges that an edge may hold, and the log index at which they were
/// read. Waits for a while if their checksum is `held`, because the edge has them already. Returns
/// an error if this server does not reach the log index `seen` in time.
pub async fn changed_keys(
    replica: &Replica,
    edge: NodeId,
    asked: &BTreeSet<KeyRange>,
    (held, seen): (u32, u64),
) -> Result<(u64, FollowedKeys), NotHandled> {
    // The edge may have had its changes and its keys from agents that are ahead of this one.
    let behind = |_| NotHandled("this server is behind the agent that asks it".to_owned());
    timeout(CATCH_UP_TIMEOUT, replica.wait_for(seen)).await.map_err(behind)?;
    // Subscribe before anything is read, so that no change is missed.
    let ranges = asked.iter().cloned().map(Topic::Range);
    let mut watch = replica.watch(ranges.chain([Topic::Acl, Topic::Policies(edge)]));
    let deadline = Instant::now() + LONG_POLL;
    loop {
        let is_over = Instant::now() >= deadline;
        let state = replica.snapshot();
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
