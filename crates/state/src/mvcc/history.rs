//! All revisions of the keys since the last compaction.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_model::{ClusterTime, KeyRange, Revision};

use super::quota_usage;
use crate::rows::{Key, KeyRow};

/// A key put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvent {
    pub key: Key,
    pub row: Option<Arc<KeyRow>>,
}

/// The events of one revision, in the order of their sub-revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionLog {
    pub at: ClusterTime,
    pub events: Vec<KeyEvent>,
}

/// The history of the keys, for reads at past revisions and for watches that start there. Revisions
/// below `compacted` can't be read. The events of that very revision still can.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub compacted: Revision,
    /// The compaction before `compacted`.
    pub compacted_before: Revision,
    pub log: OrdMap<Revision, Arc<RevisionLog>>,
    pub versions: OrdMap<(Key, Revision), Option<Arc<KeyRow>>>,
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
    pub fn from(
        &self,
        revision: Revision,
    ) -> impl Iterator<Item = (Revision, &Arc<RevisionLog>)> + '_ {
        self.log.range(revision..).map(|(at, log)| (*at, log))
    }

    /// Returns the key as it was at `revision`.
    pub fn at(&self, key: &Key, revision: Revision) -> Option<&Arc<KeyRow>> {
        let upto = (key.clone(), revision);
        let ((found, _), row) = self.versions.get_prev(&upto)?;
        if found == key { row.as_ref() } else { None }
    }

    /// Returns all versions of the range's keys, ordered by key and revision.
    pub(super) fn versions_in<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a (Key, Revision), &'a Option<Arc<KeyRow>>)> + 'a {
        let from = (range.key.clone(), Revision::MIN);
        self.versions.range(from..).take_while(move |((key, _), _)| range.contains(key))
    }

    /// Returns the keys of the range as they were at `revision`, in order.
    pub fn rows_at<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (Key, Arc<KeyRow>)> + 'a {
        let mut versions =
            self.versions_in(range).filter(move |((_, at), _)| *at <= revision).peekable();
        std::iter::from_fn(move || {
            loop {
                let ((key, _), row) = versions.next()?;
                let superseded = versions.peek().is_some_and(|((next, _), _)| next == key);
                if let (false, Some(row)) = (superseded, row) {
                    return Some((key.clone(), row.clone()));
                }
            }
        })
    }

    /// Returns the newest revision that is older than `age`, if there is one.
    pub fn last_before(&self, age: ClusterTime) -> Option<Revision> {
        self.log.iter().take_while(|(_, log)| log.at < age).last().map(|(at, _)| *at)
    }

    /// Returns a history that starts with the current keys.
    pub fn beginning(revision: Revision, keys: &OrdMap<Key, Arc<KeyRow>>) -> History {
        let mut history = History::since(revision, 0);
        for (key, row) in keys {
            history.keep(key.clone(), row.modified, Some(row.clone()));
        }
        history
    }

    /// Returns an empty history after the given compactions.
    pub fn since(compacted: Revision, compacted_before: Revision) -> History {
        History { compacted, compacted_before, ..History::default() }
    }

    /// Stores the version that the key got at that revision.
    pub fn keep(&mut self, key: Key, revision: Revision, row: Option<Arc<KeyRow>>) {
        self.size += quota_usage::version(&key, row.as_deref());
        let old = self.versions.insert((key.clone(), revision), row);
        self.size -= old.map_or(0, |old| quota_usage::version(&key, old.as_deref()));
    }

    pub fn push(&mut self, revision: Revision, at: ClusterTime, events: Vec<KeyEvent>) {
        // The versions of the compacted revision itself are stored already, as far as the
        // compaction kept them.
        if revision > self.compacted {
            for KeyEvent { key, row } in &events {
                self.keep(key.clone(), revision, row.clone());
            }
        }
        self.log.insert(revision, Arc::new(RevisionLog { at, events }));
    }

    /// Removes all versions that no read at `revision` or later can see. Incremental: it visits
    /// only the revisions that are removed.
    pub fn compact(&mut self, revision: Revision) {
        if revision <= self.compacted {
            return;
        }
        let going: Vec<Revision> = self.log.range(..=revision).map(|(at, _)| *at).collect();
        for at in going {
            let Some(log) = self.log.get(&at).cloned() else { continue };
            // A watch that starts at this revision must still get its events, including deletions.
            if at < revision {
                self.log.remove(&at);
            }
            for event in &log.events {
                self.compact_key(&event.key, revision);
            }
        }
        (self.compacted_before, self.compacted) = (self.compacted, revision);
    }

    /// Keeps only the version that is current at `upto`, and removes that one, too, if it is a
    /// deletion.
    fn compact_key(&mut self, key: &Key, upto: Revision) {
        let newest = self.versions.get_prev(&(key.clone(), upto));
        let Some(((found, at), row)) = newest else { return };
        if found != key {
            return;
        }
        let keep_from = if row.is_some() { *at } else { *at + 1 };
        let below = (key.clone(), keep_from - 1);
        while let Some(((found, at), _)) = self.versions.get_prev(&below) {
            if found != key {
                break;
            }
            let hidden = (found.clone(), *at);
            let row = self.versions.remove(&hidden).flatten();
            self.size -= quota_usage::version(key, row.as_deref());
        }
    }
}
