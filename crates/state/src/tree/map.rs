//! A sorted map for large entries. imbl's maps allocate nodes at full size, and leave up to half empty.

use std::borrow::Borrow;

use remora_model::Revision;

use super::{Item, Iter, Tree};

#[derive(Clone)]
pub struct TreeMap<K, V>(Tree<Entry<K, V>>);

#[derive(Clone, PartialEq)]
struct Entry<K, V>(K, V);

impl<K: Clone, V: Clone> Item for Entry<K, V> {
    fn revision(&self) -> Revision {
        0
    }
}

impl<K, V> Default for TreeMap<K, V> {
    fn default() -> TreeMap<K, V> {
        TreeMap(Tree::default())
    }
}

fn pairs<K: Clone, V: Clone>(entries: Iter<'_, Entry<K, V>>) -> impl Iterator<Item = (&K, &V)> {
    entries.map(|Entry(key, value)| (key, value))
}

impl<K: Clone + Ord, V: Clone> TreeMap<K, V> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let entry = self.0.get(None, |known| known.0.borrow().cmp(key))?;
        Some((&entry.0, &entry.1))
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        pairs(self.0.iter())
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the values of the last key below this one, and of the first two keys from this one on.
    pub fn around(&self, key: &K) -> impl Iterator<Item = &V> + use<'_, K, V> {
        let rank = self.0.rank(None, |known| known.0 < *key);
        self.0.range(rank.saturating_sub(1)..rank + 2).map(|entry| &entry.1)
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.0.insert(Entry(key, value), |known, new| known.0.cmp(&new.0));
    }

    pub fn remove(&mut self, key: &K) {
        self.0.remove(None, |known| known.0.cmp(key));
    }

    /// Edits the value of a key, if there is one. The entry leaves the tree meanwhile. An edit of a
    /// clone would have to copy whatever the value holds in an `Arc`, every time.
    pub fn update(&mut self, key: &K, edit: impl FnOnce(&mut V)) {
        if let Some(Entry(key, mut value)) = self.0.remove(None, |known| known.0.cmp(key)) {
            edit(&mut value);
            self.insert(key, value);
        }
    }

    /// Returns true if one map is a clone of the other, and neither was written since.
    pub fn ptr_eq(&self, other: &TreeMap<K, V>) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl<K: Clone + Ord, V: Clone + PartialEq> TreeMap<K, V> {
    /// Returns the keys whose values differ from those in `old`, each with its new value or `None` if
    /// it was removed. The time depends on the changes, not on the size of the map.
    pub fn changed_since<'a>(
        &'a self,
        old: &'a TreeMap<K, V>,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
        let entries = self.0.differences(&old.0, |left, right| left.0.cmp(&right.0));
        entries.map(|Entry(key, _)| (key, self.get(key)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_update_gets_the_only_reference_to_its_value() {
        let mut map = TreeMap::default();
        (0..100).for_each(|key| map.insert(key, Arc::new(())));
        for key in 0..100 {
            map.update(&key, |value| assert_eq!(Arc::strong_count(value), 1, "{key}"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn a_map_matches_the_standard_one_and_reports_its_changes(
            steps in proptest::collection::vec((0..100u8, 0..3u8, 0..4u8), 0..400)
        ) {
            let (mut map, mut model) = (TreeMap::default(), BTreeMap::new());
            for (key, value, kind) in steps {
                let (old, was) = (map.clone(), model.clone());
                prop_assert!(map.ptr_eq(&old));
                match kind {
                    0 => {
                        map.remove(&key);
                        model.remove(&key);
                    }
                    1 => {
                        map.update(&key, |known| *known ^= value);
                        model.entry(key).and_modify(|known| *known ^= value);
                    }
                    _ => {
                        map.insert(key, value);
                        model.insert(key, value);
                    }
                }
                prop_assert!(map.iter().eq(&model));
                let change = (model != was).then(|| (&key, model.get(&key)));
                prop_assert!(map.changed_since(&old).eq(change));
                prop_assert!(model == was || !map.ptr_eq(&old));
            }
        }
    }
}
