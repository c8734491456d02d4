//! All revisions of the keys since the last compaction, as an undo log.
//!
//! Each write records the version that it replaced, so it only appends. A read of the past walks
//! back from the current version (`past.rs`). Few versions enter a table by key, the *anchors*:
//! deletions, which have no current version to start from, and enough others to keep walks short.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{ClusterTime, Revision};

use super::key_table::{KeyVersion, Keys};
use super::quota_usage;
use super::revision_log::{KeyVersions, KeyWrite, Log, RevisionLog};
use crate::rows::{Key, KeyRow};
use crate::tree::Tree;

/// The maximum number of a key's versions from one anchor to the next.
pub(crate) const ANCHOR_INTERVAL: i64 = if cfg!(test) { 3 } else { 8 };

/// A key put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvent {
    pub key: Key,
    pub row: Option<Arc<KeyRow>>,
}

/// A key put or deleted at a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEvent {
    pub revision: Revision,
    pub event: KeyEvent,
    /// The key's previous row. `None` if it wasn't requested, didn't exist or was compacted.
    pub prev: Option<Arc<KeyRow>>,
}

/// The history of the keys, for reads at past revisions and for watches that start there. Revisions
/// below `compacted` can't be read. The events of that very revision still can.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub compacted: Revision,
    /// The compaction before `compacted`.
    pub compacted_before: Revision,
    /// The entry of `compacted` has no replaced versions.
    log: Log,
    /// Sorted by key, then revision. All are newer than `compacted`.
    pub(crate) anchors: Tree<Arc<KeyVersion>>,
    /// Derived: the number and the bytes of all versions that a read can see.
    count: usize,
    size: u64,
}

impl KeyWrite {
    fn is_anchor(&self) -> bool {
        let Some(new) = &self.version.row else { return true };
        let old = self.replaced.as_ref().and_then(|old| old.row.as_ref());
        // A transaction that deletes and creates a key restarts its count.
        old.is_some_and(|old| {
            new.version <= old.version
                || new.version / ANCHOR_INTERVAL != old.version / ANCHOR_INTERVAL
        })
    }
}

impl History {
    /// Returns the oldest revision that can still be read, or 0 before the first compaction.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns the compaction before the newest one, or 0 if there was none.
    pub fn compacted_before(&self) -> Revision {
        self.compacted_before
    }

    /// Returns the bytes of all versions, including the current ones.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the number of all versions, including the current ones.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the events since `revision`, inclusive, in order.
    pub fn from(&self, revision: Revision) -> impl Iterator<Item = (Revision, &RevisionLog)> {
        self.log.since(revision).map(|log| (log.revision, log))
    }

    /// Returns the version that this one replaced, unless its key was absent or that is compacted.
    pub(super) fn previous(&self, version: &KeyVersion) -> Option<&Arc<KeyVersion>> {
        self.log.get(version.revision)?.events.replaced(&version.key)
    }

    /// Returns the time of the oldest revision that a watch can start from.
    pub fn oldest_time(&self) -> Option<ClusterTime> {
        self.from(Revision::MIN).next().map(|(_, log)| log.at)
    }

    /// Returns the newest revision that is older than `age`, if there is one.
    pub fn last_before(&self, age: ClusterTime) -> Option<Revision> {
        self.from(Revision::MIN).take_while(|(_, log)| log.at < age).last().map(|last| last.0)
    }

    /// Returns a history that starts with the current keys.
    pub(crate) fn beginning(revision: Revision, keys: &Keys) -> History {
        let mut history = History::since(revision, 0);
        keys.entries().for_each(|version| history.add_version(version));
        history
    }

    /// Returns an empty history after the given compactions.
    pub fn since(compacted: Revision, compacted_before: Revision) -> History {
        History { compacted, compacted_before, ..History::default() }
    }

    /// Counts a version that a read can see.
    pub(crate) fn add_version(&mut self, version: &KeyVersion) {
        self.count += 1;
        self.size += quota_usage::version(&version.key, version.row.as_deref());
    }

    /// Saturates, because a backup's author chooses what its history holds.
    fn remove_version(&mut self, version: &KeyVersion) {
        self.count = self.count.saturating_sub(1);
        let size = quota_usage::version(&version.key, version.row.as_deref());
        self.size = self.size.saturating_sub(size);
    }

    /// Stores the writes of one revision, in the order of their sub-revisions.
    pub(crate) fn push(&mut self, revision: Revision, at: ClusterTime, writes: Vec<KeyWrite>) {
        let Some(events) = KeyVersions::new(writes) else { return };
        // The versions of the compacted revision itself are counted already, as far as the
        // compaction kept them.
        for write in if revision > self.compacted { events.writes() } else { &[] } {
            self.add_version(&write.version);
            if write.is_anchor() {
                self.anchors.insert(write.version.clone(), |known, new| order(known, new));
            }
        }
        self.log.push(RevisionLog { revision, at, events });
    }

    /// Removes all versions that no read at `revision` or later can see. Incremental: it visits
    /// only the revisions that are removed.
    pub fn compact(&mut self, revision: Revision) {
        if revision <= self.compacted {
            return;
        }
        let before = self.log.clone();
        for log in before.since(self.compacted + 1).take_while(|log| log.revision <= revision) {
            log.events.writes().iter().for_each(|write| self.compact_write(write));
        }
        // A watch that starts at this revision must still get its events, including deletions.
        self.log.truncate(revision);
        (self.compacted_before, self.compacted) = (self.compacted, revision);
    }

    /// No read sees the replaced version any more, nor a deletion.
    fn compact_write(&mut self, write: &KeyWrite) {
        let KeyWrite { version, replaced } = write;
        let deletion = version.row.is_none().then_some(version);
        replaced.iter().chain(deletion).for_each(|hidden| self.remove_version(hidden));
        if write.is_anchor() {
            self.anchors.remove(Some(&version.key), |known| order(known, version));
        }
    }
}

fn order(left: &KeyVersion, right: &KeyVersion) -> Ordering {
    (&left.key, left.revision).cmp(&(&right.key, right.revision))
}
