//! Decides whether several permissions together cover a range of keys.

use std::borrow::Cow;

use remora_model::KeyRange;

/// Returns whether every key of the range lies in one of the granted ranges. A range that can
/// contain no key is treated as its first key, so that a caller who may not read that key learns
/// nothing.
pub(super) fn covers<'a>(
    granted: impl Iterator<Item = &'a KeyRange> + Clone,
    wanted: &KeyRange,
) -> bool {
    if wanted.end.is_empty() || wanted.is_empty() {
        return granted.into_iter().any(|range| range.contains(&wanted.key));
    }
    let end = end(wanted);
    let mut ranges: Vec<&KeyRange> = granted.filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    // All keys of the wanted range below this one are covered.
    let mut reach = Cow::Borrowed(wanted.key.as_ref());
    for range in ranges {
        if range.key.as_ref() > reach.as_ref() {
            return false;
        }
        match self::end(range) {
            None => return true,
            Some(further) if further > reach => reach = further,
            Some(_) => {}
        }
        if end.as_ref().is_some_and(|end| reach >= *end) {
            return true;
        }
    }
    false
}

/// Returns the first key after the range; none if the range has no end.
pub(super) fn end(range: &KeyRange) -> Option<Cow<'_, [u8]>> {
    match range.end.as_ref() {
        b"" => Some(Cow::Owned([range.key.as_ref(), b"\0"].concat())),
        b"\0" => None,
        end => Some(Cow::Borrowed(end)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::tests::all_keys;
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange { key: key.into(), end: end.into() }
    }

    #[test]
    fn ranges_that_touch_cover_together_and_a_gap_of_one_key_does_not() {
        let app = [range("app/", "app0")];
        let table: [(&[KeyRange], KeyRange, bool); 12] = [
            (&app, range("app/", "app0"), true),
            (&app, range("app/1", ""), true),
            (&app, range("app/1", "app/2"), true),
            (&app, range("app/", "app1"), false),
            (&app, range("app/", "\0"), false),
            (&app, range("app0", ""), false),
            (&[range("a", "b"), range("b", "c")], range("a", "c"), true),
            (&[range("b", "c"), range("a", "b")], range("a", "c"), true),
            (&[range("a", ""), range("a\0", "c")], range("a", "c"), true),
            (&[range("a", "b"), range("b\0", "c")], range("a", "c"), false),
            (&[range("a", "m"), range("c", "\0")], range("b", "\0"), true),
            (&[range("\0", "\0")], range("\0", "\0"), true),
        ];
        for (granted, wanted, expected) in table {
            assert_eq!(covers(granted.iter(), &wanted), expected, "{granted:?} {wanted:?}");
        }
    }

    /// Uses three letters, one of them zero. So few make it likely that ranges meet.
    fn text(most: usize) -> impl Strategy<Value = Bytes> {
        vec(prop_oneof![Just(0_u8), Just(b'a'), Just(0xff)], 1..=most).prop_map(Bytes::from)
    }

    fn any_range() -> impl Strategy<Value = KeyRange> {
        let end = prop_oneof![Just(Bytes::new()), Just(Bytes::from_static(b"\0")), text(2)];
        (text(2), end).prop_map(|(key, end)| KeyRange { key, end })
    }

    proptest! {
        #[test]
        fn covers_agrees_with_checking_each_key(
            granted in vec(any_range(), 0..6),
            wanted in any_range(),
        ) {
            let allowed = |key: &[u8]| granted.iter().any(|range| range.contains(key));
            let expected = if wanted.is_empty() {
                allowed(&wanted.key)
            } else {
                let keys = all_keys(&[0, b'a', 0xff]);
                keys.iter().filter(|key| wanted.contains(key)).all(|key| allowed(key))
            };
            prop_assert_eq!(covers(granted.iter(), &wanted), expected);
        }
    }
}
