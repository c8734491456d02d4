//! The difference between two versions of a table, and how to apply it.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// Returns the keys whose rows differ, each with its new row or `None` if it was deleted. Skips the
/// parts that both versions share, so the time does not depend on the size of the table.
pub fn changed<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    old.diff(new).map(|item| match item {
        DiffItem::Add(key, row) | DiffItem::Update { new: (key, row), .. } => (key, Some(row)),
        DiffItem::Remove(key, _) => (key, None),
    })
}

/// Returns the changes that turn one version into the other. `change` puts or deletes a row.
pub fn changes<'a, K: Ord + Clone, V: PartialEq + Clone, C>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
    change: fn(K, Option<V>) -> C,
) -> impl Iterator<Item = C> {
    changed(old, new).map(move |(key, row)| change(key.clone(), row.cloned()))
}

/// Returns the changes that build a table from an empty one.
pub fn puts<K: Ord + Clone, V: Clone, C>(
    table: &OrdMap<K, V>,
    change: fn(K, Option<V>) -> C,
) -> impl Iterator<Item = C> {
    table.iter().map(move |(key, row)| change(key.clone(), Some(row.clone())))
}

/// Puts a row, or deletes it if `row` is `None`. Returns the old row.
pub fn put_row<K: Ord + Clone, V: Clone>(
    table: &mut OrdMap<K, V>,
    key: &K,
    row: Option<&V>,
) -> Option<V> {
    match row {
        Some(row) => table.insert(key.clone(), row.clone()),
        None => table.remove(key),
    }
}
