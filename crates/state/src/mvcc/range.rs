//! Range queries.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, Revision};

use crate::State;
use crate::rows::{Key, KeyRow};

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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
        RangeQuery {
            range,
            limit: 0,
            revision: 0,
            sort_by: SortBy::Key,
            descending: false,
            count_only: false,
            min_modified: 0,
            max_modified: 0,
            min_create: 0,
            max_create: 0,
        }
    }

    /// Returns the result, given the range's rows at the requested revision in key order.
    pub fn select(&self, rows: impl Iterator<Item = (Key, Arc<KeyRow>)>) -> RangeResult {
        select(self, rows)
    }

    /// Returns how many of the first rows make up the result, if the rest only has to be counted.
    /// Returns `None` if all rows must be examined.
    pub fn first(&self) -> Option<usize> {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0 && self.is_in_order())
    }

    /// Returns true if the query needs no filtering and no sorting.
    fn is_in_order(&self) -> bool {
        let limits = [self.min_modified, self.max_modified, self.min_create, self.max_create];
        self.sort_by == SortBy::Key && !self.descending && limits == [0; 4]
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
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a Key, &'a Arc<KeyRow>)> {
        self.keys.range(range.bounds())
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
        let written = self.keys_in(range).filter(move |(_, row)| row.modified > after);
        let deleted = self.deletions.range((after.saturating_add(1), Key::new())..);
        let deleted = deleted.filter(|(_, key)| range.contains(key)).map(|(_, key)| (key, None));
        written.map(|(key, row)| (key, Some(row))).chain(deleted)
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
    pub fn deletion_floor(&self) -> Revision {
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
        let current = self.revision;
        if query.revision > 0 {
            self.holds(query.revision)?;
        }
        if query.revision <= 0 || query.revision == current {
            if query.count_only {
                let count = self.keys.count(query.range.bounds()) as u64;
                return Ok(RangeResult { count, ..RangeResult::default() });
            }
            let rows = self.keys_in(&query.range).map(|(k, r)| (k.clone(), r.clone()));
            return Ok(select(query, rows));
        }
        let history = self.history.as_ref().ok_or(RangeError::NoHistory)?;
        Ok(select(query, history.rows_at(&query.range, query.revision)))
    }
}

/// Filters, sorts and truncates the rows like etcd: `count` counts the rows before the filters,
/// `more` refers to the rows after them.
fn select(query: &RangeQuery, rows: impl Iterator<Item = (Key, Arc<KeyRow>)>) -> RangeResult {
    let mut count = 0;
    let mut chosen: Vec<(Key, Arc<KeyRow>)> = Vec::new();
    let limit = usize::try_from(query.limit).ok().filter(|limit| *limit > 0);
    let (in_order, first) = (query.is_in_order(), query.first());
    for (key, row) in rows {
        count += 1;
        if query.count_only || first.is_some_and(|first| chosen.len() >= first) {
            continue;
        }
        if passes(query, &row) {
            chosen.push((key, row));
        }
    }
    if !in_order {
        sort(query, &mut chosen);
    }
    let mut more = in_order && !query.count_only && count > chosen.len() as u64;
    if let Some(limit) = limit
        && chosen.len() > limit
    {
        chosen.truncate(limit);
        more = true;
    }
    RangeResult { rows: chosen, more, count }
}

fn passes(query: &RangeQuery, row: &KeyRow) -> bool {
    // Only 0 means no bound: a negative bound applies.
    let within = |value, min, max| value >= min && (max == 0 || value <= max);
    within(row.modified, query.min_modified, query.max_modified)
        && within(row.create, query.min_create, query.max_create)
}

fn sort(query: &RangeQuery, rows: &mut [(Key, Arc<KeyRow>)]) {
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
