//! Makes etcd's keys equal to Remora's, with their leases.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use remora_admin_api::ImportParams;
use remora_client::Client;
use remora_etcd_proto::{self as pb, KeyValue};
use remora_text::units::count;

use super::compare::{Side, diff_accounts, key_name};
use super::member::{Member, fetch_snapshot};
use super::{Connection, use_login};
use crate::report::{Report, omitted};
use crate::{Console, usage};

/// Keys in one response. Even the largest values fit.
const PAGE_KEYS: usize = 64;
const CONCURRENCY: usize = 32;

type Keys = BTreeMap<Bytes, KeyValue>;

pub async fn roll_back(
    connection: &Connection,
    mut api: Client,
    params: ImportParams,
    console: &dyn Console,
) -> Result<Report> {
    let (mut member, snapshot) = fetch_snapshot(connection, console).await?;
    if !api.has_credentials() {
        use_login(&mut api, connection.login.as_ref());
    }
    let ours = read(&api).await?;
    let revision = api.status().await?.revision;
    if revision < snapshot.revision && !params.force {
        return Err(usage(format!(
            "etcd's revision {} is above Remora's, {revision}, so etcd has later writes, such as those of \
             an earlier rollback; --force replaces its keys anyway",
            snapshot.revision
        )));
    }
    let mut report = Report::default();
    for (name, _) in diff_accounts(&Side::Etcd(&member), &Side::Remora(&api)).await?.concat() {
        report.omit(
            omitted::ACLS,
            name,
            "it is new, changed or deleted in Remora: repeat that in etcd",
        );
    }
    let theirs = by_name(snapshot.keys);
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
    report.note(format!(
        "The rollback deletes {} in etcd, and copies no changed passwords.",
        count(gone, "key")
    ));
    report.note(format!(
        "Copied keys get new revisions. Clients have seen revisions up to {revision}."
    ));
    if params.dry_run {
        return Ok(report);
    }
    let deletions = stream::iter(deleted).map(async |key| {
        member
            .call(&pb::DeleteRangeRequest { key: key.clone(), ..Default::default() })
            .await
            .map(drop)
    });
    deletions.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    stream::iter(plain)
        .map(|entry| put(&member, entry))
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await?;
    copy_leased(&member, &api, &leased).await?;

    member.log_in(connection.login.as_ref()).await?;
    let theirs = by_name(member.snapshot().await?.keys);
    let ours = read(&api).await?;
    for key in BTreeSet::from_iter(ours.keys().chain(theirs.keys())) {
        let has_expired =
            !ours.contains_key(key) && theirs.get(key).is_some_and(|entry| entry.lease != 0);
        if !has_expired && !is_same(ours.get(key), theirs.get(key)) {
            report.differ(
                format!("key {}", key_name(key)),
                "it changed during the rollback: stop its writers",
            );
        }
    }
    Ok(report)
}

async fn read(api: &Client) -> Result<Keys> {
    let outermost = Bytes::from_static(&[0]);
    Side::Remora(api).keys(&outermost, &outermost, PAGE_KEYS).await
}

fn by_name(keys: Vec<KeyValue>) -> Keys {
    keys.into_iter().map(|entry| (entry.key.clone(), entry)).collect()
}

fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|entry| (&entry.value, entry.lease)) == other.map(|entry| (&entry.value, entry.lease))
}

async fn put(member: &Member<'_>, entry: &KeyValue) -> Result<()> {
    let KeyValue { key, value, lease, .. } = entry.clone();
    let written = member.call(&pb::PutRequest { key, value, lease, ..Default::default() }).await;
    written.map(drop).with_context(|| format!("key {}", key_name(&entry.key)))
}

/// Copies keys one at a time, each after its lease, unless that has expired meanwhile.
async fn copy_leased(member: &Member<'_>, api: &Client, entries: &[&KeyValue]) -> Result<()> {
    for entry in entries {
        let request = pb::LeaseTimeToLiveRequest { id: entry.lease, keys: false };
        let ttl = api.call(&request).await?.granted_ttl;
        if ttl <= 0 {
            continue;
        }
        if member.call(&request).await?.granted_ttl <= 0 {
            member.call(&pb::LeaseGrantRequest { id: entry.lease, ttl }).await?;
        }
        put(member, entry).await?;
    }
    Ok(())
}
