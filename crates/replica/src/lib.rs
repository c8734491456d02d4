//! Publishes the state: one writer, snapshots for readers, subscriptions.
//!
//! On a server `raft` writes the state, on an edge the replication receiver of `cluster`. Readers
//! load the current state without a lock. Wake-ups carry no data, so no queue can overflow:
//! subscribers read the state again.

mod backlog;
mod feed;
mod interval_tree;
mod last_catalog;
mod newer_view;
mod subscriptions;
mod view_subscriptions;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use remora_access::WallClock;
use remora_lifecycle::memory;
use remora_model::{Applied, KeyRange, Position, Revision, unix_nanos};
use remora_state::{
    Changes, KeyDiff, Outcome, Proposal, SnapshotScope, Staging, State, Topic, ViewChanges,
};

use last_catalog::AgingState;
use subscriptions::Subscriptions;

pub use backlog::Backlog;
pub use feed::{Feed, Fetch, Published, SentPosition};
pub use subscriptions::{Watch, WatchMark};
pub use view_subscriptions::{ViewSubscriptions, ViewUpdate, ViewWatch};

/// The readers' side. Cheap to clone, and never blocks the writer.
#[derive(Clone)]
pub struct Replica {
    shared: Arc<Shared>,
}

/// Checksum of the shared part of the state after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub at: Applied,
    pub sum: u32,
}

#[derive(Default)]
struct Shared {
    root: ArcSwap<State>,
    frozen: ArcSwapOption<State>,
    last_catalog: ArcSwapOption<AgingState>,
    /// See [`Replica::follow_newer_view`].
    newer_view: ArcSwapOption<AgingState>,
    is_catching_up: AtomicBool,
    awaits_keys: AtomicBool,
    changed_rows: AtomicU64,
    ended_restores: AtomicU64,
    applied: watch::Sender<Applied>,
    topics: Subscriptions,
    /// Held from the moment at which readers see a state until its subscribers are woken.
    publishing: Mutex<()>,
    feed: Feed,
    checkpoint: watch::Sender<Option<Arc<State>>>,
    agreed: watch::Sender<Option<Checksum>>,
    views: ViewSubscriptions,
}

/// The writer's side; there is exactly one.
pub struct Writer {
    state: State,
    shared: Arc<Shared>,
    /// Entries applied since the last `publish`.
    pending: Vec<Arc<Published>>,
    pending_weight: usize,
    /// Topics that the pending changes touched.
    touched: BTreeSet<Topic>,
    feed_enabled: bool,
    /// The memory budget takes the size of this state for that of the agent's data, and plans its
    /// defragmentation.
    is_budgeted: bool,
    /// The last key whose value was copied to new memory.
    relocation_cursor: Option<Bytes>,
}

/// Creates an empty state, and returns its writer and its readers' side.
pub fn new(part: SnapshotScope) -> (Writer, Replica) {
    let state = State::new(part);
    let root = ArcSwap::from_pointee(state.clone());
    let shared = Arc::new(Shared { root, ..Shared::default() });
    let (pending, touched) = (Vec::new(), BTreeSet::new());
    let writer = Writer {
        state,
        shared: shared.clone(),
        pending,
        pending_weight: 0,
        touched,
        feed_enabled: true,
        is_budgeted: true,
        relocation_cursor: None,
    };
    (writer, Replica { shared })
}

/// Returns the wall clock's time in nanoseconds since 1970.
fn wall_time() -> u64 {
    unix_nanos(SystemTime::now())
}

impl Replica {
    /// Returns the current state, which is that of a single log index.
    pub fn snapshot(&self) -> Arc<State> {
        self.shared.root.load_full()
    }

    /// Returns whether both are readers of one writer.
    pub fn is_same(&self, other: &Replica) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Returns the state that templates follow: the current one, unless it is frozen.
    pub fn template_snapshot(&self) -> Arc<State> {
        self.shared.frozen.load_full().unwrap_or_else(|| self.client_snapshot())
    }

    /// Returns the position of the state that templates follow. The subscribers of all changes up
    /// to it have been woken, so what has not been woken is unaffected by them.
    pub fn template_position(&self) -> Position {
        let _publishing = self.shared.publishing.lock();
        self.template_snapshot().position()
    }

    /// Keeps templates, DNS and upstreams on the state that they have now.
    pub fn freeze_lookups(&self) {
        self.shared.frozen.store(Some(self.template_snapshot()));
    }

