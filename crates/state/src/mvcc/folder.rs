//! Lists a folder without reading the keys inside its subfolders.
//!
//! A listing may fold most of its range into a few names. It seeks past each subfolder, so that its
//! cost follows the size of its response.

use std::sync::Arc;

use remora_model::KeyRange;

use crate::State;
use crate::rows::{Key, KeyRow};

/// A key directly in a folder, or a subfolder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FolderEntry<'a> {
    /// The whole name. That of a subfolder ends in the separator.
    pub name: &'a [u8],
    /// `None` for a subfolder.
    pub key: Option<(&'a Key, &'a Arc<KeyRow>)>,
}

impl State {
    /// Returns the keys of a range in order, each cut after the first separator that follows the
    /// first `prefix_len` bytes, and each name once. An empty separator cuts nothing.
    pub fn folder_entries<'a>(
        &'a self,
        range: &KeyRange,
        prefix_len: usize,
        separator: &'a [u8],
    ) -> impl Iterator<Item = FolderEntry<'a>> + use<'a> {
        list(range.clone(), prefix_len, separator, |range| self.keys_in(range))
    }
}

fn list<'a, I>(
    range: KeyRange,
    prefix_len: usize,
    separator: &'a [u8],
    keys_in: impl Fn(&KeyRange) -> I,
) -> impl Iterator<Item = FolderEntry<'a>>
where
    I: Iterator<Item = (&'a Key, &'a Arc<KeyRow>)>,
{
    let mut keys = keys_in(&range);
    let mut folder: Option<&[u8]> = None;
    let next_entry = move || {
        let (mut key, mut row) = keys.next()?;
        // A step costs less than a search, and is enough to leave a folder with one key.
        if let Some(folder) = folder.filter(|folder| key.starts_with(folder)) {
            keys = keys_in(&range.after_prefix(folder)?);
            (key, row) = keys.next()?;
        }
        folder = subfolder_of(key, prefix_len, separator);
        Some(FolderEntry {
            name: folder.unwrap_or(key),
            key: folder.is_none().then_some((key, row)),
        })
    };
    std::iter::from_fn(next_entry).fuse()
}

fn subfolder_of<'a>(key: &'a [u8], prefix_len: usize, separator: &[u8]) -> Option<&'a [u8]> {
    if separator.is_empty() {
        return None;
    }
    let at = key.get(prefix_len..)?.windows(separator.len()).position(|part| part == separator)?;
    key.get(..prefix_len + at + separator.len())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::tests::state_with_keys;

    #[test]
    fn a_subfolder_costs_two_keys_however_many_it_has() {
        for count in [100, 1000] {
            let nested = (0..count).flat_map(|n| [format!("a/b/{n}"), format!("a/c/{n}/x")]);
            let state = state_with_keys(nested.chain(["a/d".to_owned()]));
            let visited = Cell::new(0);
            let keys_in =
                |range: &KeyRange| state.keys_in(range).inspect(|_| visited.set(visited.get() + 1));
            let entries = list(KeyRange::prefix(&"a/".into()), 2, b"/", keys_in);
            let names: Vec<&[u8]> = entries.map(|entry| entry.name).collect();
            assert_eq!(names, [&b"a/b/"[..], b"a/c/", b"a/d"]);
            assert_eq!(visited.get(), 5);
        }
    }

    fn bytes(len: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0_u8), Just(b'/'), Just(0xff)], len)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn entries_are_the_names_of_all_keys_cut_at_the_separator(
            keys in btree_set(bytes(1..6), 0..40),
            prefix in bytes(0..2),
            separator in bytes(0..3),
        ) {
            let cut = |key: &Vec<u8>| {
                let ends_folder = |end: &usize| key[prefix.len()..*end].ends_with(&separator);
                let end = (prefix.len()..=key.len()).find(ends_folder);
                key[..end.filter(|_| !separator.is_empty()).unwrap_or(key.len())].to_vec()
            };
            let expected: BTreeSet<Vec<u8>> =
                keys.iter().filter(|key| key.starts_with(&prefix)).map(cut).collect();
            let state = state_with_keys(keys);
            let range = KeyRange::prefix(&prefix.clone().into());
            let entries = state.folder_entries(&range, prefix.len(), &separator);
            let names: Vec<Vec<u8>> = entries.map(|entry| entry.name.to_vec()).collect();
            prop_assert_eq!(names, Vec::from_iter(expected));
        }
    }
}
