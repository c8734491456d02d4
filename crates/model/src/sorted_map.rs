//! A small map of strings, for the metadata and tagged addresses of catalog rows.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Zip;
use std::ops::Index;
use std::slice;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A map that is stored as sorted slices, and encoded like any other map. A `BTreeMap` allocates
/// more than 500 bytes for its first entry, which is more than the rest of an instance takes.
#[derive(Clone, PartialEq, Eq)]
pub struct SortedMap<V>(Option<Box<Entries<V>>>);

/// The entries of a map that is not empty.
#[derive(Clone, PartialEq, Eq)]
struct Entries<V> {
    /// Apart from the values, so that maps with the same keys can share them.
    keys: Arc<[String]>,
    values: Box<[V]>,
}

impl<V> SortedMap<V> {
    pub fn new() -> SortedMap<V> {
        SortedMap(None)
    }

    fn from_sorted(entries: impl IntoIterator<Item = (String, V)>) -> SortedMap<V> {
        let (keys, values): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        let has_entries = !keys.is_empty();
        SortedMap(
            has_entries.then(|| Box::new(Entries { keys: keys.into(), values: values.into() })),
        )
    }

    fn slices(&self) -> (&[String], &[V]) {
        self.0.as_ref().map_or((&[], &[]), |entries| (&entries.keys, &entries.values))
    }

    pub fn len(&self) -> usize {
        self.slices().0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn get(&self, key: &str) -> Option<&V> {
        self.position(key).ok().map(|at| &self.slices().1[at])
    }

    pub fn contains_key(&self, key: &str) -> bool {
        self.position(key).is_ok()
    }

    pub fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.slices().0.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.slices().1.iter()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().flat_map(|entries| &mut entries.values)
    }

    /// Converts each value.
    pub fn map<T>(self, convert: impl FnMut(V) -> T) -> SortedMap<T> {
        SortedMap(self.0.map(|entries| {
            let Entries { keys, values } = *entries;
            Box::new(Entries { keys, values: values.into_iter().map(convert).collect() })
        }))
    }

    /// Frees this map's keys if another map has the same ones, and uses those instead.
    pub fn share_keys(&mut self, other: &SortedMap<V>) {
        if let (Some(own), Some(other)) = (&mut self.0, &other.0)
            && own.keys == other.keys
        {
            own.keys = other.keys.clone();
        }
    }

    /// Takes O(n). Collect many entries instead.
    pub fn insert(&mut self, key: String, value: V) {
        match (self.position(&key), &mut self.0) {
            (Ok(at), Some(entries)) => entries.values[at] = value,
            (Ok(at) | Err(at), _) => self.edit(|entries| entries.insert(at, (key, value))),
        }
    }

    pub fn remove(&mut self, key: &str) {
        if let Ok(at) = self.position(key) {
            self.edit(|entries| _ = entries.remove(at));
        }
    }

    fn position(&self, key: &str) -> Result<usize, usize> {
        self.slices().0.binary_search_by(|known| known.as_str().cmp(key))
    }

    fn edit(&mut self, edit: impl FnOnce(&mut Vec<(String, V)>)) {
        let mut entries = Vec::new();
        if let Some(old) = self.0.take() {
            entries.extend(old.keys.iter().cloned().zip(old.values));
        }
        edit(&mut entries);
        *self = SortedMap::from_sorted(entries);
    }
}

impl<V> Default for SortedMap<V> {
    fn default() -> SortedMap<V> {
        SortedMap::new()
    }
}

impl<V> Index<&str> for SortedMap<V> {
    type Output = V;

    #[expect(clippy::expect_used, reason = "indexing panics on an absent key, as in any map")]
    fn index(&self, key: &str) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<'a, V> IntoIterator for &'a SortedMap<V> {
    type Item = (&'a String, &'a V);
    type IntoIter = Zip<slice::Iter<'a, String>, slice::Iter<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        let (keys, values) = self.slices();
        keys.iter().zip(values)
    }
}

impl<V> From<BTreeMap<String, V>> for SortedMap<V> {
    fn from(map: BTreeMap<String, V>) -> SortedMap<V> {
        SortedMap::from_sorted(map)
    }
}

impl<V, const N: usize> From<[(String, V); N]> for SortedMap<V> {
    fn from(entries: [(String, V); N]) -> SortedMap<V> {
        entries.into_iter().collect()
    }
}

/// The last value of a key wins.
impl<V> FromIterator<(String, V)> for SortedMap<V> {
    fn from_iter<I: IntoIterator<Item = (String, V)>>(entries: I) -> SortedMap<V> {
        let mut map = BTreeMap::new();
        map.extend(entries);
        map.into()
    }
}

impl<V: fmt::Debug> fmt::Debug for SortedMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<V: Serialize> Serialize for SortedMap<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for SortedMap<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SortedMap<V>, D::Error> {
        BTreeMap::deserialize(deserializer).map(SortedMap::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_stays_sorted_and_keeps_the_last_value_of_a_key() {
        let entries = [("b", 1), ("d", 2), ("a", 3), ("b", 4)];
        let mut map: SortedMap<u8> = entries.map(|(key, value)| (key.to_owned(), value)).into();
        map.insert("c".to_owned(), 5);
        map.insert("a".to_owned(), 6);
        map.remove("d");
        map.remove("absent");
        assert_eq!(format!("{map:?}"), r#"{"a": 6, "b": 4, "c": 5}"#);
        assert_eq!((map.get("c"), map.get("d")), (Some(&5), None));
    }

    #[test]
    fn a_map_without_its_last_entry_equals_a_new_one() {
        let mut map = SortedMap::from([("a".to_owned(), 1)]);
        map.remove("a");
        assert_eq!(map, SortedMap::new());
    }

    #[test]
    fn only_equal_keys_are_shared_and_a_change_leaves_the_other_map_alone() {
        let of = |key: &str, value| SortedMap::from([(key.to_owned(), value)]);
        let (first, mut same, mut other) = (of("a", 1), of("a", 2), of("b", 3));
        same.share_keys(&first);
        other.share_keys(&first);
        assert!(std::ptr::eq(first.slices().0, same.slices().0));
        same.insert("b".to_owned(), 4);
        assert_eq!(
            format!("{first:?} {same:?} {other:?}"),
            r#"{"a": 1} {"a": 2, "b": 4} {"b": 3}"#
        );
    }
}
