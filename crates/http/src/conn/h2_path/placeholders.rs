//! The entries that are a path in the client's dynamic table and a placeholder in h2's.

use std::collections::VecDeque;

use remora_model::limits;

/// Index of the newest entry of the dynamic table (RFC 7541, section 2.3.3).
const NEWEST: usize = 62;
/// What an entry adds to the table's size, besides its name and value (section 4.1).
const OVERHEAD: usize = 32;

/// An index depends only on the number of later insertions, so the other entries are just counted.
/// A placeholder is kept until the client must have evicted its path.
#[derive(Debug, Default)]
pub(super) struct Placeholders {
    /// Oldest first.
    entries: VecDeque<Entry>,
    /// Sum of their sizes.
    size: usize,
    insertions: u64,
}

#[derive(Debug)]
struct Entry {
    /// Number of insertions before this one.
    number: u64,
    /// Size in the client's table.
    size: usize,
    path: Vec<u8>,
}

impl Placeholders {
    /// Returns the escaped path if the index is that of a placeholder.
    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        let later = index.checked_sub(NEWEST)? as u64;
        let number = self.insertions.checked_sub(later + 1)?;
        let at = self.entries.binary_search_by_key(&number, |entry| entry.number).ok()?;
        self.entries.get(at).map(|entry| entry.path.as_slice())
    }

    /// Makes the next insertion a placeholder. `len` is that of the client's name and value.
    pub(super) fn add(&mut self, len: usize, path: Vec<u8>) {
        let size = len + OVERHEAD;
        self.size += size;
        self.entries.push_back(Entry { number: self.insertions, size, path });
    }

    /// Records that the client has inserted a field of any kind.
    pub(super) fn count_insertion(&mut self) {
        const MAX_ENTRIES: u64 = (limits::HPACK_TABLE / OVERHEAD) as u64;
        self.insertions += 1;
        while let Some(oldest) = self.entries.front()
            && (self.size > limits::HPACK_TABLE || self.insertions - oldest.number > MAX_ENTRIES)
        {
            self.size -= oldest.size;
            self.entries.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_dropped_when_the_client_must_have_evicted_them() {
        let mut placeholders = Placeholders::default();
        for path in [b"/a", b"/b", b"/c"] {
            placeholders.add(limits::HPACK_TABLE / 2 - OVERHEAD, path.to_vec());
            placeholders.count_insertion();
        }
        assert_eq!(placeholders.get(NEWEST + 1), Some(b"/b".as_slice()));
        assert_eq!(placeholders.get(NEWEST + 2), None);
        for _ in 0..limits::HPACK_TABLE / OVERHEAD {
            placeholders.count_insertion();
        }
        assert!(placeholders.entries.is_empty());
    }
}
