//! The part of the log that is kept in memory: its newest entries, and the sizes of the others.
//!
//! The log since the last snapshot can be as large as the state, so only its newest megabyte stays
//! here. A follower that lags further is served from the segments.

use std::collections::VecDeque;
use std::ops::Range;

use openraft::EntryPayload;

use crate::types::{Entry, LogId};

/// The memory that an entry takes besides its command.
const ENTRY_OVERHEAD: u64 = size_of::<Entry>() as u64 + 32;

/// Every entry that was submitted to the disk, durable or not, and wasn't purged or evicted.
#[derive(Debug, Default)]
pub struct LogCache {
    purged: Option<LogId>,
    /// The sizes of the entries between `purged` and `entries`, which are on disk only.
    evicted: VecDeque<u32>,
    /// Not empty while there are evicted entries.
    entries: VecDeque<Entry>,
    /// The memory that `entries` take.
    bytes: u64,
}

/// Returns the size of an entry's command in bytes.
pub fn size(entry: &Entry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.len() as u64,
        _ => 0,
    }
}

fn memory(entry: &Entry) -> u64 {
    size(entry) + ENTRY_OVERHEAD
}

impl LogCache {
    pub fn after(purged: Option<LogId>) -> LogCache {
        LogCache { purged, ..LogCache::default() }
    }

    /// Sets the sizes of the entries before the first one in memory.
    pub fn with_evicted(self, evicted: VecDeque<u32>) -> LogCache {
        LogCache { evicted, ..self }
    }

    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// Returns the index of the first entry of the log, or of the next one if it has none.
    pub fn first(&self) -> u64 {
        self.first_cached() - self.evicted.len() as u64
    }

    /// Like `first`, for the entries in memory.
    pub fn first_cached(&self) -> u64 {
        self.entries.front().map_or_else(|| self.next(), |first| first.log_id.index)
    }

    pub fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    pub fn next(&self) -> u64 {
        self.last().map_or(0, |last| last.index + 1)
    }

    /// Returns the entries of a range that are in memory.
    pub fn cached(&self, indexes: Range<u64>) -> impl Iterator<Item = &Entry> {
        let (start, end) = (self.cached_before(indexes.start), self.cached_before(indexes.end));
        self.entries.range(start..end.max(start))
    }

    /// Returns the index and size of each entry before `end`, newest first.
    pub fn sizes_before(&self, end: u64) -> impl Iterator<Item = (u64, u64)> {
        let evicted = self.evicted.range(..self.evicted_before(end)).map(|size| u64::from(*size));
        let sizes = evicted.chain(self.entries.range(..self.cached_before(end)).map(size));
        (self.first()..end.min(self.next())).rev().zip(sizes.rev())
    }

    pub fn push(&mut self, entry: Entry) {
        debug_assert!(
            self.entries.back().is_none_or(|last| {
                last.log_id < entry.log_id && last.log_id.index + 1 == entry.log_id.index
            }),
            "entry {} does not follow {:?}",
            entry.log_id,
            self.last()
        );
        self.bytes += memory(&entry);
        self.entries.push_back(entry);
    }

    /// Removes the entries from `index` on. They aren't committed, so none of them was evicted.
    pub fn truncate(&mut self, index: u64) {
        let removed = self.entries.drain(self.cached_before(index)..);
        self.bytes -= removed.map(|entry| memory(&entry)).sum::<u64>();
    }

    pub fn purge(&mut self, upto: LogId) {
        let (evicted, cached) =
            (self.evicted_before(upto.index + 1), self.cached_before(upto.index + 1));
        self.evicted.drain(..evicted);
        self.bytes -= self.entries.drain(..cached).map(|entry| memory(&entry)).sum::<u64>();
        self.purged = self.purged.max(Some(upto));
    }

    /// Evicts the oldest entries until the rest takes at most `max_bytes`, but none from `end` on.
    pub fn evict(&mut self, end: u64, max_bytes: u64) {
        while self.bytes > max_bytes
            && self.entries.len() > 1
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.log_id.index < end)
        {
            self.bytes -= memory(&entry);
            self.evicted.push_back(u32::try_from(size(&entry)).unwrap_or(u32::MAX));
        }
        // After a start, the queue has room for the whole log.
        if self.entries.capacity() / 4 > self.entries.len().max(1024) {
            self.entries.shrink_to_fit();
        }
    }

    fn cached_before(&self, index: u64) -> usize {
        count_before(index, self.first_cached(), self.entries.len())
    }

    fn evicted_before(&self, index: u64) -> usize {
        count_before(index, self.first(), self.evicted.len())
    }
}

/// Returns how many of `len` consecutive indexes that start at `first` are below `index`.
fn count_before(index: u64, first: u64, len: usize) -> usize {
    usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(len)
}
