//! Reads the keys at past revisions, by undoing the later writes.

use std::iter::{from_fn, successors};
use std::sync::Arc;

use remora_model::{KeyRange, Revision};

use super::history::{ANCHOR_INTERVAL, History};
use super::key_table::{KeyVersion, Keys, ranks};
use crate::State;
use crate::rows::{Key, KeyRow};

/// A history with the keys that it has led to. Reads need a revision that isn't compacted.
#[derive(Clone, Copy)]
pub struct Past<'a> {
    pub history: &'a History,
    keys: &'a Keys,
}

impl State {
    /// Returns the past revisions of the keys, or `None` on an edge.
    pub fn past(&self) -> Option<Past<'_>> {
        Some(Past { history: self.history.as_ref()?, keys: &self.keys })
    }
}

impl<'a> Past<'a> {
    /// Returns the key as it was at `revision`.
    pub fn row_at(self, key: &[u8], revision: Revision) -> Option<&'a Arc<KeyRow>> {
        let current = self.keys.entry(key);
        if let Some(unchanged) = current.filter(|current| current.revision <= revision) {
            return unchanged.row.as_ref();
        }
        let anchors = &self.history.anchors;
        let later = anchors.rank(Some(key), |it| (&it.key[..], it.revision) <= (key, revision));
        let anchor = anchors.range(later..later + 1).find(|anchor| anchor.key == key);
        self.undo(anchor.or(current)?, revision)
    }

    /// Returns the keys of the range as they were at `revision`, in order.
    pub fn rows_at(
        self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (Key, Arc<KeyRow>)> + use<'a> {
        let mut currents = self.keys.entries_in(range.bounds()).peekable();
        let mut anchors = self.first_anchors(range, revision).peekable();
        let starts = from_fn(move || {
            let Some(anchor) = anchors.peek().copied() else { return currents.next() };
            currents.next_if(|current| current.key < anchor.key).or_else(|| {
                currents.next_if(|current| current.key == anchor.key);
                anchors.next()
            })
        });
        starts
            .filter_map(move |start| Some((start.key.clone(), self.undo(start, revision)?.clone())))
    }

    /// Returns each key's first anchor after `revision`, in order. Other anchors are skipped, however
    /// many there are.
    fn first_anchors(
        self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = &'a Arc<KeyVersion>> + use<'a> {
        let anchors = &self.history.anchors;
        let mut rest = ranks(anchors, range.bounds());
        from_fn(move || {
            let first = anchors.newer_than(rest.clone(), revision).next()?;
            rest.start = anchors.rank(Some(&first.key), |anchor| anchor.key <= first.key);
            Some(first)
        })
        .fuse()
    }

    /// Returns the row at `revision`, given a later version with no deletion in between.
    fn undo(self, mut version: &'a KeyVersion, revision: Revision) -> Option<&'a Arc<KeyRow>> {
        while version.revision > revision {
            version = self.history.previous(version)?;
        }
        version.row.as_ref()
    }

    /// Returns all versions of the range's keys, in no particular order.
    pub(crate) fn versions_in(
        self,
        range: &KeyRange,
    ) -> impl Iterator<Item = &'a Arc<KeyVersion>> + use<'a> {
        let anchors = self.history.anchors.range(ranks(&self.history.anchors, range.bounds()));
        let deletions = anchors.filter(|anchor| anchor.row.is_none());
        let newest = self.keys.entries_in(range.bounds()).chain(deletions);
        newest.flat_map(move |it| successors(Some(it), move |later| self.history.previous(later)))
    }

    /// Returns an upper bound for the number of [`Past::versions_in`], in O(log n).
    pub(crate) fn max_versions_in(self, range: &KeyRange) -> usize {
        let anchors = ranks(&self.history.anchors, range.bounds()).len();
        let starts = self.keys.count(range.bounds()) + anchors;
        self.history.count().min(starts * (ANCHOR_INTERVAL as usize + 1))
    }
}
