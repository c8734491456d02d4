//! Makes etcd's keys equal to Remora's, with their leases.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;

use remora_admin_api::{AgentStatus, ImportParams};
use remora_client::Client;
use remora_etcd_proto::request_op::Request;
use remora_etcd_proto::{self as pb, KeyValue};
use remora_text::units::count;

use super::compare::{Side, diff_accounts, key_name};
use super::member::{Member, fetch_snapshot};
use super::snapshot::{PERMANENT_BITS, Snapshot};
use super::{Connection, use_login};
use crate::report::{Report, omitted};
use crate::{Console, check_rollback, usage};

/// Keys in one response. Even the largest values fit.
const PAGE_KEYS: usize = 64;
const CONCURRENCY: usize = 32;
const ANY_KEY: Bytes = Bytes::from_static(b"?");

type Keys = BTreeMap<Bytes, KeyValue>;

pub async fn roll_back(
    connection: &Connection,
    mut api: Client,
    params: ImportParams,
    console: &dyn Console,
) -> Result<Report> {
    let (mut member, snapshot) = fetch_snapshot(connection, console).await?;
    if !api.has_credentials() {
        use_login(&mut api, connection.login.as_ref()).await;
    }
    let ours = read(&api).await?;
    let AgentStatus { revision, imported_revision, imported_source, .. } =
        api.status().await?.value;
    let source = member.source_digest(&snapshot, imported_revision.unwrap_or_default()).await?;
    let theirs = current_keys(&snapshot)?;
    let is_source = |imported: &i64| match imported_source.map(|recorded| recorded ^ source) {
        _ if *imported > snapshot.revision => false,
        Some(0) => true,
        Some(_) if snapshot.compacted <= *imported => false,
        Some(bits) => bits & PERMANENT_BITS == 0 && has_leased_keys(&ours, &theirs, *imported),
        None => false,
    };
    match imported_revision.filter(is_source) {
        Some(imported) => {
            check_rollback("etcd", later_writes(&theirs, &ours, imported), params.force)?
        }
        None if params.force => {}
        None => {
            return Err(usage(
                "this agent is no server, or has no record of an import from this etcd, or etcd \
                 has compacted the imported versions; --force replaces etcd's keys anyway",
            ));
        }
    }
    let mut report = Report::default();
    if !snapshot.users.is_empty() {
        report.omit(omitted::COMPARISON, "passwords", "repeat in etcd any that changed in Remora");
    }
    for (name, _) in diff_accounts(&Side::Etcd(&member), &Side::Remora(&api)).await?.concat() {
        let reason = "it is new, changed or deleted in Remora: repeat that in etcd";
        report.omit(omitted::ACLS, name, reason);
    }
    // A lock's queue is ordered by creation, so keys with a lease are created again, in order.
    let deleted: Vec<_> =
        theirs.keys().filter(|key| ours.get(*key).is_none_or(|entry| entry.lease != 0)).collect();
    let written = ours
        .values()
        .filter(|entry| entry.lease != 0 || !is_same(Some(entry), theirs.get(&entry.key)));
    let (mut leased, plain): (Vec<_>, Vec<_>) = written.partition(|entry| entry.lease != 0);
    leased.sort_by_key(|entry| entry.create_revision);
    report.tally("keys", leased.len() + plain.len(), ours.len() - leased.len() - plain.len());
    let gone = theirs.keys().filter(|key| !ours.contains_key(*key)).count();
    report.note(format!("The rollback deletes {} in etcd.", count(gone, "key")));
    report.note(format!(
        "Copied keys get new revisions. Clients have seen revisions up to {revision}."
    ));
    let largest = plain.iter().chain(&leased).max_by_key(|entry| put_request(entry).encoded_len());
    let smallest = KeyValue { key: ANY_KEY, ..KeyValue::default() };
    check_put(&member, &smallest).await.context("nothing was changed")?;
    if let Some(entry) = largest {
        let unchanged = || format!("nothing was changed: key {}", key_name(&entry.key));
        check_put(&member, entry).await.with_context(unchanged)?;
    }
    if params.dry_run {
        return Ok(report);
    }
    // First, so that a full etcd stops the rollback before it deletes anything.
    stream::iter(plain)
        .map(|entry| put(&member, entry))
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await?;
    let leases = Side::Remora(&api).leases().await?;
    // They are granted again, with their full TTL.
    for &id in leases.keys() {
        if has_lease(&member, id).await? {
            member.call(&pb::LeaseRevokeRequest { id }).await?;
        }
    }
    let deletions = stream::iter(deleted).map(async |key| {
        let request = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        member.call(&request).await.map(drop)
    });
    deletions.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    for entry in leased {
        if copy_lease(&member, &api, entry.lease).await? {
            put(&member, entry).await?;
        }
    }
    for &id in leases.keys() {
        copy_lease(&member, &api, id).await?;
    }

    member.log_in(connection.login.as_ref()).await?;
    check_put(&member, &smallest).await.context("the keys were copied, but etcd refuses writes")?;
    let theirs = current_keys(&member.snapshot().await?)?;
    let ours = read(&api).await?;
    for key in BTreeSet::from_iter(ours.keys().chain(theirs.keys())) {
        let has_expired =
            !ours.contains_key(key) && theirs.get(key).is_some_and(|entry| entry.lease != 0);
        if !has_expired && !is_same(ours.get(key), theirs.get(key)) {
            let reason = "it changed during the rollback: stop its writers";
            report.differ(format!("key {}", key_name(key)), reason);
        }
    }
    Ok(report)
}

