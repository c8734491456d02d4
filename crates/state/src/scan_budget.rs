//! Limits how many keys one transaction examines in total.
//!
//! The limit on operations doesn't bound the work, because each operation may cover all keys.
//! Deletions aren't counted: a key that one of them has removed is gone for the next.

use std::collections::BTreeMap;

use remora_model::{Feature, KeyRange, limits};

use crate::State;
use crate::command::CommandRejected;
use crate::mvcc::key_table::KeyVersion;
use crate::mvcc::past::Past;
use crate::mvcc::range::{RangeQuery, SortBy};

/// The bytes of keys and compared values that count as one more key.
const BYTES_PER_KEY: u64 = 1024;

/// The keys that a transaction has examined, and how many it may.
#[derive(Default)]
pub struct ScanBudget<'a> {
    used: u64,
    max: u64,
    /// As it was before the transaction, where its reads of the past are evaluated.
    past: Option<Past<'a>>,
    /// Ranges whose versions are missing from `used`. Counting those visits them, so it is put off
    /// while even their upper bound, `max_uncounted`, fits.
    uncounted: Vec<KeyRange>,
    max_uncounted: u64,
    /// So that no range is visited twice.
    counts: BTreeMap<KeyRange, u64>,
}

impl<'a> ScanBudget<'a> {
    /// Returns the budget of a transaction that starts in this state.
    pub fn new(state: &'a State) -> ScanBudget<'a> {
        let enforced = state.supports(Feature::ScanLimit);
        let max = if enforced { allowed(state.keys.len(), state.keys_size) } else { u64::MAX };
        ScanBudget { max, past: state.past(), ..ScanBudget::default() }
    }

    /// Counts one key, of whose value `compared` bytes are compared.
    pub fn take(&mut self, key: &[u8], compared: usize) -> Result<(), CommandRejected> {
        self.take_keys(1 + (key.len() + compared) as u64 / BYTES_PER_KEY)
    }

    fn take_keys(&mut self, count: u64) -> Result<(), CommandRejected> {
        self.used += count;
        if let Some(past) = self.past.filter(|_| self.used + self.max_uncounted > self.max) {
            while self.used <= self.max
                && let Some(range) = self.uncounted.pop()
            {
                let count = |range: &KeyRange| past.versions_in(range).count() as u64;
                self.used += *self.counts.entry(range).or_insert_with_key(count);
            }
            self.max_uncounted = 0;
        }
        if self.used > self.max { Err(CommandRejected::ScanTooLarge(self.max)) } else { Ok(()) }
    }

    /// Counts the most that `State::range` examines for a query: the whole range, whatever the
    /// query's limit. Only a sort by value has to visit the range for that.
    pub fn take_range(&mut self, state: &State, query: &RangeQuery) -> Result<(), CommandRejected> {
        let by_value = query.sort_by == SortBy::Value && !query.count_only;
        let is_past = query.revision > 0 && query.revision != state.revision;
        let Some(past) = self.past.filter(|_| is_past) else {
            if !by_value {
                return self.take_keys(state.count_in(&query.range) as u64);
            }
            let mut rows = state.keys_in(&query.range);
            return rows.try_for_each(|(key, row)| self.take(key, row.value.len()));
        };
        // There may be far more versions than keys.
        self.max = self.max.max(allowed(past.history.count(), past.history.size()));
        if !by_value {
            self.uncounted.push(query.range.clone());
            self.max_uncounted += past.max_versions_in(&query.range) as u64;
            return self.take_keys(0);
        }
        past.versions_in(&query.range).try_for_each(|version| {
            let KeyVersion { key, row, .. } = &**version;
            self.take(key, row.as_ref().map_or(0, |row| row.value.len()))
        })
    }
}

/// Returns the limit for a store with that many rows and bytes.
fn allowed(rows: usize, bytes: u64) -> u64 {
    limits::TXN_SCAN + limits::TXN_SCAN_PASSES * (rows as u64 + bytes / BYTES_PER_KEY)
}
