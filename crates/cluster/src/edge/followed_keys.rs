//! Replicates keys on demand to an edge with a view: only the ranges that are read on the edge.
//!
//! The edge sends the ranges and the position of the keys that it holds. This is a long poll: a
//! server answers with the difference once a key, the policies or the ranges have changed.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use remora_lifecycle::Backoff;
use remora_model::Feature;
use remora_rpc::ConnectionPool;
use remora_state::{HeldKeys, KeyDiff, KnownKeys, NotHeld, State, Topic};

use super::Edge;
use super::exposed_ranges::ExposedRanges;
use crate::peer::calls::{self, RequestError};
use crate::peer::delivery::{Delivery, Recipient, Repetition};
use crate::peer::messages::FollowedKeys;
use crate::peer::retry::LeaderClient as _;

/// Timeout of a request: enough for `limits::HELD_KEYS` at 256 kbit/s. It need not detect a dead
/// server, because a connection fails after a few seconds of silence.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// How long keys that have arrived wait for the view to catch up with them.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(14);
/// How often a server verifies the checksum of the edge's keys. Differences alone would never
/// repair a damaged row.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Keys that have arrived, and the channel that reports that readers see them.
pub(super) type KeyUpdate = (KeyDiff, oneshot::Sender<()>);

/// Asks for keys for as long as this agent has a view.
pub async fn run(edge: &Edge, arrived: mpsc::Sender<KeyUpdate>) {
    let mut members = edge.replica.watch([Topic::Members]);
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    let (mut seen, mut lineage) = (0, 0);
    let mut verified = Instant::now();
    let own_pool = || edge.pool.with_network(edge.pool.network().clone());
    let (mut pool, mut exposed) = (own_pool(), ExposedRanges::default());
    loop {
        let mut subscriptions = edge.replica.key_subscriptions();
        let asked = edge.replica.subscribed_keys();
        let state = edge.replica.snapshot();
        // While all keys are on their way, a request would fetch some twice, and would be refused
        // for a large range. Their readers see them as pending.
        let known = state.known_keys(&asked).filter(|_| !edge.replica.awaits_keys());
        let Some((mut known, held)) = known.zip(state.held_ranges()) else {
            drop((state, subscriptions));
            // A new state wakes all subscribers.
            members.changed().await;
            continue;
        };
        // After a recovery with a clock that is behind, the log may be shorter than before.
        if std::mem::replace(&mut lineage, state.identity().lineage) != lineage {
            seen = 0;
        }
        seen = state.applied().index.max(seen);
        let knows_diffs = state.supports(Feature::KeyDiffs);
        let verifies = !knows_diffs || verified.elapsed() >= VERIFY_INTERVAL;
        if verifies {
            known.checksum = state.held_keys().map(|keys| keys.checksum());
        }
        // A server answers at once if a range is new. That response may be large, and a
        // cancellation would not stop it: the next request would only fetch the same keys again.
        let is_pending = |range| matches!(state.holds_range(range), Err(NotHeld::Pending(_)));
        let is_fetching = knows_diffs && known.ranges().any(is_pending);
        let view = state.view().cloned();
        // A snapshot would keep withdrawn values in memory.
        drop(state);
        if exposed.exceed(&held) {
            (pool, exposed) = (own_pool(), ExposedRanges::default());
        }
        known.needs_grants |= exposed.is_uncertain();
        if asked.is_empty() && !known.needs_grants {
            tokio::select! {
                () = members.changed() => {}
                _ = subscriptions.changed() => {}
            }
            continue;
        }
        let request = async {
            let poll = |server| poll(edge, &pool, server, &known, seen, knows_diffs);
            let repetition = if is_fetching { Repetition::Costly } else { Repetition::Safe };
            edge.selector.attempt(Delivery(Recipient::Server, repetition), poll).await.ok()
        };
        // A reader that subscribes to the same keys again does not cancel the request.
        let wants_others = async {
            if is_fetching {
                pending::<()>().await;
            }
            while subscriptions.changed().await.is_ok() && edge.replica.subscribed_keys() == asked {
            }
        };
        // The server that is being polled may have missed a restore. And a response that is on its way
        // may have keys that were withdrawn since.
        let is_current =
            |state: &State| state.identity().lineage == lineage && state.view() == view.as_ref();
        let is_outdated = async {
            while is_current(&edge.replica.snapshot()) {
                members.changed().await;
            }
        };
        let is_obsolete = select(Box::pin(is_outdated), Box::pin(wants_others)).map(drop);
        let answer = tokio::select! {
            biased;
            () = is_obsolete => {
                exposed.abandoned(asked);
                continue;
            }
            answer = request => answer,
        };
        let Some((index, diff)) = answer else {
            exposed.abandoned(asked);
            sleep(backoff.next_delay()).await;
            continue;
        };
        seen = index;
        if verifies {
            verified = Instant::now();
        }
        if !diff.is_empty() {
            exposed.received(diff.held_ranges().unwrap_or(held));
        }
        let (published, is_published) = oneshot::channel();
        if arrived.send((diff, published)).await.is_err() {
            return;
        }
        let _ = is_published.await;
        backoff.reset();
    }
}

/// Returns what has changed, with the log index at which the server has read it.
async fn poll(
    edge: &Edge,
    pool: &ConnectionPool,
    server: SocketAddr,
    known: &KnownKeys,
    seen: u64,
    knows_diffs: bool,
) -> Result<(u64, KeyDiff), RequestError> {
    let (index, diff) = if knows_diffs {
        calls::follow_key_diff(known.clone(), seen).offer(pool, server, REQUEST_TIMEOUT).await?
    } else {
        request_all_keys(pool, server, known, seen).await?
    };
    if diff.has_rows() {
        // Keys must not be newer than the view, whose tokens and policies authorize their
        // readers. Without a quorum, a relay may stay behind one server, but not behind its own.
        let reached = timeout(CATCH_UP_TIMEOUT, edge.catch_up(&edge.replica, index)).await;
        reached.map_err(|_| RequestError::Declined(server))?;
    }
    Ok((index, diff))
}

/// Polls a server that may not know differences, and sends all keys after any change.
async fn request_all_keys(
    pool: &ConnectionPool,
    server: SocketAddr,
    known: &KnownKeys,
    seen: u64,
) -> Result<(u64, KeyDiff), RequestError> {
    let checksum = known.checksum.filter(|_| !known.needs_grants);
    let asked = known.ranges().cloned().collect();
    let call = calls::follow_keys(asked, checksum.unwrap_or(HeldKeys::NO_CHECKSUM), seen);
    let (index, keys) = call.offer(pool, server, REQUEST_TIMEOUT).await?;
    let diff = match keys {
        FollowedKeys::Changed(keys) => keys.into(),
        FollowedKeys::Unchanged(revision) => known.unchanged_at(revision),
    };
    Ok((index, diff))
}
