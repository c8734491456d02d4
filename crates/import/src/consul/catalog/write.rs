//! Writes changes of the catalog in transactions that are within the agent's limits.

use anyhow::Result;
use http::StatusCode;
use serde_json::Value;

use remora_client::{Error, Reason};
use remora_model::limits;

use super::super::target::Target;
use super::diff::Write;

/// A node or an instance that was not written.
#[derive(Debug)]
pub(in crate::consul) struct Failure {
    pub(in crate::consul) name: String,
    /// None if it has changed in Remora since it was read, so that another attempt may succeed.
    pub(in crate::consul) refusal: Option<String>,
}

impl Failure {
    pub(in crate::consul) fn reason(&self) -> &str {
        self.refusal.as_deref().unwrap_or("it has just changed in Remora")
    }
}

/// Applies the writes in order, because an instance needs its node. A transaction that fails is
/// halved, so that one write does not hold up the others.
pub(super) async fn apply(target: &Target<'_>, writes: &[Write]) -> Result<Vec<Failure>> {
    // Most writes have a row and one check.
    let mut pending: Vec<&[Write]> = writes.chunks(limits::TXN_OPS / 2).rev().collect();
    let mut failures = Vec::new();
    while let Some(part) = pending.pop() {
        let ops: Vec<&Value> = part.iter().flat_map(|write| &write.ops).collect();
        let refusal = if serde_json::to_vec(&ops)?.len() > target.settings.max_txn {
            Some("it exceeds `limits.txn`".to_owned())
        } else {
            match target.api.transact(&ops).await {
                Ok(()) => continue,
                Err(error) if error.has_reason(Reason::StaleRow) => None,
                Err(Error::Rejected {
                    status: StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE,
                    message,
                    ..
                }) => Some(message),
                Err(error) => return Err(error.into()),
            }
        };
        if let [write] = part {
            failures.push(Failure { name: write.name.clone(), refusal });
        } else {
            let (first, second) = part.split_at(part.len() / 2);
            pending.extend([second, first]);
        }
    }
    Ok(failures)
}
