//! Replicates keys on demand to an edge with policies: only the ranges that are read on the edge.
//!
//! The edge sends the ranges and the checksum of the keys that it holds. This is a long poll: a
//! server answers once a key, the policies or the ranges have changed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use remora_lifecycle::Backoff;
use remora_model::{KeyRange, NodeId};
use remora_net::rpc::NotHandled;
use remora_replica::Replica;
use remora_state::{HeldKeys, Topic};

use super::Edge;
use super::exposed_ranges::ExposedRanges;
use crate::peer::messages::{FollowedKeys, PeerRequest, PeerResponse};

/// How long a server waits for a change before it answers that there was none.
const LONG_POLL: Duration = Duration::from_secs(10);
/// How long a server may take to catch up with the edge. The edge then asks another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a request: longer than the two waits above together.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(14);

/// Keys that have arrived, and the channel that reports that readers see them.
pub(super) type KeyUpdate = (HeldKeys, oneshot::Sender<()>);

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

/// The task on an edge that polls a server for keys.
pub(super) struct KeyFollower {
    pub replica: Replica,
    pub edge: Arc<Edge>,
    pub arrived: mpsc::Sender<KeyUpdate>,
}

impl KeyFollower {
    /// Asks for keys for as long as this agent's policies restrict them.
    pub async fn run(self) {
        let mut members = self.replica.watch([Topic::Members]);
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        let mut seen = 0;
        let own_pool = || self.edge.pool.with_network(self.edge.pool.network().clone());
        let (mut pool, mut exposed) = (own_pool(), ExposedRanges::default());
        loop {
            let Some(mut held) = self.replica.snapshot().held_keys() else {
                // A new state wakes all subscribers.
                members.changed().await;
                continue;
            };
            if exposed.exceed(&held.ranges()) {
                (pool, exposed) = (own_pool(), ExposedRanges::default());
            }
            let mut subscriptions = self.replica.key_subscriptions();
            let asked = self.replica.subscribed_keys();
            if asked.is_empty() && held.is_empty() && !exposed.is_uncertain() {
                tokio::select! {
                    () = members.changed() => {}
                    _ = subscriptions.changed() => {}
                }
                continue;
            }
            seen = self.replica.snapshot().applied().index.max(seen);
            let checksum =
                if exposed.is_uncertain() { HeldKeys::NO_CHECKSUM } else { held.checksum() };
            let request = PeerRequest::FollowKeys { asked: asked.clone(), held: checksum, seen };
            // A reader that subscribes to the same keys again does not cancel the request.
            let wants_others = async {
                while subscriptions.changed().await.is_ok()
                    && self.replica.subscribed_keys() == asked
                {}
            };
            let answer = tokio::select! {
                answer = self.edge.ask_server_on(&pool, &request, REQUEST_TIMEOUT) => answer,
                () = wants_others => {
                    exposed.abandoned(asked);
                    continue;
                }
            };
            let Some(PeerResponse::Keys(index, keys)) = answer else {
                exposed.abandoned(asked);
                sleep(backoff.next_delay()).await;
                continue;
            };
            seen = index;
            let keys = match keys {
                FollowedKeys::Changed(keys) => {
                    exposed.received(keys.ranges());
                    keys
                }
                FollowedKeys::Unchanged(revision) => {
                    held.revision = revision;
                    held
                }
            };
            let (published, is_published) = oneshot::channel();
            if self.arrived.send((keys, published)).await.is_err() {
                return;
            }
            let _ = is_published.await;
            backoff.reset();
        }
    }
}
