//! Subscriptions to changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use remora_model::{KeyRange, Revision};
use remora_state::Topic;

use super::interval_tree::IntervalTree;

/// A subscription, which wakes when one of its topics has changed since it was created or last
/// woke.
#[derive(Debug)]
pub struct Watch {
    id: u64,
    signal: Arc<Wakeup>,
    topics: BTreeSet<Topic>,
    waiting: Arc<SharedTable>,
}

/// A moment in the life of a subscription. Other tasks can ask whether its topics have changed since.
#[derive(Debug, Clone)]
pub struct WatchMark {
    signal: Arc<Wakeup>,
    wakeups: u64,
}

#[derive(Debug)]
struct Wakeup {
    notify: Notify,
    /// The number of wake-ups so far.
    count: AtomicU64,
    /// Last revision before the first change that the subscriber has not looked at yet.
    before: AtomicI64,
}

#[derive(Debug, Default)]
struct SharedTable {
    table: Mutex<Table>,
    /// All subscribers have been woken for the changes up to this revision.
    settled: AtomicI64,
}

/// Subscriptions by topic, then by id. Adding and removing one takes logarithmic time, however many
/// there are for the same topic.
#[derive(Debug, Default)]
struct Table {
    next: u64,
    /// Every changed key is looked up here. In a small table, comparing is cheaper than hashing.
    waiting: BTreeMap<Topic, BTreeMap<u64, Arc<Wakeup>>>,
    /// Number of subscribed prefixes of each length, so that a key is looked up only under those.
    prefix_lengths: BTreeMap<usize, usize>,
    /// Subscriptions to key ranges, which are found by a key.
    ranges: IntervalTree<Arc<Wakeup>>,
    /// Changes with every subscription to keys.
    keys: watch::Sender<()>,
}

/// All subscriptions of a replica.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    waiting: Arc<SharedTable>,
}

impl Wakeup {
    fn new() -> Wakeup {
        let before = AtomicI64::new(Revision::MAX);
        Wakeup { notify: Notify::new(), count: AtomicU64::new(0), before }
    }

    fn wake(&self, before: Revision) {
        self.before.fetch_min(before, Ordering::AcqRel);
        self.count.fetch_add(1, Ordering::AcqRel);
        self.notify.notify_one();
    }
}

impl WatchMark {
    /// Returns false once a topic has changed, or the subscription has ended.
    pub fn is_unchanged(&self) -> bool {
        self.signal.count.load(Ordering::Acquire) == self.wakeups
    }
}

impl Watch {
    /// Waits for a change of a topic. Returns at once if there was one since the last call.
    pub async fn changed(&mut self) {
        self.touched().await;
    }

    /// Like `changed`, for a task that does not hold the subscription. Also returns when the
    /// subscription is dropped.
    pub fn touched(&self) -> impl Future<Output = ()> + Send + use<> {
        let signal = self.signal.clone();
        // `notify_one` stores a permit, so a wake-up between two calls is not lost.
        async move { signal.notify.notified().await }
    }

    /// Marks this moment. Call this before reading the state.
    pub fn mark(&self) -> WatchMark {
        let wakeups = self.signal.count.load(Ordering::Acquire);
        WatchMark { signal: self.signal.clone(), wakeups }
    }

    /// Returns a revision up to which the topics have not changed, apart from changes that were in
    /// the state at the last call. Call this before reading the state.
    pub fn unchanged_through(&self) -> Revision {
        let settled = self.waiting.settled.load(Ordering::Acquire);
        self.signal.before.swap(Revision::MAX, Ordering::AcqRel).min(settled)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut table = self.waiting.table.lock();
        for topic in &self.topics {
            table.remove(self.id, topic);
        }
        self.signal.wake(Revision::MAX);
    }
}

impl Subscriptions {
    pub(super) fn watch(&self, topics: Vec<Topic>) -> Watch {
        let topics: BTreeSet<Topic> = topics.into_iter().collect();
        let signal = Arc::new(Wakeup::new());
        let mut table = self.waiting.table.lock();
        let id = table.next;
        table.next += 1;
        for topic in &topics {
            table.insert(id, topic, &signal);
        }
        drop(table);
        Watch { id, signal, topics, waiting: self.waiting.clone() }
    }

