//! Key ranges in etcd's representation.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A range as etcd defines it: with an empty `end` the single key, with `\0` all keys from `key`
/// on, otherwise `[key, end)`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    pub key: Bytes,
    pub end: Bytes,
}

impl KeyRange {
    /// Returns the range of a single key.
    pub fn one(key: Bytes) -> KeyRange {
        KeyRange { key, end: Bytes::new() }
    }

    /// Returns the range of all keys that start with `prefix`; an empty prefix is all keys.
    pub fn prefix(prefix: &Bytes) -> KeyRange {
        let open = || Bytes::from_static(b"\0");
        if prefix.is_empty() {
            return KeyRange { key: open(), end: open() };
        }
        let end = prefix_end(prefix).map_or_else(open, Bytes::from);
        KeyRange { key: prefix.clone(), end }
    }

    /// Returns the bounds for a lookup in a map. The bounds of an empty range are invalid for a
    /// map.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let start = Bound::Included(self.key.as_ref());
        match self.end.as_ref() {
            b"" => (start, Bound::Included(self.key.as_ref())),
            b"\0" => (start, Bound::Unbounded),
            end => (start, Bound::Excluded(end)),
        }
    }

    /// Returns whether the key lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.end.as_ref() {
            b"" => key == self.key.as_ref(),
            b"\0" => key >= self.key.as_ref(),
            end => key >= self.key.as_ref() && key < end,
        }
    }

    /// Returns whether every key of `other` lies in the range.
    pub fn includes(&self, other: &KeyRange) -> bool {
        let reaches = match (self.end.as_ref(), other.end.as_ref()) {
            (b"", b"") | (b"\0", _) | (_, b"") => true,
            (b"", _) | (_, b"\0") => false,
            (end, others) => others <= end,
        };
        other.is_empty() || reaches && self.contains(&other.key)
    }

    /// Returns the part of the range after `key`; none if nothing is left.
    pub fn after(&self, key: &Bytes) -> Option<KeyRange> {
        if self.end.is_empty() {
            return None;
        }
        let next = Bytes::from([key.as_ref(), b"\0"].concat());
        let rest = KeyRange { key: next.max(self.key.clone()), end: self.end.clone() };
        (!rest.is_empty()).then_some(rest)
    }

    /// Returns the part of the range after all keys that start with `prefix`; none if nothing is
    /// left.
    pub fn after_prefix(&self, prefix: &[u8]) -> Option<KeyRange> {
        let next = Bytes::from(prefix_end(prefix)?);
        if next <= self.key {
            return Some(self.clone());
        }
        self.contains(&next).then(|| KeyRange { key: next, end: self.end.clone() })
    }

    /// Returns the part of the range whose keys start with `prefix`. One of its keys must do so.
    pub fn within_prefix(&self, prefix: &[u8]) -> KeyRange {
        let end = prefix_end(prefix).filter(|end| self.contains(end));
        KeyRange {
            key: Bytes::copy_from_slice(prefix).max(self.key.clone()),
            end: end.map_or_else(|| self.end.clone(), Bytes::from),
        }
    }

    /// Returns whether the range ends before it begins, and so contains no key.
    pub fn is_empty(&self) -> bool {
        !matches!(self.end.as_ref(), b"" | b"\0") && self.end <= self.key
    }
}

/// Returns the first byte string after all that start with `prefix`; none after `ff ff …`.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|b| *b != 0xff)?;
    let mut end = prefix.get(..=last)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}
