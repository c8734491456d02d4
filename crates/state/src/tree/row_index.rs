//! An index of a table by one field. It holds pointers to the rows instead of copies of their fields,
//! because every sidecar has several such entries for each agent of the cluster.

use std::cmp::Ordering;
use std::sync::Arc;

use remora_model::Revision;

use super::{Item, Tree};

/// The field that orders a [`RowIndex`].
pub trait Field: Clone {
    type Row: PrimaryKey;
    type Value<'a>: Ord;

    /// Returns `None` for a row that the index leaves out.
    fn of(row: &Self::Row) -> Option<Self::Value<'_>>;
}

/// Orders the rows whose field is equal.
pub trait PrimaryKey {
    fn cmp_keys(&self, other: &Self) -> Ordering;
}

#[derive(Clone)]
pub struct RowIndex<F: Field>(Tree<Entry<F>>);

struct Entry<F: Field>(Arc<F::Row>);

impl<F: Field> Clone for Entry<F> {
    fn clone(&self) -> Entry<F> {
        Entry(self.0.clone())
    }
}

impl<F: Field> Item for Entry<F> {
    /// Members and nodes change seldom, so memory counts more here than the cost of a write.
    const MAX_WIDTH: usize = if cfg!(test) { 8 } else { 64 };

    fn revision(&self) -> Revision {
        0
    }
}

impl<F: Field> Default for RowIndex<F> {
    fn default() -> RowIndex<F> {
        RowIndex(Tree::default())
    }
}

impl<F: Field> RowIndex<F> {
    /// Updates the index when a row is added, changed or removed.
    pub fn replace(&mut self, old: Option<&Arc<F::Row>>, new: Option<&Arc<F::Row>>) {
        let has_field = |row: &&Arc<F::Row>| F::of(row).is_some();
        if let Some(old) = old.filter(has_field) {
            self.0.remove(None, |known| order::<F>(&known.0, old));
        }
        if let Some(new) = new.filter(has_field) {
            self.0.insert(Entry(new.clone()), |known, new| order::<F>(&known.0, &new.0));
        }
    }

    /// Returns the rows in order, from the first one for whose field `is_before` is false.
    pub fn iter_from<P: Fn(F::Value<'_>) -> bool>(
        &self,
        is_before: P,
    ) -> impl Iterator<Item = &Arc<F::Row>> + use<'_, F, P> {
        let first = self.0.rank(None, |known| F::of(&known.0).is_some_and(&is_before));
        self.0.range(first..self.0.len()).map(|entry| &entry.0)
    }
}

fn order<F: Field>(left: &F::Row, right: &F::Row) -> Ordering {
    F::of(left).cmp(&F::of(right)).then_with(|| left.cmp_keys(right))
}
