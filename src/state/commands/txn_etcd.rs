//! Evaluates etcd's transactions.

use crate::model::Revision;
use crate::state::State;
use crate::state::command::{CommandRejected, Outcome};
use crate::state::mvcc::range::RangeQuery;
use crate::state::txn_etcd::{Txn, TxnAnswer, TxnDone, TxnOp};

use super::change_set::ChangeSet;
use super::kv_etcd;
use super::response_budget::ResponseBudget;

impl State {
    /// Evaluates a read-only transaction. A transaction with writes is rejected.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnDone, CommandRejected> {
        if !txn.is_read_only() {
            return Err(CommandRejected::NotReadOnly);
        }
        checked_ranges(self, txn)?;
        let mut change_set = ChangeSet::new(self, self.applied, self.stamp);
        run(&mut change_set, txn, &mut ResponseBudget::new())
    }
}

pub(super) fn txn(change_set: &mut ChangeSet<'_>, txn: &Txn) -> Result<Outcome, CommandRejected> {
    checked_puts(change_set.base(), txn)?;
    checked_ranges(change_set.base(), txn)?;
    let done = run(change_set, txn, &mut ResponseBudget::new())?;
    Ok(Outcome::Txn { done, revision: revision_so_far(change_set) })
}

/// Checks the puts of the taken branches before any operation is applied. As in etcd, a missing key
/// is reported before a missing lease here, while a single put reports them the other way round.
fn checked_puts(base: &State, txn: &Txn) -> Result<(), CommandRejected> {
    txn.branch(base).1.iter().try_for_each(|operation| match operation {
        TxnOp::Put(put) => {
            kv_etcd::has_key(base, put)?;
            kv_etcd::has_lease(base, put)
        }
        TxnOp::Txn(inner) => checked_puts(base, inner),
        TxnOp::Range(_) | TxnOp::Delete(_) => Ok(()),
    })
}

/// Checks the revisions of the ranges, after the puts. A negative revision counts as compacted
/// here, while a single range treats it like none.
fn checked_ranges(base: &State, txn: &Txn) -> Result<(), CommandRejected> {
    txn.branch(base).1.iter().try_for_each(|operation| match operation {
        TxnOp::Range(query) if query.revision != 0 => Ok(base.holds(query.revision)?),
        TxnOp::Txn(inner) => checked_ranges(base, inner),
        TxnOp::Range(_) | TxnOp::Put(_) | TxnOp::Delete(_) => Ok(()),
    })
}

/// Runs all operations, or fails without any effect.
fn run(
    change_set: &mut ChangeSet<'_>,
    txn: &Txn,
    budget: &mut ResponseBudget,
) -> Result<TxnDone, CommandRejected> {
    let (succeeded, operations) = txn.branch(change_set.base());
    let answers = operations.iter().map(|operation| {
        let answer = apply_op(change_set, operation, budget)?;
        charge(&answer, budget)?;
        Ok(answer)
    });
    Ok(TxnDone { succeeded, answers: answers.collect::<Result<_, CommandRejected>>()? })
}

/// Subtracts the answer's size from the response budget. The answers of a nested transaction have
/// been counted already.
fn charge(answer: &TxnAnswer, budget: &mut ResponseBudget) -> Result<(), CommandRejected> {
    let rows = match answer {
        TxnAnswer::Range { result, .. } => &result.rows,
        TxnAnswer::Deleted { prev, .. } => prev,
        TxnAnswer::Put { prev: Some(row), .. } => return budget.take(&[], row),
        TxnAnswer::Put { prev: None, .. } | TxnAnswer::Txn(_) => return Ok(()),
    };
    rows.iter().try_for_each(|(key, row)| budget.take(key, row))
}

fn apply_op(
    change_set: &mut ChangeSet<'_>,
    operation: &TxnOp,
    budget: &mut ResponseBudget,
) -> Result<TxnAnswer, CommandRejected> {
    let outcome = match operation {
        TxnOp::Range(query) => return range(change_set, query),
        TxnOp::Txn(inner) => return Ok(TxnAnswer::Txn(run(change_set, inner, budget)?)),
        TxnOp::Put(put) => kv_etcd::put(change_set, put)?,
        TxnOp::Delete(delete) => kv_etcd::delete_range(change_set, delete)?,
    };
    let revision = revision_so_far(change_set);
    Ok(match outcome {
        Outcome::Deleted { count, prev, .. } => TxnAnswer::Deleted { count, prev, revision },
        Outcome::Put { prev, .. } => TxnAnswer::Put { prev, revision },
        _ => TxnAnswer::Put { prev: None, revision },
    })
}

/// Reads a range. Without a revision it sees the earlier writes of the transaction, with one it
/// sees the state before the transaction.
fn range(change_set: &mut ChangeSet<'_>, query: &RangeQuery) -> Result<TxnAnswer, CommandRejected> {
    let state = if query.revision > 0 { change_set.base() } else { change_set.state() };
    let result = state.range(query)?;
    Ok(TxnAnswer::Range { result, revision: revision_so_far(change_set) })
}

/// Returns the key space's revision after the operations so far.
fn revision_so_far(change_set: &ChangeSet<'_>) -> Revision {
    if change_set.has_written() { change_set.revision() } else { change_set.base().revision() }
}
