//! Makes Consul's keys equal to Remora's.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use http::{Method, StatusCode};

use remora_client::{escape, fits_in_url};
use remora_text::units::count;

use super::super::Options;
use super::super::client::{Consul, Response};
use super::super::follow::digests;
use super::super::origins::{Baseline, Origins, read_servers};
use super::super::target::Target;
use super::write::{batches, transaction};
use super::{ALL_KEYS, Change, Plan, Row, Snapshot, diff, read_source};
use crate::check_rollback;
use crate::report::{Report, omitted};

/// Consul's default limits of a transaction.
const MAX_TXN_BYTES: usize = 512 * 1024;
const MAX_TXN_OPS: usize = 64;
/// No key has this index, so a write that expects it changes nothing.
const UNREACHED_INDEX: u64 = 1 << 52;

pub(in crate::consul) async fn roll_back(
    consul: &Consul,
    target: &Target<'_>,
    args: &Options<'_>,
    origins: &mut Origins,
    report: &mut Report,
) -> Result<()> {
    let first = plan(consul, target, report).await?;
    let current = digests(&first.source.keys);
    let copied = |key: &str| origins.baseline.as_ref()?.digests.get(key);
    let changed = first.changes.iter().map(|change| change.key.clone());
    check_rollback("Consul", changed.filter(|key| copied(key) != current.get(key)), args.force)?;
    let deleted = first.changes.iter().filter(|change| change.entry.is_none()).count();
    report.tally("keys", first.changes.len() - deleted, first.unchanged);
    report.note(format!("The rollback deletes {} in Consul.", count(deleted, "key")));
    for key in &first.locked {
        report.differ(format!("key {key}"), "it is locked in Consul: stop its holder");
    }
    // Consul checks rights and sizes before it compares indexes.
    let probes = first
        .changes
        .iter()
        .map(|change| Change { expected_index: UNREACHED_INDEX, ..change.clone() });
    let refusals =
        write_all(consul, &probes.collect::<Vec<_>>()).await.context("nothing was changed")?;
    if args.dry_run {
        for (key, refusal) in refusals {
            report.omit(omitted::KEYS, format!("key {key}"), refusal);
        }
        return Ok(());
    }
    let refusals = write_all(consul, &first.changes).await?;
    let last = plan(consul, target, report).await?;
    let newly_locked = last.locked.iter().filter(|key| !first.locked.contains(key));
    for key in last.changes.iter().map(|change| &change.key).chain(newly_locked) {
        match refusals.get(key) {
            Some(refusal) => report.omit(omitted::KEYS, format!("key {key}"), refusal),
            None => report
                .differ(format!("key {key}"), "it changed during the rollback: stop its writers"),
        }
    }
    if last.changes.is_empty() && last.locked.is_empty() {
        let (history, servers) = (target.status().await?.history_id, read_servers(consul).await?);
        origins.baseline = Some(Baseline { history, digests: digests(&last.source.keys), servers });
        origins.save()?;
    }
    Ok(())
}

async fn plan(consul: &Consul, target: &Target<'_>, report: &mut Report) -> Result<Plan> {
    let rows = target.api.read_all::<Vec<Row>>(ALL_KEYS).await?;
    ensure!(rows.visibility.why().is_none(), "the token may not read all keys of Remora");
    if rows.omitted > 0 {
        let reason = "Consul's API cannot carry a name that is not UTF-8";
        report.omit(omitted::KEYS, count(rows.omitted, "key"), reason);
    }
    let keys = rows.items.into_iter().map(Row::into_pair).collect::<Result<_>>()?;
    let ours = Snapshot { keys, ..Snapshot::default() };
    ours.report_omissions(report);
    let source = read_source(consul).await?;
    let plan = diff(&ours, &source.keys, |_| true);
    Ok(Plan { source, ..plan })
}

/// Returns the keys that Consul has refused, with its reasons. A missing right is an error.
async fn write_all(consul: &Consul, changes: &[Change]) -> Result<BTreeMap<String, String>> {
    let mut refusals = BTreeMap::new();
    let mut pending: Vec<_> =
        batches(changes, MAX_TXN_BYTES).flat_map(|batch| batch.chunks(MAX_TXN_OPS)).collect();
    while let Some(batch) = pending.pop() {
        let response = write(consul, batch).await?;
        let Err(error) = consul.check("the write", &response) else { continue };
        let text = String::from_utf8_lossy(&response.body);
        if batch[0].expected_index == UNREACHED_INDEX && text.contains("index is stale\"") {
            continue;
        }
        if !matches!(response.status.as_u16(), 400 | 409 | 413)
            || text.contains("Permission denied")
        {
            return Err(error);
        }
        match batch {
            [change] => _ = refusals.insert(change.key.clone(), format!("{error:#}")),
            _ => pending.extend(batch.chunks(batch.len().div_ceil(2))),
        }
    }
    Ok(refusals)
}

async fn write(consul: &Consul, batch: &[Change]) -> Result<Response> {
    let body = serde_json::to_vec(&transaction(batch))?;
    match batch {
        // Base64 makes a value near the limit too large for a transaction.
        [Change { key, entry: Some(entry), expected_index }]
            if body.len() > MAX_TXN_BYTES && fits_in_url(key) =>
        {
            let path = format!("/v1/kv/{}?flags={}&cas={expected_index}", escape(key), entry.flags);
            let mut response =
                consul.request(Method::PUT, &path, entry.value.clone().into()).await?;
            // Consul redirects a name such as `a//b` to another key.
            if response.status.is_redirection() {
                response.status = StatusCode::BAD_REQUEST;
            }
            Ok(response)
        }
        _ => consul.request(Method::PUT, "/v1/txn", body.into()).await,
    }
}
