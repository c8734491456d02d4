//! Range queries.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, Revision};

use crate::State;
use crate::rows::{Key, KeyRow};

type Row = (Key, Arc<KeyRow>);

/// The field that rows are sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SortBy {
    #[default]
    Key,
    Version,
    Create,
    Modified,
    Value,
}

/// etcd's range request. Zero means no bound for `limit`, `revision` and the four bounds on
/// revisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeQuery {
    pub range: KeyRange,
    pub limit: i64,
    pub revision: Revision,
    pub sort_by: SortBy,
    pub descending: bool,
    pub count_only: bool,
    pub min_modified: Revision,
    pub max_modified: Revision,
    pub min_create: Revision,
    pub max_create: Revision,
}

impl RangeQuery {
    /// Returns a query for all current keys in the range, sorted by key.
    pub fn new(range: KeyRange) -> RangeQuery {
        RangeQuery { range, ..RangeQuery::default() }
    }

    /// Returns the result, given the range's rows at the requested revision in key order. Like etcd,
    /// `count` counts the rows before the filters, and `more` refers to the rows after them.
    pub fn select(&self, rows: impl Iterator<Item = (Key, Arc<KeyRow>)>) -> RangeResult {
        let max = self.max_rows();
        let mut result = RangeResult::default();
        let cut = |result: &mut RangeResult| {
            if !self.is_ascending() {
                sort(self, &mut result.rows);
            }
            result.more |= result.rows.len() > max;
            result.rows.truncate(max);
        };
        for (key, row) in rows {
            result.count += 1;
            if !self.count_only && passes(self, &row) {
                result.rows.push((key, row));
            }
            // With a limit, neither the memory nor a sort grows with the range.
            if result.rows.len() / 2 >= max {
                cut(&mut result);
            }
        }
        cut(&mut result);
        result
    }

    /// Returns how many of the first rows make up the result, if the rest only has to be counted.
    /// Returns `None` if all rows must be examined.
    pub fn first(&self) -> Option<usize> {
        (self.limit > 0 && self.is_ascending() && !self.has_filter()).then(|| self.max_rows())
    }

    pub(crate) fn max_rows(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Returns true if the result is in the order of the keys.
    fn is_ascending(&self) -> bool {
        self.sort_by == SortBy::Key && !self.descending
    }

    fn has_filter(&self) -> bool {
        [self.min_modified, self.max_modified, self.min_create, self.max_create] != [0; 4]
    }
}

/// The result of a range request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RangeResult {
    pub rows: Vec<(Key, Arc<KeyRow>)>,
    /// True if `limit` cut off rows.
    pub more: bool,
    /// The number of keys in the range, regardless of `limit` and the bounds on revisions.
    pub count: u64,
}

/// Why a range can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    #[error("revision {asked} has been compacted, history begins at {compacted}")]
    Compacted { asked: Revision, compacted: Revision },
    #[error("revision {asked} is in the future, the newest is {current}")]
    Future { asked: Revision, current: Revision },
    #[error("this agent keeps no history")]
    NoHistory,
}

impl State {
    /// Returns the key's current row.
    pub fn key(&self, key: &[u8]) -> Option<&Arc<KeyRow>> {
        self.keys.get(key)
    }

    /// Returns the number of keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the current keys of a range, in order.
    pub fn keys_in<'a>(
        &'a self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&'a Key, &'a Arc<KeyRow>)> + use<'a> {
        self.keys.range(range.bounds())
    }

    /// Returns the number of current keys in a range, in O(log n).
    pub fn count_in(&self, range: &KeyRange) -> usize {
        self.keys.count(range.bounds())
    }

    /// Returns the revision of the newest write among the current keys of a range, in O(log n).
    pub fn newest_in(&self, range: &KeyRange) -> Option<Revision> {
        self.keys.newest(range.bounds())
    }

    /// Returns the size of the values in a range, in bytes. Takes O(log n).
    pub fn value_bytes_in(&self, range: &KeyRange) -> usize {
        self.keys.bytes(range.bounds())
    }

