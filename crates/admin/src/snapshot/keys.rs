//! `/admin/snapshot/keys`: restores keys alone, by ordinary writes.
//!
//! History continues, so watchers see each change, and nothing but the keys is touched. In return it
//! is not atomic: after an interruption, a second call writes what is still missing.

use std::collections::BTreeSet;

use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::response::Response;
use http::StatusCode;
use serde::Deserialize;

use remora_admin_api::RestoredKeys;
use remora_cluster::{AuthenticatedCaller, Cluster};
use remora_model::{Applied, Revision, limits};
use remora_state::{Command, ConsulTxnOp, KeyOp, KeyPut, OpError, Outcome, Proposal, State};
use remora_text::units::human_bytes;

use super::differences::{self, KeyChange, KeyChanges};
use super::upload::{Extent, Transition};
use super::{Limiter, admit};
use crate::error::{ApiError, Result};
use crate::json::json;
use crate::parts::AdminState;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Params {
    /// Required, so that no mistake restores all keys.
    prefix: String,
    /// The revision of the preview. By default, the one at which the request begins.
    since: Option<Revision>,
    #[serde(rename = "token")]
    _token: Option<String>,
}

pub async fn restore(
    parts: AdminState,
    Extension(limiter): Limiter,
    Extension(requester): Extension<AuthenticatedCaller>,
    Query(Params { prefix, since, .. }): Query<Params>,
    body: Body,
) -> Result<Response> {
    let permit = admit(&parts, limiter)?;
    let since = since.unwrap_or_else(|| parts.cluster.snapshot().revision());
    let plan =
        Transition::with_upload(&parts, body, Extent::Keys(prefix.clone()), move |transition| {
            let mut changes = differences::keys(&transition, Some(&prefix));
            let differing = changes.len();
            // No summary has announced the loss of a later write.
            changes.retain(|key, _| transition.before.key_changed(key) <= since);
            let skipped = (differing - changes.len()) as u64;
            let transactions = plan(changes);
            let dismissal = rehearse(&transition.before, &transactions)?;
            Ok((permit, skipped, dismissal, transactions))
        });
    let (_permit, skipped, dismissal, transactions) = plan.await?;
    if let Some(command) = dismissal {
        let outcome = parts.cluster.propose_for(&requester, command).await;
        let failure = match outcome {
            Ok(Outcome::Refused(refusal)) => Some(refusal.to_string()),
            outcome => outcome.err().map(|error| error.to_string()),
        };
        if let Some(why) = failure {
            let text = format!("nothing was restored, because the quota's alarm remains: {why}");
            return Err(ApiError::Other(StatusCode::SERVICE_UNAVAILABLE, text));
        }
    }
    let mut result = RestoredKeys { skipped, ..RestoredKeys::default() };
    for ops in transactions {
        commit(&parts.cluster, &requester, ops, &mut result).await.map_err(|why| {
            let done = result.written + result.deleted;
            let text =
                format!("the restore stopped after {done} of its keys, and can be repeated: {why}");
            ApiError::Other(StatusCode::SERVICE_UNAVAILABLE, text)
        })?;
    }
    let RestoredKeys { written, deleted, .. } = result;
    tracing::warn!(written, deleted, "keys restored from a backup");
    Ok(json(&result))
}

/// Returns the command that clears the quota's alarm. It would last until a tenth of the quota is free,
/// so undoing a small deletion in a full store would need a larger one.
fn dismissal(state: &State, transactions: &[Vec<ConsulTxnOp>]) -> Option<Command> {
    let alarm = state.quota_alarm().filter(|_| !transactions.is_empty())?;
    Some(Command::Alarm { alarm, on: false })
}

