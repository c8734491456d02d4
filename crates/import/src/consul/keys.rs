//! Reads the keys of both sides, and plans and verifies their copy.
//!
//! A lock is never copied: its session stays in Consul, so nobody could release it.

mod roll_back;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use http::StatusCode;
use serde::Deserialize;
use serde_json::value::RawValue;

use remora_admin_api::AgentStatus;
use remora_state::KEY_OVERHEAD;
use remora_text::units::{count, human_bytes};

use super::client::Consul;
use super::origins::Origins;
use super::target::{Obstacles, Target, field};
use crate::report::{Report, omitted};

pub(super) use roll_back::roll_back;
pub(super) use write::apply;

const ALL_KEYS: &str = "/v1/kv/?recurse&consistent";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) value: Vec<u8>,
    pub(super) flags: u64,
    /// The session that holds the key.
    session: Option<String>,
    modify_index: u64,
}

impl Entry {
    fn has_content_of(&self, other: &Entry) -> bool {
        self.value == other.value && self.flags == other.flags
    }
}

pub(super) type Keys = BTreeMap<String, Entry>;

/// The keys of Consul at one index.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) keys: Keys,
    pub(super) index: u64,
    /// The keys that are not copied, with the kind of omission and the reason.
    left_out: BTreeMap<String, (&'static str, &'static str)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    key: Box<RawValue>,
    #[serde(deserialize_with = "remora_client::KeyEntry::decode_value")]
    value: Vec<u8>,
    flags: u64,
    session: Option<String>,
    modify_index: u64,
}

impl Row {
    /// Go writes a byte that is not UTF-8 as this escape, and a real U+FFFD without one.
    fn has_lossy_name(&self) -> bool {
        self.key.get().replace(r"\\", "").contains(r"\ufffd")
    }

    fn into_pair(self) -> Result<(String, Entry)> {
        let Row { key, value, flags, session, modify_index } = self;
        let session = session.filter(|id| !id.is_empty());
        Ok((serde_json::from_str(key.get())?, Entry { value, flags, session, modify_index }))
    }
}

/// Reads Consul's keys.
pub(super) async fn read_source(consul: &Consul) -> Result<Snapshot> {
    let response = consul.send(ALL_KEYS).await?;
    let mut snapshot = Snapshot { index: response.index, ..Snapshot::default() };
    // A 404 without an index is not Consul's, and must not pass for an empty store.
    if response.status == StatusCode::NOT_FOUND && response.index > 0 {
        return Ok(snapshot);
    }
    let rows: Vec<Row> = consul.decode(ALL_KEYS, &response)?;
    drop(response);
    let mut lasting = BTreeSet::new();
    if rows.iter().any(|row| row.session.is_some()) {
        let (sessions, _) = consul.get::<Vec<_>>("/v1/session/list?consistent").await?;
        let releasing = sessions.iter().filter(|session| field(session, "/Behavior") != "delete");
        lasting.extend(
            releasing.filter_map(|session| field(session, "/ID").as_str().map(String::from)),
        );
    }
    for row in rows {
        let is_lossy = row.has_lossy_name();
        let (key, entry) = row.into_pair()?;
        if is_lossy {
            let reason = "Consul's API cannot list a name that is not UTF-8";
            snapshot.left_out.insert(key, (omitted::KEYS, reason));
        } else if entry.session.as_ref().is_some_and(|id| !lasting.contains(id)) {
            let reason = "the key is deleted with its session, so a copy would stay for ever";
            snapshot.left_out.insert(key, (omitted::SESSIONS, reason));
        } else {
            snapshot.keys.insert(key, entry);
        }
    }
    Ok(snapshot)
}

pub(super) async fn read_target(target: &Target<'_>) -> Result<Keys> {
    let rows = target.api.read_all::<Vec<Row>>(ALL_KEYS).await?;
    if let Some(why) = rows.visibility.why() {
        anyhow::bail!("cannot read all keys of Remora: {why}");
    }
    rows.items.into_iter().map(Row::into_pair).collect()
}

/// A write that takes effect only if the key in Remora is still as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) key: String,
    /// None deletes the key.
    entry: Option<Entry>,
    /// The key's `ModifyIndex` in Remora, or 0 if it is absent.
    expected_index: u64,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    unchanged: usize,
    /// The keys that differ and that a session holds in Remora. They are never written.
    pub(super) locked: Vec<String>,
    /// The keys that an earlier import has copied, that Consul has deleted since, and that stay.
    pub(super) left_over: Vec<String>,
    /// What [`plan`] has read from Consul.
    pub(super) source: Snapshot,
}