    /// Returns the current keys that start with `prefix`, in order. An empty prefix matches all
    /// keys.
    pub fn keys_with_prefix<'a>(
        &'a self,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = (&'a Key, &'a Arc<KeyRow>)> {
        self.keys.range(KeyRange::prefix(&Key::copy_from_slice(prefix)).bounds())
    }

    /// Returns true if [`State::changes_in`] has every change after the revision.
    pub(crate) fn knows_changes_after(&self, revision: Revision) -> bool {
        (self.floor..=self.revision).contains(&revision)
    }

    /// Returns the keys of a range that were written after a revision, then those deleted after it.
    pub(crate) fn changes_in<'a>(
        &'a self,
        range: &'a KeyRange,
        after: Revision,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a Arc<KeyRow>>)> {
        let written = self.keys.newer_than(range.bounds(), after);
        let deleted = self.tombstones.newer_than(range.bounds(), after);
        written.map(|(key, row)| (key, Some(row))).chain(deleted.map(|(key, _)| (key, None)))
    }

    /// Returns the index of a blocking query on one key: the revision of its last write, or else of
    /// its deletion, or else the key space's. Never below the revision of the last restore.
    pub fn key_index(&self, key: &[u8]) -> Revision {
        match (self.keys.get(key), self.tombstones.get(key)) {
            (Some(row), _) => row.modified.max(self.identity.restored),
            (None, Some(tombstone)) => tombstone.revision,
            (None, None) => self.revision,
        }
    }

    /// Returns the index of a blocking query on a prefix: the revision of the newest write or known
    /// deletion under it, or else the key space's.
    pub fn prefix_index(&self, prefix: &[u8]) -> Revision {
        self.last_under(prefix).map_or(self.revision, |revision| revision.max(self.floor))
    }

    /// Returns the revision of the newest write or known deletion under a prefix.
    fn last_under(&self, prefix: &[u8]) -> Option<Revision> {
        let range = KeyRange::prefix(&Key::copy_from_slice(prefix));
        self.keys.newest(range.bounds()).max(self.tombstones.newest(range.bounds()))
    }

    /// Returns the revision of the key's last known change. For an absent key without a tombstone
    /// it is the floor, up to which tombstones were removed. Unlike `key_index`, changes to other
    /// keys don't advance it.
    pub fn key_changed(&self, key: &[u8]) -> Revision {
        let known = match (self.keys.get(key), self.tombstones.get(key)) {
            (Some(row), _) => row.modified.max(self.identity.restored),
            (None, tombstone) => tombstone.map_or(self.floor, |tombstone| tombstone.revision),
        };
        known.max(self.floor)
    }

    /// Returns the revision of the last known change under a prefix, like `key_changed`.
    pub fn prefix_changed(&self, prefix: &[u8]) -> Revision {
        self.last_under(prefix).unwrap_or_default().max(self.floor)
    }

    /// Returns the revision up to which tombstones were removed. A blocking query on a prefix with
    /// an older index may have missed a deletion, and is answered at once. Queries that were
    /// waiting already were woken by the deletion itself.
    #[cfg(test)]
    pub(crate) fn deletion_floor(&self) -> Revision {
        self.floor
    }

    /// Checks that this state has the keys at a revision.
    pub fn holds(&self, asked: Revision) -> Result<(), RangeError> {
        let current = self.revision;
        if asked > current {
            return Err(RangeError::Future { asked, current });
        }
        if asked == current {
            return Ok(());
        }
        let compacted = self.history.as_ref().ok_or(RangeError::NoHistory)?.compacted();
        if asked < compacted { Err(RangeError::Compacted { asked, compacted }) } else { Ok(()) }
    }

    /// Evaluates etcd's range request, at the current or a past revision.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, RangeError> {
        self.range_visiting(query, &|| ())
    }

    /// Like [`State::range`], and calls `visit` for each key that it reads.
    pub(crate) fn range_visiting(
        &self,
        query: &RangeQuery,
        visit: &dyn Fn(),
    ) -> Result<RangeResult, RangeError> {
        if query.revision <= 0 || query.revision == self.revision {
            return Ok(self.current_range(query, visit));
        }
        self.holds(query.revision)?;
        let past = self.past().ok_or(RangeError::NoHistory)?;
        let mut rows = past.rows_at(&query.range, query.revision).inspect(|_| visit());
        let is_partial = query.count_only || query.limit > 0 && query.is_ascending();
        if !is_partial || !self.knows_changes_after(query.revision) {
            return Ok(query.select(rows));
        }
        // Clients page through a range at one revision, and each page has the count of the rest.
        let mut count = self.count_in(&query.range);
        for (key, row) in self.changes_in(&query.range, query.revision).inspect(|_| visit()) {
            count += usize::from(past.row_at(key, query.revision).is_some());
            count -= usize::from(row.is_some());
        }
        Ok(first_rows(query, &mut rows, count))
    }

    fn current_range(&self, query: &RangeQuery, visit: &dyn Fn()) -> RangeResult {
        if query.range.end.is_empty() {
            let entry = self.keys.entry(&query.range.key).inspect(|_| visit());
            let row = entry.and_then(|entry| Some((entry.key.clone(), entry.row.clone()?)));
            return query.select(row.into_iter());
        }
        let bounds = query.range.bounds();
        let count = self.count_in(&query.range);
        let mut read = |(key, row): (&Key, &Arc<KeyRow>)| {
            visit();
            (key.clone(), row.clone())
        };
        // No key was modified before it was created.
        let oldest = query.min_modified.max(query.min_create);
        let newer_than = |revision| self.keys.newer_than(bounds, revision);
        let rows: &mut dyn Iterator<Item = Row> = match (query.sort_by, query.descending) {
            (SortBy::Key, true) if oldest <= 0 => {
                return first_rows(query, &mut self.keys.range(bounds).rev().map(read), count);
            }
            (SortBy::Modified, true) if query.limit == 1 && !query.has_filter() => {
                let newest = self.newest_in(&query.range).unwrap_or_default();
                let rows = newer_than(newest - 1).next().filter(|_| !query.count_only);
                let rows: Vec<Row> = rows.into_iter().map(read).collect();
                return RangeResult {
                    more: !rows.is_empty() && count > 1,
                    rows,
                    count: count as u64,
                };
            }
            _ if oldest > 0 => &mut newer_than(oldest - 1).map(&mut read),
            _ => &mut self.keys.range(bounds).map(&mut read),
        };
        if query.count_only || query.is_ascending() {
            return first_rows(query, rows, count);
        }
        RangeResult { count: count as u64, ..query.select(rows) }
    }
}

