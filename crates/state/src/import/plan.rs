//! Decides what an import changes. A dry run and the replicated command share this code.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{Feature, Index, LeaseId, Revision};

use super::etcd_data::validate;
use super::{plan_accounts, safeguards};
use crate::State;
use crate::alarms::AlarmKind;
use crate::change::Change;
use crate::command::{AccessAfterRestore, Safeguards};
use crate::import_record::{ImportHead, ImportRecord};
use crate::import_summary::{Action, ImportCounts, ImportRejected, ImportSummary, Table};
use crate::mvcc::quota_usage;
use crate::rows::{Key, KeyRow, LeaseRow};
use crate::scope::SnapshotScope;

/// The number of users and roles that a refusal names.
const MAX_NAMED: usize = 10;

/// The changes of an import.
#[derive(Default)]
pub(crate) struct Plan {
    pub summary: ImportSummary,
    pub rows: Vec<Change>,
    /// The revision at which the history starts over. `None` if the key space stays as it is.
    pub rebase: Option<Revision>,
    /// The users and roles through which a repeated import may undo a revocation.
    pub revived: Vec<String>,
}

impl State {
    /// Returns what an import of etcd's data would change. `source` is the decoded result of
    /// [`EtcdData::write_backup`](crate::EtcdData::write_backup). Unless `access` asks for the
    /// source's, it fails if the import may undo a revocation.
    pub fn preview_import(
        &self,
        source: &State,
        force: bool,
        safeguards: &Safeguards,
        access: AccessAfterRestore,
    ) -> Result<ImportSummary, ImportRejected> {
        let guarded = plan(self, source, 0, force, Some(safeguards))?;
        if access == AccessAfterRestore::Current && !guarded.revived.is_empty() {
            let (named, others) = guarded.revived.split_at(guarded.revived.len().min(MAX_NAMED));
            return Err(ImportRejected::Invalid(format!(
                "nothing was imported, because it would bring back rights that may have been revoked \
                 here ({}{}): add --with-access to accept that",
                named.join(", "),
                if others.is_empty() { "" } else { ", ..." },
            )));
        }
        // Below that level, the import is proposed without safeguards, so it must not need them.
        if !self.supports(Feature::Replace)
            && !plan(self, source, 0, force, None).is_ok_and(|plan| plan.rows == guarded.rows)
        {
            let why = "the import would replace a lock or root's configured password, because some \
                       agents run an older release: upgrade them first";
            return Err(ImportRejected::Invalid(why.to_owned()));
        }
        Ok(guarded.summary)
    }
}

/// Plans the import of `source`, which was staged under `id`, as the command after `base`.
pub(crate) fn plan(
    base: &State,
    source: &State,
    id: u128,
    force: bool,
    guards: Option<&Safeguards>,
) -> Result<Plan, ImportRejected> {
    validate(source).map_err(|error| ImportRejected::Invalid(error.to_string()))?;
    let checksum = source.checksum(SnapshotScope::Server);
    let last = base.import.clone().unwrap_or_default();
    let last_revision = last.head.summary.source_revision;
    // Applying it again would bring back what clients have deleted since, released locks included.
    if !force && (last_revision, last.head.checksum) == (source.revision, checksum) {
        let summary = repeated(base, source, &last);
        return Ok(Plan { summary, ..Plan::default() });
    }
    let mut plan = Plan::default();
    let index = base.index + 1;
    let mut source = source.clone();
    let min_revision = guards.and_then(|guards| {
        safeguards::prepare(base, &mut source, &last, guards, &mut plan.summary)
    });
    let source = &source;
    let mut own_keys = plan_keys(&mut plan, base, source, &last);
    // A new store is at revision 1, in etcd as here.
    if !plan.rows.is_empty() || source.revision != last_revision.max(1) || min_revision.is_some() {
        // Beyond the cluster's revision, so that its own watchers can't resume across the import.
        plan.rebase = Some(min_revision.unwrap_or(source.revision).max(base.revision + 1));
    }
    plan_leases(&mut plan, base, source, &last, index, &own_keys);
    let (users, roles) = plan_accounts::plan(&mut plan, base, source, &last.head)?;
    check_space(base, source, &plan.summary, &own_keys)?;

    let rebased = plan.rebase.unwrap_or(last.head.rebased);
    plan.summary.revision = plan.rebase.unwrap_or(base.revision);
    plan.summary.source_revision = source.revision;
    plan.summary.continues_watches = can_resume(base, source, plan.rebase);
    if !force && plan.summary.conflict_count > 0 {
        return Err(ImportRejected::Conflicts(Box::new(plan.summary)));
    }
    own_keys.retain(|key| base.key(key).is_some_and(|row| row.create <= rebased));
    let summary = plan.summary.clone();
    let head = ImportHead { id, checksum, rebased, index, users, roles, summary };
    plan.rows.push(Change::Imported(Some(Arc::new(ImportRecord { head, own_keys }))));
    Ok(plan)
}