    /// If lookups are frozen, lets them follow the state again after `delay`.
    pub async fn thaw_lookups(&self, delay: impl Future<Output = ()>) {
        if self.shared.frozen.load().is_some() {
            delay.await;
            let _publishing = self.shared.publishing.lock();
            self.shared.frozen.store(None);
            self.shared.topics.notify_all(Revision::MAX);
        }
    }

    /// Returns a channel that changes with every published entry, blank entries and membership
    /// changes included.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.shared.applied.subscribe()
    }

    /// Returns the number of rows that entries have changed since the start.
    pub fn changed_rows(&self) -> u64 {
        self.shared.changed_rows.load(Ordering::Relaxed)
    }

    /// Returns how many staged restores and imports were applied or abandoned since the start.
    pub fn ended_restores(&self) -> u64 {
        self.shared.ended_restores.load(Ordering::Relaxed)
    }

    /// Returns once the entry at `index` has been published here.
    pub async fn wait_for(&self, index: u64) {
        let mut applied = self.applied();
        // The sender lives as long as `self`.
        let _ = applied.wait_for(|applied| applied.index >= index).await;
    }

    /// Subscribes to changes of the topics. Subscribe first, then read: no change is missed.
    pub fn watch(&self, topics: impl IntoIterator<Item = Topic>) -> Watch {
        self.shared.topics.watch(topics.into_iter().collect())
    }

    /// Returns a channel that changes when the state after a checkpoint is available.
    pub fn checkpoints(&self) -> watch::Receiver<Option<Arc<State>>> {
        self.shared.checkpoint.subscribe()
    }

    /// Takes the state after the last checkpoint, so that its memory can be freed.
    pub fn take_checkpoint(&self) -> Option<Arc<State>> {
        let mut taken = None;
        self.shared.checkpoint.send_if_modified(|state| {
            taken = state.take();
            false
        });
        taken
    }

    /// Publishes a checksum on which the servers have agreed.
    pub fn agree(&self, checksum: Checksum) {
        self.shared.agreed.send_replace(Some(checksum));
    }

    /// Returns a channel that changes when the servers have agreed on a checksum.
    pub fn agreed_checksum(&self) -> watch::Receiver<Option<Checksum>> {
        self.shared.agreed.subscribe()
    }

    /// Returns the subscriptions to views, for replication to agents with policies.
    pub fn views(&self) -> &ViewSubscriptions {
        &self.shared.views
    }

    /// Returns the ranges of keys that something on this agent is subscribed to.
    pub fn subscribed_keys(&self) -> BTreeSet<KeyRange> {
        self.shared.topics.keys()
    }

    /// Returns a channel that changes with every subscription to keys that begins or ends.
    pub fn key_subscriptions(&self) -> watch::Receiver<()> {
        self.shared.topics.key_changes()
    }

    /// Returns the recent changes, for replication.
    pub fn feed(&self) -> &Feed {
        &self.shared.feed
    }
}

impl Writer {
    /// Returns the readers' side of this writer.
    pub fn replica(&self) -> Replica {
        Replica { shared: self.shared.clone() }
    }

    /// Returns the state with all applied entries, published or not.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Evaluates one command of the log, and applies its changes.
    pub fn apply(&mut self, at: Applied, proposal: &Proposal) -> Outcome {
        let (outcome, changes) = self.state.apply(at, proposal);
        self.apply_changes(changes);
        outcome
    }

    /// Applies a log entry that has no command.
    pub fn blank(&mut self, at: Applied) {
        let changes = self.state.blank(at);
        self.apply_changes(changes);
    }

    /// Applies changes that have already been computed.
    pub fn apply_changes(&mut self, changes: Changes) {
        self.apply_published(Published::new(changes));
    }

    /// Corrupts a row of this replica.
    #[cfg(feature = "test-util")]
    pub fn corrupt(&mut self, key: &[u8]) {
        self.state.corrupt(key);
        self.shared.root.store(self.copy_for_readers());
    }

    /// Like `apply_changes`, and keeps the encoding in which the changes are forwarded.
    pub fn apply_encoded(&mut self, changes: Changes, encoded: &[u8]) {
        // A slice would keep the whole read buffer of its connection in memory.
        self.apply_published(Published::received(changes, Bytes::copy_from_slice(encoded)));
    }

    fn apply_published(&mut self, entry: Published) {
        let was_staging = self.state.staging().is_some();
        self.touched.extend(self.state.apply_changes(&entry.changes));
        if was_staging && self.state.staging().is_none() {
            self.shared.ended_restores.fetch_add(1, Ordering::Relaxed);
        }
        if entry.changes.is_checkpoint() {
            self.checkpoint();
        }
        self.shared.changed_rows.fetch_add(entry.changes.rows.len() as u64, Ordering::Relaxed);
        self.pending_weight += entry.weight();
        self.pending.push(Arc::new(entry));
    }