/// Returns the changes that make `target` equal to `source`. A key that only `target` has is
/// deleted if `may_delete` accepts it.
pub(super) fn diff(source: &Snapshot, target: &Keys, may_delete: impl Fn(&str) -> bool) -> Plan {
    let mut plan = Plan::default();
    let copies = source.keys.iter().map(|(key, entry)| (key, Some(entry)));
    let deletions = source.missing_of(target).filter(|key| may_delete(key)).map(|key| (key, None));
    for (key, entry) in copies.chain(deletions) {
        match (entry, target.get(key)) {
            (Some(entry), Some(old)) if entry.has_content_of(old) => plan.unchanged += 1,
            (_, Some(old)) if old.session.is_some() => plan.locked.push(key.clone()),
            (_, old) => plan.changes.push(Change {
                key: key.clone(),
                entry: entry.cloned(),
                expected_index: old.map_or(0, |old| old.modify_index),
            }),
        }
    }
    plan
}

impl Snapshot {
    pub(super) fn report_omissions(&self, report: &mut Report) {
        for (key, (kind, reason)) in &self.left_out {
            report.omit(kind, format!("key {key}"), *reason);
        }
        for (key, _) in self.keys.iter().filter(|(_, entry)| entry.session.is_some()) {
            let reason = "the key is copied unlocked: move all contenders of a lock together";
            report.omit(omitted::SESSIONS, format!("lock on {key}"), reason);
        }
    }

    /// Returns the keys of `target` that Consul does not have.
    fn missing_of<'a>(&'a self, target: &'a Keys) -> impl Iterator<Item = &'a String> {
        target
            .keys()
            .filter(|key| !self.keys.contains_key(*key) && !self.left_out.contains_key(*key))
    }

    /// Returns the keys of `target` that came from Consul and are deleted there.
    fn left_over(&self, target: &Keys, origins: &Origins) -> Vec<String> {
        self.missing_of(target).filter(|key| origins.keys.contains(*key)).cloned().collect()
    }
}

/// Plans the copy, and reports what it leaves out. `prune` deletes the keys that Consul lacks.
pub(super) async fn plan(
    consul: &Consul,
    target: &Target<'_>,
    prune: bool,
    origins: &mut Origins,
    obstacles: &mut Obstacles,
    report: &mut Report,
) -> Result<Plan> {
    let (source, present) = futures::try_join!(read_source(consul), read_target(target))?;
    let plan = diff(&source, &present, |_| prune);
    origins.keys.retain(|key| present.contains_key(key));
    origins.keys.extend(source.keys.keys().cloned());
    for change in &plan.changes {
        if change.entry.is_some() && change.expected_index != 0 {
            obstacles.conflicts.push(format!("key {}", change.key));
        }
        let refusal = write::check_size(change, &target.settings).err();
        obstacles.refusals.extend(refusal.map(|why| why.to_string()));
    }
    let locked =
        plan.locked.iter().map(|key| format!("key {key} is locked in Remora: stop its holder"));
    obstacles.refusals.extend(locked);
    obstacles.refusals.extend(check_quota(target, &plan).await?);

    let deleted = plan.changes.iter().filter(|change| change.entry.is_none()).count();
    report.tally("keys", plan.changes.len() - deleted, plan.unchanged);
    source.report_omissions(report);
    if deleted > 0 {
        report.note(format!("--prune deletes {} that Consul lacks.", count(deleted, "key")));
    } else if let Some(example) = source.missing_of(&present).next() {
        let extra = count(source.missing_of(&present).count(), "key");
        report.note(format!("Only Remora has {extra}, such as {example}; see --prune."));
    }
    let left_over = if prune { Vec::new() } else { source.left_over(&present, origins) };
    Ok(Plan { left_over, source, ..plan })
}

/// Returns a refusal if the keys exceed the cluster's quota.
async fn check_quota(target: &Target<'_>, plan: &Plan) -> Result<Option<String>> {
    let AgentStatus { quota, size, .. } = target.api.status().await?.value;
    // An overwritten value stays in the history, so it frees nothing.
    let added =
        plan.changes.iter().filter_map(|change| Some((&change.key, change.entry.as_ref()?)));
    let sizes = added.map(|(key, entry)| KEY_OVERHEAD + (key.len() + entry.value.len()) as u64);
    let needed = size + sizes.sum::<u64>();
    Ok((needed > quota).then(|| {
        let needed = human_bytes(needed);
        format!("the keys need {needed}, and the quota is {}: raise it", human_bytes(quota))
    }))
}

/// Reads both sides again, and reports the keys that differ.
pub(super) async fn compare(
    consul: &Consul,
    target: &Target<'_>,
    prune: bool,
    origins: &Origins,
    report: &mut Report,
) -> Result<()> {
    let (source, present) = futures::try_join!(read_source(consul), read_target(target))?;
    let plan = diff(&source, &present, |_| prune);
    source.report_omissions(report);
    for key in plan.changes.iter().map(|change| &change.key).chain(&plan.locked) {
        let reason = "the key changed during the import: stop its writers, or use --follow";
        report.differ(format!("key {key}"), reason);
    }
    for key in source.left_over(&present, origins).iter().filter(|_| !prune) {
        let reason = "the key came from Consul and is deleted there: delete it, or see --prune";
        report.differ(format!("key {key}"), reason);
    }
    Ok(())
}
