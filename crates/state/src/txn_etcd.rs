//! etcd's transactions.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, LeaseId, Revision};

use super::State;
use super::command::{CommandRejected, DeleteRange, Put};
use super::decode_depth;
use super::mvcc::range::{RangeQuery, RangeResult};
use super::rows::{Key, KeyRow};
use super::scan_budget::ScanBudget;

/// A transaction: one of two branches of operations is run. All conditions are evaluated before any
/// operation, including those of nested transactions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions for `success`. Without any, `success` is taken.
    pub compare: Vec<Compare>,
    pub success: Vec<TxnOp>,
    pub failure: Vec<TxnOp>,
}

/// One operation in a branch of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp {
    Range(RangeQuery),
    Put(Put),
    Delete(DeleteRange),
    Txn(#[serde(deserialize_with = "decode_depth::txn")] Txn),
}

/// A condition that every key of the range must meet. An empty range is evaluated like a single key
/// that was never written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub range: KeyRange,
    /// How the key's field must compare to the given value.
    pub relation: Relation,
    pub target: Target,
}

/// The comparison operator of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
    /// Always holds.
    Any,
}

/// The field to compare, with the given value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Version(i64),
    Create(Revision),
    Modified(Revision),
    /// Conditions on the value of an absent key never hold.
    Value(Bytes),
    Lease(LeaseId),
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnDone {
    /// True if the `success` branch was taken.
    pub succeeded: bool,
    /// One result for each operation of that branch.
    pub answers: Vec<TxnAnswer>,
}

/// The result of one operation, with the key space's revision after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnAnswer {
    Range { result: RangeResult, revision: Revision },
    Put { prev: Option<Arc<KeyRow>>, revision: Revision },
    Deleted { count: u64, prev: Vec<(Key, Arc<KeyRow>)>, revision: Revision },
    Txn(#[serde(deserialize_with = "decode_depth::txn")] TxnDone),
}

impl TxnDone {
    /// Returns the newest revision among the operations' results, or `None` if there was no
    /// operation.
    pub fn revision(&self) -> Option<Revision> {
        let revisions = self.answers.iter().filter_map(|answer| match answer {
            TxnAnswer::Range { revision, .. }
            | TxnAnswer::Put { revision, .. }
            | TxnAnswer::Deleted { revision, .. } => Some(*revision),
            TxnAnswer::Txn(inner) => inner.revision(),
        });
        revisions.max()
    }
}

impl Txn {
    /// Returns true if no branch writes, so that any replica can evaluate the transaction.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            TxnOp::Range(_) => true,
            TxnOp::Put(_) | TxnOp::Delete(_) => false,
            TxnOp::Txn(txn) => txn.is_read_only(),
        })
    }

    /// Returns true if all conditions hold in this state.
    pub(super) fn succeeds(
        &self,
        state: &State,
        scans: &mut ScanBudget,
    ) -> Result<bool, CommandRejected> {
        for compare in &self.compare {
            if !compare.holds(state, scans)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Compare {
    fn holds(&self, state: &State, scans: &mut ScanBudget) -> Result<bool, CommandRejected> {
        let given = match &self.target {
            Target::Value(value) => value.len(),
            _ => 0,
        };
        let mut all = state.keys_in(&self.range).peekable();
        if all.peek().is_none() {
            return Ok(self.holds_for(None));
        }
        let rows: &mut dyn Iterator<Item = _> = match self.holds_up_to() {
            Some(revision) => &mut state.keys.newer_than(self.range.bounds(), revision),
            None => &mut all,
        };
        for (key, row) in rows {
            scans.take(key, given.min(row.value.len()))?;
            if !self.holds_for(Some(&**row)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns a revision such that the condition holds for every key that was last written up to
    /// it. Only newer keys need to be examined.
    fn holds_up_to(&self) -> Option<Revision> {
        match (self.relation, &self.target) {
            // A second search would cost more than the comparison.
            _ if self.range.end.is_empty() => None,
            // "Nothing has changed since."
            (Relation::Less, Target::Modified(bound) | Target::Create(bound)) => {
                Some(bound.saturating_sub(1))
            }
            // "A key exists."
            (
                Relation::Greater | Relation::NotEqual,
                Target::Version(0) | Target::Create(0) | Target::Modified(0),
            ) => Some(Revision::MAX),
            _ => None,
        }
    }

    fn holds_for(&self, row: Option<&KeyRow>) -> bool {
        let order = match &self.target {
            Target::Version(version) => row.map_or(0, |row| row.version).cmp(version),
            Target::Create(revision) => row.map_or(0, |row| row.create).cmp(revision),
            Target::Modified(revision) => row.map_or(0, |row| row.modified).cmp(revision),
            Target::Lease(lease) => row.map_or(0, |row| row.lease.0).cmp(&lease.0),
            Target::Value(value) => match row {
                Some(row) => row.value.cmp(value),
                None => return false,
            },
        };
        match self.relation {
            Relation::Equal => order == Ordering::Equal,
            Relation::Greater => order == Ordering::Greater,
            Relation::Less => order == Ordering::Less,
            Relation::NotEqual => order != Ordering::Equal,
            Relation::Any => true,
        }
    }
}