/// Returns the result for rows that come in the requested order. Reads no more than it needs.
fn first_rows(
    query: &RangeQuery,
    rows: &mut dyn Iterator<Item = Row>,
    count: usize,
) -> RangeResult {
    let count = count as u64;
    if query.count_only {
        return RangeResult { count, ..RangeResult::default() };
    }
    let mut passing = rows.filter(|(_, row)| passes(query, row));
    let rows = passing.by_ref().take(query.max_rows()).collect();
    RangeResult { rows, more: passing.next().is_some(), count }
}

fn passes(query: &RangeQuery, row: &KeyRow) -> bool {
    // Only 0 means no bound: a negative bound applies.
    let within = |value, min, max| value >= min && (max == 0 || value <= max);
    within(row.modified, query.min_modified, query.max_modified)
        && within(row.create, query.min_create, query.max_create)
}

/// The sort is stable, so ties stay in the order of their keys.
fn sort(query: &RangeQuery, rows: &mut [Row]) {
    rows.sort_by(|(left_key, left), (right_key, right)| {
        let order = match query.sort_by {
            SortBy::Key => left_key.cmp(right_key),
            SortBy::Version => left.version.cmp(&right.version),
            SortBy::Create => left.create.cmp(&right.create),
            SortBy::Modified => left.modified.cmp(&right.modified),
            SortBy::Value => left.value.cmp(&right.value),
        };
        if query.descending { order.reverse() } else { order }
    });
}