    /// Wakes the subscribers of topics that changed between two revisions. Readers already see the
    /// changes.
    pub(super) fn wake(&self, touched: BTreeSet<Topic>, before: Revision, now: Revision) {
        let table = self.waiting.table.lock();
        if !table.waiting.is_empty() || !table.ranges.is_empty() {
            touched.iter().for_each(|topic| table.touch(topic, before));
        }
        self.waiting.settled.store(now, Ordering::Release);
    }

    /// Wakes all subscribers, because the individual changes are unknown.
    pub(super) fn wake_all(&self, before: Revision, now: Revision) {
        self.notify_all(before);
        self.waiting.settled.store(now, Ordering::Release);
    }

    /// Wakes all subscribers for changes after a revision. Unlike `wake_all`, any task may call it.
    pub(super) fn notify_all(&self, before: Revision) {
        let table = self.waiting.table.lock();
        let mut all = table.ranges.values();
        all.extend(table.waiting.values().flatten().map(|(id, signal)| (*id, signal)));
        // Each subscriber is woken once, however many topics it has.
        all.sort_unstable_by_key(|(id, _)| *id);
        all.dedup_by_key(|(id, _)| *id);
        all.iter().for_each(|(_, signal)| signal.wake(before));
    }

    /// Returns the ranges of keys that have a subscriber, apart from those of etcd's watches.
    pub(super) fn keys(&self) -> BTreeSet<KeyRange> {
        let table = self.waiting.table.lock();
        let ranges = table.waiting.keys().filter_map(|topic| match topic {
            Topic::Key(key) => Some(KeyRange::one(key.clone())),
            Topic::Prefix(prefix) => Some(KeyRange::prefix(prefix)),
            _ => None,
        });
        ranges.collect()
    }

    pub(super) fn key_changes(&self) -> watch::Receiver<()> {
        self.waiting.table.lock().keys.subscribe()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        let table = self.waiting.table.lock();
        table.waiting.is_empty() && table.prefix_lengths.is_empty() && table.ranges.is_empty()
    }
}

impl Table {
    fn insert(&mut self, id: u64, topic: &Topic, signal: &Arc<Wakeup>) {
        if let Topic::Range(range) = topic {
            return self.ranges.insert(range, id, signal.clone());
        }
        self.note_keys(topic);
        let waiting = self.waiting.entry(topic.clone()).or_default();
        if let (Topic::Prefix(prefix), true) = (topic, waiting.is_empty()) {
            *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
        }
        waiting.insert(id, signal.clone());
    }

    fn remove(&mut self, id: u64, topic: &Topic) {
        if let Topic::Range(range) = topic {
            return self.ranges.remove(range, id);
        }
        let Some(waiting) = self.waiting.get_mut(topic) else { return };
        waiting.remove(&id);
        if !waiting.is_empty() {
            return;
        }
        self.waiting.remove(topic);
        self.note_keys(topic);
        if let Topic::Prefix(prefix) = topic
            && let Some(count) = self.prefix_lengths.get_mut(&prefix.len())
        {
            *count -= 1;
            if *count == 0 {
                self.prefix_lengths.remove(&prefix.len());
            }
        }
    }

    /// Reports a subscription that begins or ends. Only edges with policies listen.
    fn note_keys(&self, topic: &Topic) {
        if matches!(topic, Topic::Key(_) | Topic::Prefix(_)) && self.keys.receiver_count() > 0 {
            self.keys.send_replace(());
        }
    }

    fn touch(&self, topic: &Topic, before: Revision) {
        self.wake(topic, before);
        let Topic::Key(key) = topic else { return };
        self.ranges.at(key, &mut |signal| signal.wake(before));
        for length in self.prefix_lengths.range(..=key.len()).map(|(length, _)| *length) {
            self.wake(&Topic::Prefix(key.slice(..length)), before);
        }
    }

    fn wake(&self, topic: &Topic, before: Revision) {
        for signal in self.waiting.get(topic).into_iter().flat_map(BTreeMap::values) {
            signal.wake(before);
        }
    }
}
