//! A bounded ring of recent changes, and how far each receiver has been sent them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use remora_lifecycle::memory::Cache;
use remora_model::{Applied, NodeId, limits};
use remora_state::Changes;

/// The changes of the catalog that outlast their entries may take the ring's size, divided by this.
const CATALOG_DIVISOR: usize = 8;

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
    match postcard::to_vec(changes) {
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
    /// The entries up to `base` that have changed more than keys, without those. A burst of large keys
    /// evicts all entries at once, and that is when edges need the catalog's changes most.
    catalog: VecDeque<Arc<Published>>,
    /// Position before the oldest of those.
    catalog_base: Applied,
    catalog_weight: usize,
}

impl Ring {
    fn end(&self) -> Applied {
        self.entries.back().map_or(self.base, |entry| entry.changes.applied)
    }

    /// Evicts the oldest entries, until the ring is within its bounds.
    fn trim(&mut self, max_weight: usize) {
        while self.entries.len() > limits::RING_ENTRIES
            || self.weight + self.catalog_weight > max_weight
        {
            let Some(oldest) = self.entries.pop_front() else { break };
            self.weight -= oldest.weight();
            self.base = oldest.changes.applied;
            if oldest.changes.concern_more_than_keys() {
                let rest = Published::new(oldest.changes.without_keys());
                self.catalog_weight += rest.weight();
                self.catalog.push_back(Arc::new(rest));
            }
            while self.catalog_weight > max_weight / CATALOG_DIVISOR
                && let Some(oldest) = self.catalog.pop_front()
            {
                self.catalog_weight -= oldest.weight();
                self.catalog_base = oldest.changes.applied;
            }
        }
    }
}

fn entries_after(
    entries: &VecDeque<Arc<Published>>,
    position: Applied,
) -> impl Iterator<Item = Arc<Published>> {
    entries.range(entries.partition_point(|entry| entry.changes.applied <= position)..).cloned()
}

/// An agent, if it has a certificate, and a sequence number. The agent's old stream may still be
/// open when it reconnects.
type ReceiverId = (Option<NodeId>, u64);

/// Log indexes of one receiver.
#[derive(Debug)]
struct Progress {
    sent: AtomicU64,
    awaited: watch::Sender<u64>,
}

/// The position up to which one receiver has been sent the changes. Dropping it removes the
/// receiver.
#[derive(Debug)]
pub struct SentPosition<'a> {
    feed: &'a Feed,
    id: ReceiverId,
    progress: Arc<Progress>,
}

impl SentPosition<'_> {
    pub fn set(&self, position: Applied) {
        self.progress.sent.store(position.index, Ordering::Release);
    }

    /// Returns once the receiver waits for an entry that it has not been sent.
    pub async fn is_awaited(&self) {
        let sent = self.progress.sent.load(Ordering::Acquire);
        // The sender lives as long as `self`.
        _ = self.progress.awaited.subscribe().wait_for(|awaited| *awaited > sent).await;
    }
}

impl Drop for SentPosition<'_> {
    fn drop(&mut self) {
        self.feed.receivers.lock().remove(&self.id);
    }
}

/// The recent changes that are replicated to edges and relays.
#[derive(Debug, Default)]
pub struct Feed {
    ring: Mutex<Ring>,
    tick: watch::Sender<Applied>,
    receivers: Mutex<BTreeMap<ReceiverId, Arc<Progress>>>,
    next_receiver: AtomicU64,
}

impl Feed {
    /// `has_keys` is false for a state that gets only the entries of [`Feed::catalog_after`].
    pub(super) fn push(&self, published: Vec<Arc<Published>>, has_keys: bool) {
        let Some(last) = published.last().map(|entry| entry.changes.applied) else { return };
        let mut ring = self.ring.lock();
        for entry in published {
            // `after` searches by position, and receivers take a gap for a damaged stream.
            debug_assert!(
                ring.entries.back().is_none_or(|last| {
                    !has_keys || last.changes.applied.index + 1 == entry.changes.applied.index
                }),
                "the feed has a gap before {:?}",
                entry.changes.applied
            );
            ring.weight += entry.weight();
            ring.entries.push_back(entry);
        }
        ring.trim(Cache::RecentChanges.max());
        drop(ring);
        self.tick.send_replace(last);
    }

    pub(super) fn reset(&self, at: Applied) {
        *self.ring.lock() = Ring { base: at, catalog_base: at, ..Ring::default() };
        self.tick.send_replace(at);
    }

    /// Returns at most `most` entries after `position`.
    pub fn after(&self, position: Applied, most: usize) -> Fetch {
        let ring = self.ring.lock();
        if position < ring.base || position > ring.end() {
            return Fetch::Snapshot;
        }
        Fetch::Tail(entries_after(&ring.entries, position).take(most).collect())
    }

    /// Like [`Feed::after`], for a receiver that needs no keys. It reaches further back, where the
    /// keys are missing, and so are the entries that have changed nothing else.
    pub fn catalog_after(&self, position: Applied, most: usize) -> Fetch {
        let ring = self.ring.lock();
        if position < ring.catalog_base || position > ring.end() {
            return Fetch::Snapshot;
        }
        let older = entries_after(&ring.catalog, position);
        Fetch::Tail(older.chain(entries_after(&ring.entries, position)).take(most).collect())
    }

    /// Adds a receiver that has the changes up to `position`.
    pub fn add_receiver(&self, agent: Option<NodeId>, position: Applied) -> SentPosition<'_> {
        let id = (agent, self.next_receiver.fetch_add(1, Ordering::Relaxed));
        let (sent, awaited) = (AtomicU64::new(position.index), watch::Sender::new(0));
        let progress = Arc::new(Progress { sent, awaited });
        self.receivers.lock().insert(id, progress.clone());
        SentPosition { feed: self, id, progress }
    }

    /// Records that an agent waits for the entry at `index`.
    pub fn set_awaited(&self, agent: Option<NodeId>, index: u64) {
        for (_, progress) in self.receivers.lock().range((agent, 0)..=(agent, u64::MAX)) {
            progress.awaited.send_modify(|awaited| *awaited = index.max(*awaited));
        }
    }

    /// Returns whether every receiver has been sent the entry at `index`.
    pub fn is_sent(&self, index: u64) -> bool {
        self.receivers.lock().values().all(|it| it.sent.load(Ordering::Acquire) >= index)
    }

    /// Returns a channel that changes with every publish.
    pub fn subscribe_to_end(&self) -> watch::Receiver<Applied> {
        self.tick.subscribe()
    }
}
