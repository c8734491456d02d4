//! Evaluates etcd's transactions.

use remora_model::Revision;

use super::change_set::ChangeSet;
use super::kv_etcd;
use super::response_budget::ResponseBudget;
use crate::State;
use crate::command::{CommandRejected, DeleteRange, Outcome, Put};
use crate::mvcc::range::RangeQuery;
use crate::scan_budget::ScanBudget;
use crate::txn_etcd::{Txn, TxnAnswer, TxnDone, TxnOp};

/// The branch that a transaction takes, with those of its nested transactions.
struct Branch<'a> {
    succeeded: bool,
    steps: Vec<Step<'a>>,
}

/// An operation of a branch that is taken.
enum Step<'a> {
    Range(&'a RangeQuery),
    Put(&'a Put),
    Delete(&'a DeleteRange),
    Branch(Branch<'a>),
}

impl State {
    /// Evaluates a read-only transaction. A transaction with writes is rejected.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnDone, CommandRejected> {
        if !txn.is_read_only() {
            return Err(CommandRejected::NotReadOnly);
        }
        evaluate(&mut ChangeSet::new(self, self.applied, self.stamp), txn)
    }
}

pub(super) fn txn(change_set: &mut ChangeSet<'_>, txn: &Txn) -> Result<Outcome, CommandRejected> {
    let done = evaluate(change_set, txn)?;
    Ok(Outcome::Txn { done, revision: revision_so_far(change_set) })
}

fn evaluate(change_set: &mut ChangeSet<'_>, txn: &Txn) -> Result<TxnDone, CommandRejected> {
    let base = change_set.base();
    let mut scans = ScanBudget::new(base);
    let branch = choose(base, txn, &mut scans)?;
    checked_puts(base, &branch)?;
    checked_ranges(base, &branch)?;
    Evaluation { change_set, budget: ResponseBudget::new(), scans }.run(&branch)
}

/// Evaluates the conditions, each at most once, in the state before the transaction.
fn choose<'a>(
    base: &State,
    txn: &'a Txn,
    scans: &mut ScanBudget,
) -> Result<Branch<'a>, CommandRejected> {
    let succeeded = txn.succeeds(base, scans)?;
    let operations = if succeeded { &txn.success } else { &txn.failure };
    let mut steps = Vec::with_capacity(operations.len());
    for operation in operations {
        steps.push(match operation {
            TxnOp::Range(query) => Step::Range(query),
            TxnOp::Put(put) => Step::Put(put),
            TxnOp::Delete(delete) => Step::Delete(delete),
            TxnOp::Txn(inner) => Step::Branch(choose(base, inner, scans)?),
        });
    }
    Ok(Branch { succeeded, steps })
}

/// Checks the puts of the taken branches before any operation is applied. As in etcd, a missing key
/// is reported before a missing lease here, while a single put reports them the other way round.
fn checked_puts(base: &State, branch: &Branch<'_>) -> Result<(), CommandRejected> {
    branch.steps.iter().try_for_each(|step| match step {
        Step::Put(put) => {
            kv_etcd::has_key(base, put)?;
            kv_etcd::has_lease(base, put)
        }
        Step::Branch(inner) => checked_puts(base, inner),
        Step::Range(_) | Step::Delete(_) => Ok(()),
    })
}

/// Checks the revisions of the ranges, after the puts. A negative revision counts as compacted
/// here, while a single range treats it like none.
fn checked_ranges(base: &State, branch: &Branch<'_>) -> Result<(), CommandRejected> {
    branch.steps.iter().try_for_each(|step| match step {
        Step::Range(query) if query.revision != 0 => Ok(base.holds(query.revision)?),
        Step::Branch(inner) => checked_ranges(base, inner),
        Step::Range(_) | Step::Put(_) | Step::Delete(_) => Ok(()),
    })
}

/// A transaction in progress, with what remains of its budgets.
struct Evaluation<'a, 's> {
    change_set: &'a mut ChangeSet<'s>,
    budget: ResponseBudget,
    scans: ScanBudget<'s>,
}

impl Evaluation<'_, '_> {
    /// Runs all operations, or fails without any effect.
    fn run(&mut self, branch: &Branch<'_>) -> Result<TxnDone, CommandRejected> {
        let succeeded = branch.succeeded;
        let answers = branch.steps.iter().map(|step| {
            let answer = self.apply_op(step)?;
            charge(&answer, &mut self.budget)?;
            Ok(answer)
        });
        Ok(TxnDone { succeeded, answers: answers.collect::<Result<_, CommandRejected>>()? })
    }

    fn apply_op(&mut self, step: &Step<'_>) -> Result<TxnAnswer, CommandRejected> {
        let outcome = match step {
            Step::Range(query) => return self.range(query),
            Step::Branch(inner) => return Ok(TxnAnswer::Txn(self.run(inner)?)),
            Step::Put(put) => kv_etcd::put(self.change_set, put)?,
            Step::Delete(delete) => kv_etcd::delete_range(self.change_set, delete)?,
        };
        let revision = revision_so_far(self.change_set);
        Ok(match outcome {
            Outcome::Deleted { count, prev, .. } => TxnAnswer::Deleted { count, prev, revision },
            Outcome::Put { prev, .. } => TxnAnswer::Put { prev, revision },
            _ => TxnAnswer::Put { prev: None, revision },
        })
    }

    /// Reads a range. Without a revision it sees the earlier writes of the transaction, with one it
    /// sees the state before the transaction.
    fn range(&mut self, query: &RangeQuery) -> Result<TxnAnswer, CommandRejected> {
        let state =
            if query.revision > 0 { self.change_set.base() } else { self.change_set.state() };
        self.scans.take_range(state, query)?;
        let result = state.range(query)?;
        Ok(TxnAnswer::Range { result, revision: revision_so_far(self.change_set) })
    }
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

/// Returns the key space's revision after the operations so far.
fn revision_so_far(change_set: &ChangeSet<'_>) -> Revision {
    if change_set.has_written() { change_set.revision() } else { change_set.base().revision() }
}