    /// Hands the current state to the task that computes its checksum.
    pub fn checkpoint(&self) {
        // Without a receiver the checkpoint would only keep a whole state in memory.
        if self.shared.checkpoint.receiver_count() > 0 {
            self.shared.checkpoint.send_replace(Some(Arc::new(self.state.clone())));
        }
    }

    /// Applies the changes of this agent's view, and shows them to readers.
    pub fn apply_view_changes(&mut self, changes: ViewChanges) {
        self.touched.extend(self.state.apply_view_changes(changes));
        self.publish_state(Vec::new());
    }

    /// Updates the keys that this edge holds, if its policies restrict them, and shows them to
    /// readers. The log position stays the same.
    pub fn apply_key_diff(&mut self, diff: &KeyDiff) {
        self.touched.extend(self.state.apply_key_diff(diff));
        self.publish_state(Vec::new());
    }

    /// Returns true if the entries that are not published yet hold so much memory that it is time to.
    pub fn is_publication_due(&self) -> bool {
        self.pending_weight > memory::Cache::RecentChanges.max() / 2
    }

    /// Stops keeping recent changes. For a replica from which no agent replicates.
    pub fn disable_feed(&mut self) {
        self.feed_enabled = false;
    }

    /// Leaves the memory budget to the agent's main replica. For a second one.
    pub fn exclude_from_budget(&mut self) {
        self.is_budgeted = false;
    }

    /// Shows readers all entries applied since the last call, and wakes the subscribers.
    pub fn publish(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        self.pending_weight = 0;
        let pending = std::mem::take(&mut self.pending);
        let lineage = self.shared.root.load().identity().lineage;
        if lineage != self.state.identity().lineage && lineage != 0 {
            // The state was restored: receivers need a snapshot, and all subscribers read again.
            return self.install(self.state.clone());
        }
        self.publish_state(pending);
    }

    /// Returns the state as readers get it. Its tokens expire by the wall clock, so every check of
    /// a permission sees an expiration at once, however stale the state is.
    fn copy_for_readers(&self) -> Arc<State> {
        if self.is_budgeted {
            let usage = self.state.usage();
            let pending = self.state.staging().map_or(0, Staging::pending);
            memory::budget().record_state(usage.total(), usage.staged, pending);
        }
        Arc::new(self.state.clone().with_wall_clock(WallClock(Some(wall_time))))
    }

    /// Shows readers the state, and wakes the subscribers. `entries` have led to it.
    fn publish_state(&mut self, entries: Vec<Arc<Published>>) {
        // Only writes fragment the memory, so they also drive its defragmentation.
        if self.is_budgeted
            && let Some(bytes) = memory::budget().take_relocation()
        {
            self.relocation_cursor =
                self.state.relocate_values(self.relocation_cursor.take(), bytes);
        }
        let state = self.copy_for_readers();
        let _publishing = self.shared.publishing.lock();
        let before = self.shared.root.swap(state.clone()).revision();
        if self.feed_enabled {
            self.shared.feed.push(entries, state.holds_all_keys());
        }
        self.shared.views.advance(&state);
        self.shared.applied.send_replace(self.state.applied());
        let touched = std::mem::take(&mut self.touched);
        self.shared.topics.wake(touched, before, self.state.revision());
    }

    /// Replaces the whole state with a snapshot that was installed or restored. Wakes all
    /// subscribers. Receivers at an earlier position are told to take a snapshot.
    pub fn install(&mut self, state: State) {
        debug_assert!(
            state.identity().cluster != self.state.identity().cluster
                || !state
                    .identity()
                    .history_mark()
                    .is_superseded_by(self.state.identity().history_mark()),
            "a superseded history is installed"
        );
        self.pending.clear();
        self.pending_weight = 0;
        self.touched.clear();
        self.state = state.with_wall_clock(WallClock(None));
        let state = self.copy_for_readers();
        let _publishing = self.shared.publishing.lock();
        let before = self.shared.root.swap(state.clone()).revision();
        if state.has_catalog() && !self.replica().is_catching_up() {
            self.shared.last_catalog.store(None);
        }
        self.shared.views.replace(&state);
        self.shared.feed.reset(self.state.applied());
        self.shared.applied.send_replace(self.state.applied());
        self.shared.topics.wake_all(before, self.state.revision());
    }
}
