//! A small map of strings, for the metadata and tagged addresses of catalog rows.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Index;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A map that is stored as a sorted slice, and encoded like any other map. A `BTreeMap` allocates
/// more than 500 bytes for its first entry, which is more than the rest of an instance takes.
#[derive(Clone, PartialEq, Eq)]
pub struct SortedMap<V>(Box<[(String, V)]>);

impl<V> SortedMap<V> {
    pub fn new() -> SortedMap<V> {
        SortedMap(Box::default())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &str) -> Option<&V> {
        self.position(key).ok().map(|at| &self.0[at].1)
    }

    pub fn contains_key(&self, key: &str) -> bool {
        self.position(key).is_ok()
    }

    pub fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    /// Converts each value.
    pub fn map<T>(self, mut convert: impl FnMut(V) -> T) -> SortedMap<T> {
        SortedMap(self.0.into_iter().map(|(key, value)| (key, convert(value))).collect())
    }

    /// Takes O(n). Collect many entries instead.
    pub fn insert(&mut self, key: String, value: V) {
        match self.position(&key) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.edit(|entries| entries.insert(at, (key, value))),
        }
    }

    pub fn remove(&mut self, key: &str) {
        if let Ok(at) = self.position(key) {
            self.edit(|entries| _ = entries.remove(at));
        }
    }

    fn position(&self, key: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.as_str().cmp(key))
    }

    fn edit(&mut self, edit: impl FnOnce(&mut Vec<(String, V)>)) {
        let mut entries = std::mem::take(&mut self.0).into_vec();
        edit(&mut entries);
        self.0 = entries.into();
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
    type IntoIter =
        std::iter::Map<std::slice::Iter<'a, (String, V)>, fn(&'a (String, V)) -> Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().map(|(key, value)| (key, value))
    }
}

impl<V> From<BTreeMap<String, V>> for SortedMap<V> {
    fn from(map: BTreeMap<String, V>) -> SortedMap<V> {
        SortedMap(map.into_iter().collect())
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
}
