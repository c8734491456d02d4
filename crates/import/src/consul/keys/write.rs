//! Writes changes of keys in transactions that are within the agent's limits.

use anyhow::{Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use serde_json::{Value, json};

use remora_client::{Error, Reason, fits_in_url};
use remora_model::limits;
use remora_text::units::{Unit, human_bytes};

use super::super::target::{Settings, Target};
use super::Change;
use crate::OnProgress;

/// Number of transactions in flight, so that the cluster commits several with one disk sync.
const CONCURRENCY: usize = 8;
/// Upper bound of the JSON around the key and the value of one operation.
const OPERATION_OVERHEAD: usize = 128;

/// Returns the size of a change in a transaction, at most.
fn encoded_size(change: &Change) -> usize {
    let value = change.entry.as_ref().map_or(0, |entry| entry.value.len());
    OPERATION_OVERHEAD + json!(change.key).to_string().len() + value.div_ceil(3) * 4
}

/// Returns the reason and the remedy if the agent would refuse the change for its size.
pub(super) fn check_size(change: &Change, settings: &Settings) -> Result<()> {
    let Change { key, entry: Some(entry), .. } = change else { return Ok(()) };
    let size = |bytes: usize| human_bytes(bytes as u64);
    if key.len() > limits::KEY {
        let start: String = key.chars().take(40).collect();
        bail!("key {start}... has a name of more than {}", size(limits::KEY));
    }
    let bytes = entry.value.len();
    ensure!(bytes <= settings.max_value, "key {key} has {}: raise `limits.value`", size(bytes));
    let encoded = encoded_size(change);
    if encoded > settings.max_txn && (!fits_in_url(key) || key.starts_with('/')) {
        bail!("key {key} needs a transaction of {}: raise `limits.txn`", size(encoded));
    }
    Ok(())
}

/// Splits changes into transactions. A change that exceeds `max_bytes` is alone in its batch.
pub(super) fn batches(mut changes: &[Change], max_bytes: usize) -> impl Iterator<Item = &[Change]> {
    std::iter::from_fn(move || {
        let mut total = 0;
        let fitting = changes.iter().take(limits::TXN_OPS).take_while(|change| {
            total += encoded_size(change);
            total <= max_bytes
        });
        let (batch, rest) = changes.split_at_checked(fitting.count().max(1))?;
        changes = rest;
        Some(batch)
    })
}

/// Applies the changes, and returns the keys that it left alone because a client of Remora has
/// written them since they were read.
pub(in crate::consul) async fn apply(
    target: &Target<'_>,
    changes: &[Change],
) -> Result<Vec<String>> {
    let progress = target.console.progress("copying", Unit::Keys, Some(changes.len() as u64));
    let writes =
        batches(changes, target.settings.max_txn).map(|batch| write(target, batch, &progress));
    stream::iter(writes).buffer_unordered(CONCURRENCY).try_concat().await
}

/// Writes a batch. It is halved if it fails for one key, or exceeds a lowered `limits.txn_ops`.
async fn write(
    target: &Target<'_>,
    batch: &[Change],
    progress: &OnProgress,
) -> Result<Vec<String>> {
    let mut pending = vec![batch];
    let mut contended = Vec::new();
    while let Some(part) = pending.pop() {
        let written = match part {
            // Base64 makes a value near the limit too large for a transaction.
            [change @ Change { key, entry: Some(entry), expected_index }]
                if encoded_size(change) > target.settings.max_txn =>
            {
                let value = entry.value.clone();
                target.api.put_key(key, value, Some(entry.flags), Some(*expected_index)).await
            }
            _ => target.api.transact(&transaction(part)).await.map(|()| true),
        };
        let status = written.as_ref().err().and_then(Error::status);
        match (part, written, status) {
            ([_, _, ..], _, Some(StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE)) => {
                let (first, second) = part.split_at(part.len() / 2);
                pending.extend([second, first]);
            }
            ([change], Ok(false), _) => contended.push(change.key.clone()),
            ([change], Err(error), _) if error.has_reason(Reason::StaleKey) => {
                contended.push(change.key.clone());
            }
            (_, written, _) => drop(written?),
        }
    }
    progress(batch.len());
    Ok(contended)
}

pub(super) fn transaction(changes: &[Change]) -> Vec<Value> {
    let operation = |Change { key, entry, expected_index }: &Change| match entry {
        Some(entry) => json!({ "KV": {
            "Verb": "cas", "Key": key, "Index": expected_index,
            "Value": STANDARD.encode(&entry.value), "Flags": entry.flags,
        } }),
        None => json!({ "KV": { "Verb": "delete-cas", "Key": key, "Index": expected_index } }),
    };
    changes.iter().map(operation).collect()
}

#[cfg(test)]
mod tests {
    use super::super::Entry;
    use super::*;

    fn change(key: &str, size: usize) -> Change {
        let entry = Entry { value: vec![0; size], flags: u64::MAX, ..Entry::default() };
        Change { key: key.to_owned(), entry: Some(entry), expected_index: u64::MAX }
    }

    #[test]
    fn transactions_stay_within_the_limits() {
        let sizes = [0; 130].into_iter().chain([30_000, 30_000, 90_000, 1]);
        let changes: Vec<_> = sizes.map(|size| change("\n", size)).collect();
        let batches: Vec<_> = batches(&changes, 65_536).collect();
        assert_eq!(batches.iter().map(|batch| batch.len()).collect::<Vec<_>>(), [128, 3, 1, 1, 1]);
        for batch in batches {
            let actual = serde_json::to_vec(&transaction(batch)).unwrap().len();
            assert!(actual <= batch.iter().map(encoded_size).sum());
        }
    }

    #[test]
    fn an_oversized_key_is_refused_with_its_remedy() {
        let settings = Settings { max_value: 1000, max_txn: 1000, ..Settings::default() };
        let check = |key: &str, size| check_size(&change(key, size), &settings);
        check("k", 1000).unwrap();
        assert!(check("k", 1001).unwrap_err().to_string().contains("`limits.value`"));
        assert!(check("a/../k", 1000).unwrap_err().to_string().contains("`limits.txn`"));
        assert!(
            check(&"k".repeat(limits::KEY + 1), 0)
                .unwrap_err()
                .to_string()
                .contains("a name of more")
        );
    }
}