/// Returns whether Remora has all keys with a lease that etcd has kept since the revision `imported`.
fn has_leased_keys(ours: &Keys, theirs: &Keys, imported: i64) -> bool {
    let mut kept =
        theirs.values().filter(|entry| entry.lease != 0 && entry.mod_revision <= imported);
    kept.all(|entry| {
        let Some(own) = ours.get(&entry.key) else { return false };
        (own.create_revision, own.lease) == (entry.create_revision, entry.lease)
            && (own.mod_revision > imported || own.value == entry.value)
    })
}

/// Returns the keys that etcd has written or deleted since the import, and that Remora has otherwise.
/// The expiry of a lease does not count.
fn later_writes<'a>(
    theirs: &'a Keys,
    ours: &'a Keys,
    imported: i64,
) -> impl Iterator<Item = String> {
    let written = theirs.values().filter(move |entry| {
        entry.mod_revision > imported && !is_same(Some(entry), ours.get(&entry.key))
    });
    let deleted = ours.values().filter(move |own| {
        own.create_revision <= imported && own.lease == 0 && !theirs.contains_key(&own.key)
    });
    written.chain(deleted).map(|entry| key_name(&entry.key))
}

async fn read(api: &Client) -> Result<Keys> {
    let outermost = Bytes::from_static(&[0]);
    Side::Remora(api).keys(&outermost, &outermost, PAGE_KEYS).await
}

fn current_keys(snapshot: &Snapshot) -> Result<Keys> {
    Ok(by_name(snapshot.entries().collect::<Result<_, _>>()?))
}

fn by_name(keys: Vec<KeyValue>) -> Keys {
    keys.into_iter().map(|entry| (entry.key.clone(), entry)).collect()
}

fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|entry| (&entry.value, entry.lease)) == other.map(|entry| (&entry.value, entry.lease))
}

fn put_request(entry: &KeyValue) -> pb::PutRequest {
    let KeyValue { key, value, lease, .. } = entry.clone();
    pb::PutRequest { key, value, lease, ..Default::default() }
}

async fn put(member: &Member<'_>, entry: &KeyValue) -> Result<()> {
    let written = member.call(&put_request(entry)).await;
    written.map(drop).with_context(|| format!("key {}", key_name(&entry.key)))
}

/// Has etcd check a put against its limits and alarms, in a branch that is never taken.
async fn check_put(member: &Member<'_>, entry: &KeyValue) -> Result<()> {
    // etcd raises its alarm even for an untaken put above the quota, so a read carries the value.
    let put = pb::PutRequest { value: Bytes::new(), ..put_request(entry) };
    let read =
        pb::RangeRequest { key: ANY_KEY, range_end: entry.value.clone(), ..Default::default() };
    let failure = [Request::RequestPut(put), Request::RequestRange(read)];
    let failure = failure.map(|request| pb::RequestOp { request: Some(request) }).into();
    let txn = pb::TxnRequest { failure, ..Default::default() };
    member.call(&txn).await.map(drop)
}

async fn has_lease(member: &Member<'_>, id: i64) -> Result<bool> {
    Ok(member.call(&pb::LeaseTimeToLiveRequest { id, keys: false }).await?.granted_ttl > 0)
}

/// Grants a lease unless etcd has it. Returns false if it has expired in Remora.
async fn copy_lease(member: &Member<'_>, api: &Client, id: i64) -> Result<bool> {
    let ttl = api.call(&pb::LeaseTimeToLiveRequest { id, keys: false }).await?.granted_ttl;
    if ttl > 0 && !has_lease(member, id).await? {
        member.call(&pb::LeaseGrantRequest { id, ttl }).await?;
    }
    Ok(ttl > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_writes_are_recognized() {
        let keys = |entries: &[(&'static str, &'static str, i64)]| {
            let entry =
                |&(key, value, mod_revision): &(&'static str, &'static str, i64)| KeyValue {
                    key: key.into(),
                    value: value.into(),
                    create_revision: 2,
                    mod_revision,
                    ..KeyValue::default()
                };
            by_name(entries.iter().map(entry).collect())
        };
        let ours = keys(&[("a", "1", 2), ("b", "new", 9)]);
        for (case, theirs, expected) in [
            ("untouched", &[("a", "1", 2), ("b", "1", 3)][..], 0),
            ("rolled back", &[("a", "1", 2), ("b", "new", 6)], 0),
            ("written", &[("a", "2", 6), ("b", "1", 3)], 1),
            ("deleted", &[("b", "1", 3)], 1),
        ] {
            assert_eq!(later_writes(&keys(theirs), &ours, 5).count(), expected, "{case}");
        }
    }
}
