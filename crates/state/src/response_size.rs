//! Estimates the response to a command before it is proposed. Once a write is applied, its client must get
//! the result, so only before that can it be refused for lack of memory.

use remora_model::{KeyRange, limits};

use crate::State;
use crate::command::Command;
use crate::txn_consul::{ConsulTxnOp, KeyOp};
use crate::txn_etcd::{Txn, TxnOp};

/// What a key takes in a response besides its value: a typical name, its revisions and their encoding.
const KEY_OVERHEAD: usize = 200;

impl State {
    /// Returns about how many bytes of keys and values a command would return now.
    pub fn estimate_response(&self, command: &Command) -> usize {
        let size = match command {
            Command::EtcdTxn(txn) => self.estimate_txn(txn),
            Command::ConsulTxn(ops) => ops.iter().map(|op| self.estimate_consul_op(op)).sum(),
            _ => 0,
        };
        // `apply` refuses a command with a larger one.
        size.min(limits::TXN_RESPONSE as usize)
    }

    fn estimate_txn(&self, txn: &Txn) -> usize {
        let branch = |ops: &[TxnOp]| ops.iter().map(|op| self.estimate_etcd_op(op)).sum::<usize>();
        branch(&txn.success).max(branch(&txn.failure))
    }

    fn estimate_etcd_op(&self, op: &TxnOp) -> usize {
        match op {
            TxnOp::Range(query) if !query.count_only => {
                self.estimate_range(&query.range, query.max_rows())
            }
            TxnOp::Delete(deletion) if deletion.prev_kv => {
                self.estimate_range(&deletion.range, usize::MAX)
            }
            TxnOp::Put(put) if put.prev_kv => self.estimate_key(&put.key),
            TxnOp::Txn(inner) => self.estimate_txn(inner),
            TxnOp::Range(_) | TxnOp::Delete(_) | TxnOp::Put(_) => 0,
        }
    }

    fn estimate_consul_op(&self, op: &ConsulTxnOp) -> usize {
        match op {
            ConsulTxnOp::Key(key, KeyOp::Get | KeyOp::GetOrEmpty) => self.estimate_key(key),
            ConsulTxnOp::Key(prefix, KeyOp::GetTree) => {
                self.estimate_range(&KeyRange::prefix(prefix), usize::MAX)
            }
            _ => 0,
        }
    }

    fn estimate_key(&self, key: &[u8]) -> usize {
        self.key(key).map_or(0, |row| KEY_OVERHEAD + row.value.len())
    }

    /// Takes each returned key for an average one of its range, so that no row has to be visited.
    fn estimate_range(&self, range: &KeyRange, max_rows: usize) -> usize {
        let count = self.count_in(range);
        let average = self.value_bytes_in(range).checked_div(count).unwrap_or(0);
        count.min(max_rows) * (KEY_OVERHEAD + average)
    }
}
