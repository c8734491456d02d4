//! A bounded ring of recent changes, and how far each receiver has been sent them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use remora_model::{Applied, limits};
use remora_state::Changes;

/// Changes of one log entry, encoded at most once for all receivers.
#[derive(Debug)]
pub struct Published {
    pub changes: Changes,
    encoded: OnceLock<Bytes>,
}

impl Published {
    pub(super) fn new(changes: Changes) -> Published {
        Published { changes, encoded: OnceLock::new() }
    }

    /// Wraps changes that were received, with the encoding in which they are forwarded.
    pub(super) fn received(changes: Changes, encoded: Bytes) -> Published {
        Published { changes, encoded: OnceLock::from(encoded) }
    }

    /// Returns the changes as they are sent to edges and relays (postcard), without what never
    /// leaves servers.
    pub fn encoded(&self) -> &Bytes {
        self.encoded.get_or_init(|| encode(&self.changes.shared()))
    }

    /// Returns roughly the bytes that this keeps in memory: the rows, and once more their encoding.
    pub(super) fn weight(&self) -> usize {
        2 * self.changes.weight()
    }
}

fn encode(changes: &Changes) -> Bytes {
    match postcard::to_stdvec(changes) {
        Ok(bytes) => bytes.into(),
        Err(error) => unreachable!("changes are plain data: {error}"),
    }
}

/// The result of reading the feed from a position.
#[derive(Debug)]
pub enum Fetch {
    /// The changes after the position, oldest first. Empty if there are none yet.
    Tail(Vec<Arc<Published>>),
    /// The position is outside the ring: the receiver needs a snapshot.
    Snapshot,
}

#[derive(Debug, Default)]
struct Ring {
    /// Position before the oldest entry.
    base: Applied,
    entries: VecDeque<Arc<Published>>,
    weight: usize,
}

/// The position up to which one receiver has been sent the changes. Dropping it removes the
/// receiver.
#[derive(Debug)]
pub struct SentPosition(Arc<AtomicU64>);

impl SentPosition {
    pub fn set(&self, position: Applied) {
        self.0.store(position.index, Ordering::Release);
    }
}

/// The recent changes that are replicated to edges and relays.
#[derive(Debug, Default)]
pub struct Feed {
    ring: Mutex<Ring>,
    tick: watch::Sender<Applied>,
    receivers: Mutex<Vec<Weak<AtomicU64>>>,
}

impl Feed {
    pub(super) fn push(&self, published: &[Arc<Published>]) {
        let mut ring = self.ring.lock();
        for entry in published {
            ring.weight += entry.weight();
            ring.entries.push_back(entry.clone());
        }
        while ring.entries.len() > limits::RING_ENTRIES || ring.weight > limits::RING_BYTES {
            let Some(oldest) = ring.entries.pop_front() else { break };
            ring.weight -= oldest.weight();
            ring.base = oldest.changes.applied;
        }
        drop(ring);
        if let Some(last) = published.last() {
            self.tick.send_replace(last.changes.applied);
        }
    }

    pub(super) fn reset(&self, at: Applied) {
        *self.ring.lock() = Ring { base: at, ..Ring::default() };
        self.tick.send_replace(at);
    }

    /// Returns at most `most` entries after `position`.
    pub fn after(&self, position: Applied, most: usize) -> Fetch {
        let ring = self.ring.lock();
        let end = ring.entries.back().map_or(ring.base, |entry| entry.changes.applied);
        if position < ring.base || position > end {
            return Fetch::Snapshot;
        }
        let from = ring.entries.partition_point(|entry| entry.changes.applied <= position);
        Fetch::Tail(ring.entries.iter().skip(from).take(most).cloned().collect())
    }

    /// Adds a receiver that has the changes up to `position`.
    pub fn add_receiver(&self, position: Applied) -> SentPosition {
        let sent = Arc::new(AtomicU64::new(position.index));
        let mut receivers = self.receivers.lock();
        receivers.retain(|receiver| receiver.strong_count() > 0);
        receivers.push(Arc::downgrade(&sent));
        SentPosition(sent)
    }

    /// Returns whether every receiver has been sent the entry at `index`.
    pub fn is_sent(&self, index: u64) -> bool {
        let receivers = self.receivers.lock();
        let mut positions = receivers.iter().filter_map(Weak::upgrade);
        positions.all(|sent| sent.load(Ordering::Acquire) >= index)
    }

    /// Returns a channel that changes with every publish.
    pub fn tick(&self) -> watch::Receiver<Applied> {
        self.tick.subscribe()
    }
}
