//! Replicates keys on demand to an edge with policies: only the ranges that are read on the edge.
//!
//! The edge sends the ranges and the checksum of the keys that it holds. This is a long poll: a
//! server answers once a key, the policies or the ranges have changed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use remora_lifecycle::Backoff;
use remora_replica::Replica;
use remora_state::{HeldKeys, Topic};

use super::Edge;
use super::exposed_ranges::ExposedRanges;
use crate::peer::calls;
use crate::peer::messages::FollowedKeys;

/// Timeout of a request: longer than a server takes to catch up and to wait for a change.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(14);

/// Keys that have arrived, and the channel that reports that readers see them.
pub(super) type KeyUpdate = (HeldKeys, oneshot::Sender<()>);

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
            let call = calls::follow_keys(asked.clone(), checksum, seen);
            // A reader that subscribes to the same keys again does not cancel the request.
            let wants_others = async {
                while subscriptions.changed().await.is_ok()
                    && self.replica.subscribed_keys() == asked
                {}
            };
            let answer = tokio::select! {
                answer = self.edge.ask_server_on(&pool, &call, REQUEST_TIMEOUT) => answer,
                () = wants_others => {
                    exposed.abandoned(asked);
                    continue;
                }
            };
            let Some((index, keys)) = answer else {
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
