//! Writes changes of the catalog in transactions that are within the agent's limits.

use http::{Method, StatusCode};
use serde_json::Value;

use remora_model::limits;

use super::super::target::{Target, field};
use super::diff::Write;
use crate::cli::Result;

/// A node or an instance that was not written.
#[derive(Debug)]
pub(in crate::cli::import::consul) struct Failure {
    pub(in crate::cli::import::consul) name: String,
    /// None if it has changed in Remora since it was read, so that another attempt may succeed.
    pub(in crate::cli::import::consul) refusal: Option<String>,
}

impl Failure {
    pub(in crate::cli::import::consul) fn reason(&self) -> &str {
        self.refusal.as_deref().unwrap_or("it has just changed in Remora")
    }
}

/// Applies the writes in order, because an instance needs its node. A transaction that fails is
/// halved, so that one write does not hold up the others.
pub(super) async fn apply(target: &Target, writes: &[Write]) -> Result<Vec<Failure>> {
    // Most writes have a row and one check.
    let mut pending: Vec<&[Write]> = writes.chunks(limits::TXN_OPS / 2).rev().collect();
    let mut failures = Vec::new();
    while let Some(part) = pending.pop() {
        let ops: Vec<&Value> = part.iter().flat_map(|write| &write.ops).collect();
        let body = serde_json::to_vec(&ops)?;
        let error = if body.len() > target.settings.max_txn {
            "it exceeds `limits.txn`".to_owned()
        } else {
            let reply = target.api.send(Method::PUT, "/v1/txn", body).await?;
            match reply.status {
                StatusCode::CONFLICT => {
                    field(&reply.json()?, "/Errors/0/What").as_str().unwrap_or_default().to_owned()
                }
                StatusCode::PAYLOAD_TOO_LARGE => String::from_utf8_lossy(&reply.body).into_owned(),
                _ => {
                    reply.success()?;
                    continue;
                }
            }
        };
        if let [write] = part {
            let refusal = (!error.ends_with("index is stale")).then_some(error);
            failures.push(Failure { name: write.name.clone(), refusal });
        } else {
            let (first, second) = part.split_at(part.len() / 2);
            pending.extend([second, first]);
        }
    }
    Ok(failures)
}
