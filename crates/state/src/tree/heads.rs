//! A digest of a node's keys, so that a search seldom follows pointers to the keys themselves.

use std::ops::Range;
use std::sync::Arc;

use super::Item;

const HEAD: usize = size_of::<u64>();
/// Bounds the memory that long keys add to a node.
const MAX_PREFIX: usize = 256;

/// A prefix that all keys of a node share, and the *head* of each key: its next eight bytes.
///
/// The block has the heads, then the prefix. Overwriting a key doesn't change it, so the copies of
/// a node share it. Items without keys have no block.
#[derive(Clone)]
pub(super) struct Heads(Option<Arc<[u8]>>);

/// Pads with zeros, so that a smaller key never has a greater head.
fn head(rest: &[u8]) -> [u8; HEAD] {
    rest.first_chunk().copied().unwrap_or_else(|| {
        let word = rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        word.to_le_bytes()
    })
}

impl Heads {
    pub(super) fn of<T: Item>(items: &[T]) -> Heads {
        let ends = items.first().and_then(T::sort_key).zip(items.last().and_then(T::sort_key));
        Heads(ends.map(|(first, last)| {
            let common =
                first.iter().zip(last).take(MAX_PREFIX).take_while(|(a, b)| a == b).count();
            let mut block = Vec::with_capacity(items.len() * HEAD + common);
            for key in items.iter().filter_map(T::sort_key) {
                block.extend(head(&key[common..]));
            }
            block.extend_from_slice(&first[..common]);
            block.into()
        }))
    }

    /// Follows a change that has replaced `removed` items by those in `added`. Reads no other key,
    /// unless the prefix becomes shorter.
    pub(super) fn splice<T: Item>(&mut self, items: &[T], removed: usize, added: Range<usize>) {
        let Some(old) = &self.0 else { return };
        let prefix = &old[(items.len() + removed - added.len()) * HEAD..];
        let mut block = Vec::with_capacity(items.len() * HEAD + prefix.len());
        block.extend_from_slice(&old[..added.start * HEAD]);
        for key in items[added.clone()].iter().filter_map(T::sort_key) {
            let Some(rest) = key.strip_prefix(prefix) else { return *self = Heads::of(items) };
            block.extend(head(rest));
        }
        block.extend_from_slice(&old[(added.start + removed) * HEAD..]);
        self.0 = Some(block.into());
    }

    /// Returns the positions, among `width`, whose keys may equal `key`. All before are smaller, and
    /// all after are greater.
    pub(super) fn ties(&self, width: usize, key: Option<&[u8]>) -> Range<usize> {
        let (Some(block), Some(key)) = (&self.0, key) else { return 0..width };
        let (heads, prefix) = block.split_at(width * HEAD);
        let Some(rest) = key.strip_prefix(prefix) else {
            return if key < prefix { 0..0 } else { width..width };
        };
        let wanted = u64::from_be_bytes(head(rest));
        let (heads, _) = heads.as_chunks();
        let start = heads.partition_point(|head| u64::from_be_bytes(*head) < wanted);
        let equal = heads[start..].iter().take_while(|head| u64::from_be_bytes(**head) == wanted);
        start..start + equal.count()
    }
}
