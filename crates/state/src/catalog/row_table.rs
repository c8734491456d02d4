//! Tables of instances and checks. A row holds its own key, so a table stores little more than a
//! pointer to it.

use std::sync::Arc;

use remora_model::{Folded, Index, Revision};

use super::InstanceEntry;
use crate::rows::{CheckRow, InstanceRow};
use crate::tree::{Item, Iter, Tree};

/// A row that belongs to a node.
pub trait OnNode: Item + PartialEq {
    /// Returns the node, and the row's id on it.
    fn key(&self) -> (&Folded, &Arc<str>);
}

impl InstanceRow {
    pub(crate) fn key(&self) -> (&Folded, &Arc<str>) {
        (&self.node, &self.def.id)
    }
}

impl Item for InstanceEntry {
    fn revision(&self) -> Revision {
        self.row.modified.cast_signed()
    }
}

impl OnNode for InstanceEntry {
    fn key(&self) -> (&Folded, &Arc<str>) {
        self.row.key()
    }
}

impl Item for Arc<CheckRow> {
    fn revision(&self) -> Revision {
        self.modified.cast_signed()
    }
}

impl OnNode for Arc<CheckRow> {
    fn key(&self) -> (&Folded, &Arc<str>) {
        (&self.node, &self.def.id)
    }
}

/// Rows ordered by node and id.
#[derive(Clone)]
pub struct RowTable<T>(Tree<T>);

impl<T> Default for RowTable<T> {
    fn default() -> RowTable<T> {
        RowTable(Tree::default())
    }
}

fn key_of<T: OnNode>(row: &T) -> (&Folded, &str) {
    let (node, id) = row.key();
    (node, id)
}

impl<T: OnNode> RowTable<T> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, node: &Folded, id: &str) -> Option<&T> {
        self.0.get(None, |row| key_of(row).cmp(&(node, id)))
    }

    /// Returns the row before this key, and the next two. The first of those has the key, if any has.
    pub fn around(&self, node: &Folded, id: &str) -> Iter<'_, T> {
        let rank = self.0.rank(None, |row| key_of(row) < (node, id));
        self.0.range(rank.saturating_sub(1)..rank + 2)
    }

    /// Returns the highest index at which one of the rows was written.
    pub fn newest(&self) -> Option<Index> {
        self.0.newest(0..self.len()).map(Revision::cast_unsigned)
    }

    pub fn iter(&self) -> Iter<'_, T> {
        self.0.iter()
    }

    /// Returns the rows of one node, ordered by id.
    pub fn on(&self, node: &Folded) -> Iter<'_, T> {
        let first = self.0.rank(None, |row| row.key().0 < node);
        self.0.range(first..self.0.rank(None, |row| row.key().0 <= node))
    }

    pub fn insert(&mut self, row: T) -> Option<T> {
        self.0.insert(row, |known, new| known.key().cmp(&new.key()))
    }

    pub fn remove(&mut self, node: &Folded, id: &str) -> Option<T> {
        self.0.remove(None, |row| key_of(row).cmp(&(node, id)))
    }

    /// Returns the keys of the rows that were added, changed or removed since `old`. The time
    /// depends on the changes, not on the size of the table.
    pub fn changed_since<'a>(
        &'a self,
        old: &'a RowTable<T>,
    ) -> impl Iterator<Item = (&'a Folded, &'a Arc<str>)> {
        self.0.differences(&old.0, |left, right| left.key().cmp(&right.key())).map(T::key)
    }
}