/// Applies the transactions to a copy of the state. Fails if the quota would stop them halfway, and then
/// refuse the writes of every other client. Returns the [`dismissal`] that has to precede them.
pub(super) fn rehearse(
    state: &State,
    transactions: &[Vec<ConsulTxnOp>],
) -> Result<Option<Command>> {
    let dismissal = dismissal(state, transactions);
    let mut state = state.clone();
    let writes = transactions.iter().cloned().map(Command::ConsulTxn);
    for command in dismissal.clone().into_iter().chain(writes) {
        let at = Applied { index: state.applied().index + 1, ..state.applied() };
        let proposal = Proposal { stamp: state.stamp(), command };
        let (outcome, changes) = state.apply(at, &proposal);
        let refusal = match outcome {
            Outcome::Refused(refusal) => Some(refusal),
            Outcome::Sequence(Err(failures)) => failures.into_iter().find_map(|it| match it.why {
                OpError::Refused(refusal) => Some(refusal),
                _ => None,
            }),
            _ => None,
        };
        if let Some(refusal) = refusal {
            return Err(ApiError::Request(format!(
                "nothing was restored: the keys do not fit into the quota of {} ({refusal}). Restore a \
                 longer prefix or everything, delete other data, or raise the quota",
                human_bytes(state.quota().limit)
            )));
        }
        state.apply_changes(&changes);
    }
    Ok(dismissal)
}

/// Returns transactions that make the changes. Those that free the quota come first.
pub(super) fn plan(changes: KeyChanges) -> Vec<Vec<ConsulTxnOp>> {
    let (shrinking, growing): (Vec<_>, Vec<_>) = changes.into_iter().partition(|(_, change)| {
        let [before, after] =
            [&change.before, &change.after].map(|row| row.as_ref().map(|row| row.value.len()));
        after < before
    });
    let mut transactions: Vec<Vec<ConsulTxnOp>> = Vec::new();
    let mut bytes = 0;
    for (key, KeyChange { before, after }) in shrinking.into_iter().chain(growing) {
        let size = key.len() + after.as_ref().map_or(0, |row| row.value.len());
        // The condition keeps a concurrent write, above all the acquisition of a lock.
        let seen = before.map_or(0, |row| row.modified);
        let op = match after {
            Some(row) => KeyOp::Cas(KeyPut { value: row.value.clone(), flags: row.flags }, seen),
            None => KeyOp::DeleteCas(seen),
        };
        bytes += size;
        match transactions.last_mut() {
            Some(last) if last.len() < limits::TXN_OPS && bytes <= limits::RESTORE_CHUNK => {
                last.push(ConsulTxnOp::Key(key, op));
            }
            _ => {
                transactions.push(vec![ConsulTxnOp::Key(key, op)]);
                bytes = size;
            }
        }
    }
    transactions
}

/// Commits a transaction, without the operations whose keys have changed since the plan.
pub(super) async fn commit(
    cluster: &Cluster,
    requester: &AuthenticatedCaller,
    mut ops: Vec<ConsulTxnOp>,
    result: &mut RestoredKeys,
) -> Result<(), String> {
    while !ops.is_empty() {
        let outcome = cluster.propose_for(requester, Command::ConsulTxn(ops.clone())).await;
        let failures = match outcome.map_err(|error| error.to_string())? {
            Outcome::Sequence(Ok(_)) => break,
            Outcome::Sequence(Err(failures)) => failures,
            Outcome::Refused(refusal) => return Err(refusal.to_string()),
            _ => return Err("an unexpected response type".to_owned()),
        };
        let mut outdated = BTreeSet::new();
        for failure in failures {
            match failure.why {
                OpError::Refused(refusal) => return Err(refusal.to_string()),
                OpError::Denied(denied) => return Err(ApiError::from(denied).to_string()),
                _ => outdated.insert(failure.op),
            };
        }
        result.skipped += outdated.len() as u64;
        let kept = ops.into_iter().enumerate().filter(|(at, _)| !outdated.contains(at));
        ops = kept.map(|(_, op)| op).collect();
    }
    for op in ops {
        match op {
            ConsulTxnOp::Key(_, KeyOp::DeleteCas(_)) => result.deleted += 1,
            _ => result.written += 1,
        }
    }
    Ok(())
}
