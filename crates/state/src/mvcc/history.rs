//! All revisions of the keys since the last compaction.

use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{ClusterTime, KeyRange, Revision};

use super::key_table::{self, KeyVersion, Keys};
use super::quota_usage;
use crate::rows::{Key, KeyRow};
use crate::tree::{Item, Iter, Tree};

/// A key put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvent {
    pub key: Key,
    pub row: Option<Arc<KeyRow>>,
}

/// The events of one revision, in the order of their sub-revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionLog {
    pub at: ClusterTime,
    pub events: KeyVersions,
}

/// At least one version. Most revisions write a single key, which needs no list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyVersions {
    One(Arc<KeyVersion>),
    Many(Arc<[Arc<KeyVersion>]>),
}

impl Deref for KeyVersions {
    type Target = [Arc<KeyVersion>];

    fn deref(&self) -> &[Arc<KeyVersion>] {
        match self {
            KeyVersions::One(version) => std::slice::from_ref(version),
            KeyVersions::Many(versions) => versions,
        }
    }
}

impl Item for RevisionLog {
    fn revision(&self) -> Revision {
        self.events.first().map_or(0, |version| version.revision)
    }
}

/// The history of the keys, for reads at past revisions and for watches that start there. Revisions
/// below `compacted` can't be read. The events of that very revision still can.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub compacted: Revision,
    /// The compaction before `compacted`.
    pub compacted_before: Revision,
    /// Sorted by revision.
    log: Tree<RevisionLog>,
    /// Sorted by key, then revision.
    versions: Tree<Arc<KeyVersion>>,
    /// Derived: the bytes of all versions.
    size: u64,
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

    /// Returns the events since `revision`, inclusive, in order.
    pub fn from(&self, revision: Revision) -> impl Iterator<Item = (Revision, &RevisionLog)> {
        let first = self.log.rank(|log| log.revision() < revision);
        self.log.range(first..self.log.len()).map(|log| (log.revision(), log))
    }

    /// Returns the key as it was at `revision`.
    pub fn at(&self, key: &[u8], revision: Revision) -> Option<&Arc<KeyRow>> {
        self.version_at(key, revision)?.row.as_ref()
    }

    /// Returns the key's newest version up to `revision`.
    fn version_at(&self, key: &[u8], revision: Revision) -> Option<&Arc<KeyVersion>> {
        let newest = self.versions.last_where(|version| order(version, key, revision).is_le());
        newest.filter(|version| version.key == key)
    }

    /// Returns all versions, ordered by key and revision.
    pub(crate) fn versions(&self) -> Iter<'_, Arc<KeyVersion>> {
        self.versions.iter()
    }

    /// Returns all versions of the range's keys, ordered by key and revision.
    pub(super) fn versions_in(&self, range: &KeyRange) -> Iter<'_, Arc<KeyVersion>> {
        self.versions.range(key_table::ranks(&self.versions, range.bounds()))
    }

    /// Returns the keys of the range as they were at `revision`, in order. A key's other versions
    /// are skipped, however many there are.
    pub fn rows_at(
        &self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (Key, Arc<KeyRow>)> + use<'_> {
        let ranks = key_table::ranks(&self.versions, range.bounds());
        let mut versions = self.versions.range(ranks.clone()).peekable();
        let current = std::iter::from_fn(move || {
            let oldest = versions.next()?;
            if versions.peek().is_none_or(|next| next.key != oldest.key) {
                return Some(Some(oldest).filter(|only| only.revision <= revision));
            }
            let next_key = self.versions.rank(|version| version.key <= oldest.key);
            versions = self.versions.range(next_key..ranks.end).peekable();
            Some(self.version_at(&oldest.key, revision))
        });
        current.flatten().filter_map(|version| Some((version.key.clone(), version.row.clone()?)))
    }

    /// Returns the newest revision that is older than `age`, if there is one.
    pub fn last_before(&self, age: ClusterTime) -> Option<Revision> {
        self.log.iter().take_while(|log| log.at < age).last().map(Item::revision)
    }

    /// Returns a history that starts with the current keys.
    pub(crate) fn beginning(revision: Revision, keys: &Keys) -> History {
        let mut history = History::since(revision, 0);
        keys.entries().for_each(|version| history.keep(version.clone()));
        history
    }

    /// Returns an empty history after the given compactions.
    pub fn since(compacted: Revision, compacted_before: Revision) -> History {
        History { compacted, compacted_before, ..History::default() }
    }

    /// Stores a version for reads at past revisions.
    pub(crate) fn keep(&mut self, version: Arc<KeyVersion>) {
        self.size += size(&version);
        let old = self.versions.insert(version, |known, new| order(known, &new.key, new.revision));
        self.size -= old.map_or(0, |old| size(&old));
    }

    /// Stores the versions that one revision wrote.
    pub(crate) fn push(&mut self, at: ClusterTime, versions: &[Arc<KeyVersion>]) {
        let events = match versions {
            [] => return,
            [version] => KeyVersions::One(version.clone()),
            _ => KeyVersions::Many(versions.into()),
        };
        let log = RevisionLog { at, events };
        // The versions of the compacted revision itself are stored already, as far as the
        // compaction kept them.
        if log.revision() > self.compacted {
            versions.iter().for_each(|version| self.keep(version.clone()));
        }
        self.log.insert(log, |known, new| known.revision().cmp(&new.revision()));
    }

    /// Removes all versions that no read at `revision` or later can see. Incremental: it visits
    /// only the revisions that are removed.
    pub fn compact(&mut self, revision: Revision) {
        if revision <= self.compacted {
            return;
        }
        let before = self.log.clone();
        for log in before.iter().take_while(|log| log.revision() <= revision) {
            // A watch that starts at this revision must still get its events, including deletions.
            if log.revision() < revision {
                self.log.remove(|known| known.revision().cmp(&log.revision()));
            }
            for event in log.events.iter() {
                self.compact_key(&event.key, revision);
            }
        }
        (self.compacted_before, self.compacted) = (self.compacted, revision);
    }

    /// Keeps only the version that is current at `upto`, and removes that one, too, if it is a
    /// deletion.
    fn compact_key(&mut self, key: &[u8], upto: Revision) {
        let Some(current) = self.version_at(key, upto) else { return };
        let hidden = current.revision - Revision::from(current.row.is_some());
        while let Some(revision) = self.version_at(key, hidden).map(|version| version.revision) {
            let removed = self.versions.remove(|version| order(version, key, revision));
            self.size -= removed.map_or(0, |version| size(&version));
        }
    }
}

fn order(version: &KeyVersion, key: &[u8], revision: Revision) -> Ordering {
    (&version.key[..], version.revision).cmp(&(key, revision))
}

fn size(version: &KeyVersion) -> u64 {
    quota_usage::version(&version.key, version.row.as_deref())
}
