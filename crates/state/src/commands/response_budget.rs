//! Limits the size of a transaction's response.

use remora_model::limits;

use crate::command::CommandRejected;
use crate::mvcc::quota_usage;
use crate::rows::KeyRow;

/// The remaining bytes of `limits::TXN_RESPONSE`.
pub(super) struct ResponseBudget(u64);

impl ResponseBudget {
    pub(super) fn new() -> ResponseBudget {
        ResponseBudget(limits::TXN_RESPONSE)
    }

    /// Subtracts the size of one returned key.
    pub(super) fn take(&mut self, key: &[u8], row: &KeyRow) -> Result<(), CommandRejected> {
        let left = self.0.checked_sub(quota_usage::version(key, Some(row)));
        self.0 = left.ok_or(CommandRejected::AnswerTooLarge(limits::TXN_RESPONSE))?;
        Ok(())
    }
}