/// Returns true if a watch can start right after etcd's revision.
fn can_resume(base: &State, source: &State, rebase: Option<Revision>) -> bool {
    rebase.map_or(base.first_watchable(), |revision| revision + 1) <= source.revision + 1
}

fn repeated(base: &State, source: &State, last: &ImportRecord) -> ImportSummary {
    let unchanged = |count: usize| ImportCounts { unchanged: count as u64, ..Default::default() };
    ImportSummary {
        revision: base.revision,
        source_revision: source.revision,
        repeated: true,
        continues_watches: can_resume(base, source, None),
        auth_enabled: base.accounts.enabled(),
        keys: unchanged(source.keys.len()),
        leases: unchanged(source.leases.len()),
        users: unchanged(last.head.users.len()),
        roles: unchanged(last.head.roles.len()),
        ..ImportSummary::default()
    }
}

/// Returns the cluster's own keys, which stay.
fn plan_keys(plan: &mut Plan, base: &State, source: &State, last: &ImportRecord) -> BTreeSet<Key> {
    for (key, row) in source.keys.iter() {
        let old = base.key(key);
        // As with a put, Consul's flags and lock stay: the holder would not notice their loss.
        let flags = old.map_or(0, |old| old.flags);
        let lock = old.and_then(|old| old.lock.clone());
        let row = KeyRow { flags, lock, ..KeyRow::clone(row) };
        let was_imported = row.create <= last.head.summary.source_revision;
        let action = Action::for_source_row(old.map(|old| **old == row)).or_revive(was_imported);
        plan.summary.count(Table::Keys, key, action);
        if action != Action::Match {
            plan.rows.push(Change::Key(key.clone(), Some(Arc::new(row))));
        }
    }
    let mut own_keys = BTreeSet::new();
    for (key, row) in base.keys.iter().filter(|(key, _)| !source.keys.contains_key(key)) {
        if last.has_key(key, row) {
            plan.summary.count(Table::Keys, key, Action::Delete);
            plan.rows.push(Change::Key(key.clone(), None));
        } else {
            plan.summary.count(Table::Keys, key, Action::Keep);
            own_keys.insert(key.clone());
        }
    }
    own_keys
}

fn plan_leases(
    plan: &mut Plan,
    base: &State,
    source: &State,
    last: &ImportRecord,
    index: Index,
    own_keys: &BTreeSet<Key>,
) {
    let name = |id: LeaseId| format!("{:x}", id.0).into_bytes();
    for lease in source.leases() {
        // A lease that was granted here has another holder, even if its id and TTL are the same.
        let is_equal = base.lease(lease.id).map(|old| last.has_lease(old) && old.ttl == lease.ttl);
        plan.summary.count(Table::Leases, &name(lease.id), Action::for_source_row(is_equal));
        // With a new index, the TTL starts again.
        plan.rows.push(Change::Lease(lease.id, Some(LeaseRow { index, ..lease.clone() })));
    }
    for lease in base.leases().filter(|lease| source.lease(lease.id).is_none()) {
        let is_in_use = base.lease_keys(lease.id).any(|key| own_keys.contains(key));
        if last.has_lease(lease) && !is_in_use {
            plan.summary.count(Table::Leases, &name(lease.id), Action::Delete);
            plan.rows.push(Change::Lease(lease.id, None));
        } else {
            plan.summary.count(Table::Leases, &name(lease.id), Action::Keep);
        }
    }
}

/// Checks the alarms and the quota. Unlike a write, an import that is too large raises no alarm.
fn check_space(
    base: &State,
    source: &State,
    summary: &ImportSummary,
    own_keys: &BTreeSet<Key>,
) -> Result<(), ImportRejected> {
    let size = |key: &Key| quota_usage::version(key, base.key(key).map(|row| &**row));
    let own_size = own_keys.iter().map(size).sum::<u64>()
        + summary.leases.kept * quota_usage::LEASE
        + base.sessions.weight();
    let needed = source.live_size() + own_size;
    let quota = base.identity.settings.max_quota();
    let grows = needed > base.live_size();
    if grows && needed > quota {
        return Err(ImportRejected::Quota { needed, quota });
    }
    if let Some(bounds) = base.bounds().filter(|_| grows) {
        let live = bounds.weigh(source.usage()).live()
            + own_size
            + own_keys.len() as u64 * crate::footprint::VERSION
            + base.usage().catalog;
        if live > bounds.live() {
            let (needed, quota) =
                (bounds.in_quota_bytes(live), bounds.in_quota_bytes(bounds.live()));
            return Err(ImportRejected::Quota { needed, quota });
        }
    }
    if base.has_alarm(AlarmKind::Corrupt) || (grows && base.has_alarm(AlarmKind::NoSpace)) {
        return Err(ImportRejected::Alarm);
    }
    Ok(())
}
