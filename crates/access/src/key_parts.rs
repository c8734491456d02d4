//! Splits a range of keys where permissions change, so that a listing decides once for each part
//! instead of once for each key.

use std::collections::BTreeSet;

use bytes::Bytes;

use remora_model::KeyRange;

/// Returns the parts of a range in order. A new part begins at each boundary inside the range.
pub(super) fn split(range: &KeyRange, boundaries: impl Iterator<Item = Vec<u8>>) -> Vec<KeyRange> {
    let inside: BTreeSet<Vec<u8>> =
        boundaries.filter(|key| range.contains(key) && range.key != *key).collect();
    let mut parts = Vec::with_capacity(inside.len() + 1);
    let mut key = range.key.clone();
    for end in inside.into_iter().map(Bytes::from) {
        // As an end, a zero byte means no end. Only the empty key sorts before it.
        if end != b"\0"[..] {
            parts.push(KeyRange { key, end: end.clone() });
        }
        key = end;
    }
    parts.push(KeyRange { key, end: range.end.clone() });
    parts
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::tests::all_keys;
    use super::*;

    fn text() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0_u8), Just(b'a'), Just(0xff)], 0..3)
    }

    proptest! {
        #[test]
        fn each_key_is_in_one_part_with_no_boundary_before_it(
            prefix in text(),
            boundaries in vec(text(), 0..6),
        ) {
            let range = KeyRange::prefix(&prefix.into());
            let parts = split(&range, boundaries.iter().cloned());
            for key in all_keys(&[0, b'a', 0xff]) {
                let found: Vec<_> = parts.iter().filter(|part| part.contains(&key)).collect();
                prop_assert_eq!(found.len(), usize::from(range.contains(&key)));
                for part in found {
                    let is_between = |at: &Vec<u8>| part.key[..] < at[..] && at[..] <= key[..];
                    prop_assert!(!boundaries.iter().any(is_between));
                }
            }
        }
    }
}
