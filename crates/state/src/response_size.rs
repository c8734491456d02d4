//! Estimates the response to a command before it is proposed. Once a write is applied, its client must get
//! the result, so only before that can it be refused for lack of memory.

use remora_access::Caller;
use remora_model::{KeyRange, limits};

use crate::State;
use crate::command::Command;
use crate::txn_consul::{ConsulTxnOp, KeyOp};
use crate::txn_etcd::{Txn, TxnOp};

/// What a key takes in a response besides its value: a typical name, its revisions and their encoding.
const KEY_OVERHEAD: usize = 200;

impl State {
    /// Returns about how many bytes of keys and values a command would return to this caller now.
    pub fn estimate_response(&self, caller: &Caller, command: &Command) -> usize {
        let estimator = Estimator { state: self, caller };
        let size = match command {
            Command::EtcdTxn(txn) => estimator.txn(txn),
            Command::ConsulTxn(ops) => ops.iter().map(|op| estimator.consul_op(op)).sum(),
            _ => 0,
        };
        // `apply` refuses a command with a larger one.
        size.min(limits::TXN_RESPONSE as usize)
    }
}

struct Estimator<'a> {
    state: &'a State,
    caller: &'a Caller,
}

impl Estimator<'_> {
    fn txn(&self, txn: &Txn) -> usize {
        let branch = |ops: &[TxnOp]| ops.iter().map(|op| self.etcd_op(op)).sum::<usize>();
        branch(&txn.success).max(branch(&txn.failure))
    }

    fn etcd_op(&self, op: &TxnOp) -> usize {
        match op {
            TxnOp::Range(query) if !query.count_only => self.range(&query.range, query.max_rows()),
            TxnOp::Delete(deletion) if deletion.prev_kv => self.range(&deletion.range, usize::MAX),
            TxnOp::Put(put) if put.prev_kv => self.range(&KeyRange::one(put.key.clone()), 1),
            TxnOp::Txn(inner) => self.txn(inner),
            TxnOp::Range(_) | TxnOp::Delete(_) | TxnOp::Put(_) => 0,
        }
    }

    fn consul_op(&self, op: &ConsulTxnOp) -> usize {
        match op {
            ConsulTxnOp::Key(key, KeyOp::Get | KeyOp::GetOrEmpty) => {
                self.range(&KeyRange::one(key.clone()), 1)
            }
            ConsulTxnOp::Key(prefix, KeyOp::GetTree) => {
                self.range(&KeyRange::prefix(prefix), usize::MAX)
            }
            _ => 0,
        }
    }

    /// Takes each returned key for an average one of its range, so that no row has to be visited.
    fn range(&self, range: &KeyRange, max_rows: usize) -> usize {
        let parts = self.state.readable_parts(self.caller, range);
        let count: usize = parts.iter().map(|part| self.state.count_in(part)).sum();
        let bytes: usize = parts.iter().map(|part| self.state.value_bytes_in(part)).sum();
        count.min(max_rows) * (KEY_OVERHEAD + bytes.checked_div(count).unwrap_or(0))
    }
}
