//! The tables that are sorted by key: the current keys, and the tombstones of deleted ones.

use std::ops::{Bound, Range};
use std::sync::Arc;

use remora_model::Revision;

use crate::rows::{Key, KeyRow, Tombstone};
use crate::tree::{Item, Iter, Tree};

/// The bounds of a range of keys. A range that ends before it starts is empty.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A key as one revision left it. It is stored once: the current keys and the history point to it.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyVersion {
    pub key: Key,
    pub revision: Revision,
    /// `None` if the revision deleted the key.
    pub row: Option<Arc<KeyRow>>,
}

impl KeyVersion {
    /// Returns the version that a row is.
    pub(crate) fn of(key: Key, row: Arc<KeyRow>) -> Arc<KeyVersion> {
        Arc::new(KeyVersion { key, revision: row.modified, row: Some(row) })
    }
}

/// An entry of a [`KeyTable`].
pub trait Keyed: Item {
    type Row;

    fn key(&self) -> &Key;
    fn row(&self) -> Option<&Self::Row>;
}

impl Item for Arc<KeyVersion> {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn bytes(&self) -> usize {
        self.row.as_ref().map_or(0, |row| row.value.len())
    }

    fn sort_key(&self) -> Option<&[u8]> {
        Some(&self.key)
    }
}

impl Keyed for Arc<KeyVersion> {
    type Row = Arc<KeyRow>;

    fn key(&self) -> &Key {
        &self.key
    }

    fn row(&self) -> Option<&Arc<KeyRow>> {
        self.row.as_ref()
    }
}

impl Item for (Key, Tombstone) {
    fn revision(&self) -> Revision {
        self.1.revision
    }

    fn sort_key(&self) -> Option<&[u8]> {
        Some(&self.0)
    }
}

impl Keyed for (Key, Tombstone) {
    type Row = Tombstone;

    fn key(&self) -> &Key {
        &self.0
    }

    fn row(&self) -> Option<&Tombstone> {
        Some(&self.1)
    }
}

/// The current keys.
pub type Keys = KeyTable<Arc<KeyVersion>>;
/// The deleted keys that blocking queries still have to notice.
pub type Tombstones = KeyTable<(Key, Tombstone)>;

/// A table with at most one entry per key. `count` and `newest` take O(log n) for any range.
#[derive(Clone)]
pub struct KeyTable<T>(Tree<T>);

impl<T> Default for KeyTable<T> {
    fn default() -> KeyTable<T> {
        KeyTable(Tree::default())
    }
}

impl<T: Keyed> KeyTable<T> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn entry(&self, key: &[u8]) -> Option<&T> {
        self.0.get(Some(key), |entry| entry.key()[..].cmp(key))
    }

    pub fn get(&self, key: &[u8]) -> Option<&T::Row> {
        self.entry(key)?.row()
    }

    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.entry(key).is_some()
    }

    pub fn entries(&self) -> Iter<'_, T> {
        self.0.iter()
    }

    pub fn entries_in(&self, bounds: Bounds<'_>) -> Iter<'_, T> {
        self.0.range(self.ranks(bounds))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Key, &T::Row)> {
        self.entries().filter_map(with_key)
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries().map(T::key)
    }

    pub fn range<'a>(
        &'a self,
        bounds: Bounds<'_>,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a T::Row)> + use<'a, T> {
        self.entries_in(bounds).filter_map(with_key)
    }

    pub fn count(&self, bounds: Bounds<'_>) -> usize {
        self.ranks(bounds).len()
    }

    /// Returns the newest revision among the entries in a range.
    pub fn newest(&self, bounds: Bounds<'_>) -> Option<Revision> {
        self.0.newest(self.ranks(bounds))
    }

    pub fn bytes(&self, bounds: Bounds<'_>) -> usize {
        self.0.bytes(self.ranks(bounds))
    }

    /// Returns the entries in a range that are newer than `revision`, in O(log n) each.
    pub fn newer_than<'a>(
        &'a self,
        bounds: Bounds<'_>,
        revision: Revision,
    ) -> impl Iterator<Item = (&'a Key, &'a T::Row)> + use<'a, T> {
        self.0.newer_than(self.ranks(bounds), revision).filter_map(with_key)
    }

    pub fn insert(&mut self, entry: T) -> Option<T> {
        self.0.insert(entry, |known, new| known.key().cmp(new.key()))
    }

    /// See [`Tree::insert_with`].
    pub fn insert_with(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&T>) -> T,
    ) -> (T, Option<T>) {
        self.0.insert_with(Some(key), |entry| entry.key()[..].cmp(key), make)
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<T> {
        self.0.remove(Some(key), |entry| entry.key()[..].cmp(key))
    }

    fn ranks(&self, bounds: Bounds<'_>) -> Range<usize> {
        ranks(&self.0, bounds)
    }
}

/// Returns the ranks of the entries in a range, for a tree that is sorted by key first.
pub(super) fn ranks<T: Keyed>(tree: &Tree<T>, (start, end): Bounds<'_>) -> Range<usize> {
    let below = |key: &[u8]| tree.rank(Some(key), |entry| &entry.key()[..] < key);
    let up_to = |key: &[u8]| tree.rank(Some(key), |entry| &entry.key()[..] <= key);
    let start = match start {
        Bound::Included(key) => below(key),
        Bound::Excluded(key) => up_to(key),
        Bound::Unbounded => 0,
    };
    let end = match end {
        Bound::Included(key) => up_to(key),
        Bound::Excluded(key) => below(key),
        Bound::Unbounded => tree.len(),
    };
    start..end.max(start)
}

fn with_key<T: Keyed>(entry: &T) -> Option<(&Key, &T::Row)> {
    Some((entry.key(), entry.row()?))
}
