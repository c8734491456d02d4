//! Enforces the quota and alarms.

use std::collections::BTreeMap;

use remora_model::{Feature, LeaseId, NodeId, SessionId, limits};

use super::change_set::ChangeSet;
use crate::State;
use crate::alarms::{Alarm, AlarmKind, RaisedBy};
use crate::change::Change;
use crate::command::{Command, CommandRejected, KvCommand, Outcome};
use crate::mvcc::quota_usage;
use crate::rows::{Key, Settings};
use crate::space_effect::grows;
use crate::txn_consul::ConsulTxnOp;

/// Checks that no alarm blocks the command.
pub(super) fn check_alarms(state: &State, command: &Command) -> Result<(), CommandRejected> {
    if state.alarms.is_empty() {
        return Ok(());
    }
    if state.has_alarm(AlarmKind::Corrupt) && is_write(command) {
        return Err(CommandRejected::Corrupt);
    }
    // If the quota raised the alarm, the decision depends on the size of the command's changes: see
    // `check_size`.
    let by_growth = state.supports(Feature::QuotaByGrowth);
    let blocks_growth = |(alarm, by): (&Alarm, &RaisedBy)| {
        alarm.kind == AlarmKind::NoSpace && (!by_growth || *by == RaisedBy::Client)
    };
    if state.alarms.iter().any(blocks_growth) && grows(command) {
        return Err(CommandRejected::NoSpace);
    }
    Ok(())
}

/// Returns true for client writes to keys, leases and sessions. The expiry of leases and sessions
/// isn't one of them.
fn is_write(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Kv(_)
        | Command::Compact(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke(_)
        | Command::Slot(..)
        | Command::SessionCreate(_)
        | Command::SessionDestroy(_) => true,
        Command::EtcdTxn(txn) => !txn.is_read_only(),
        Command::ConsulTxn(ops) => ops.iter().any(ConsulTxnOp::writes_key),
        _ => false,
    }
}

/// Returns true if the command releases a lock. A release also writes a value, but must succeed in
/// a full store if the value doesn't grow, because other sessions wait for the lock.
pub(super) fn releases(command: &Command) -> bool {
    match command {
        Command::Kv(KvCommand::Release { .. } | KvCommand::ReleaseAcquisition { .. }) => true,
        Command::ConsulTxn(ops) => ops.iter().any(ConsulTxnOp::releases),
        _ => false,
    }
}

/// Checks that the changes of the command fit into the quota.
pub(super) fn check_size(
    change_set: &ChangeSet<'_>,
    command: &Command,
) -> Result<(), CommandRejected> {
    let (state, quota) = (change_set.base(), settings(change_set).max_quota());
    let live = state.live_size();
    let most = match (grows(command), releases(command)) {
        (true, _) if !state.supports(Feature::QuotaByGrowth) => quota,
        // While the alarm is raised, the stored data may shrink but not grow.
        (true, _) if state.has_alarm(AlarmKind::NoSpace) => live,
        (true, _) | (false, true) => quota.max(live),
        (false, false) => return Ok(()),
    };
    if live + added(change_set) <= most || live_after(change_set) <= most {
        return Ok(());
    }
    Err(CommandRejected::NoSpace)
}

/// Returns true if a tenth of the quota is free, which clears the alarm.
fn has_headroom(size: u64, quota: u64) -> bool {
    size <= quota - quota / 10
}

/// Returns whether there is headroom after the changes so far.
fn ends_with_headroom(change_set: &mut ChangeSet<'_>) -> bool {
    if !change_set.base().supports(Feature::MajorityQuota) {
        return has_headroom(live_after(change_set), settings(change_set).max_quota());
    }
    if change_set.rows().len() > quota_usage::STEP {
        // The exact size needs a copy of the state, which takes much memory after a large deletion.
        // This may overlook freed overhead, and then the next command clears the alarm.
        let (base, live) = (change_set.base(), live_after(change_set));
        let quota = base.quota();
        return has_headroom(quota.used - base.live_size() + live, quota.limit);
    }
    let quota = change_set.state().quota();
    has_headroom(quota.used, quota.limit)
}

/// Raises the alarm if the command was rejected because the quota was reached, so that writes are
/// rejected until there is space again. Raises none if only a single large write didn't fit.
pub(super) fn raise_alarm(change_set: &mut ChangeSet<'_>, rejection: &CommandRejected) {
    let state = change_set.base();
    let is_for_quota = match rejection {
        CommandRejected::NoSpace => true,
        CommandRejected::OverCapacity { .. } => state.supports(Feature::MajorityQuota),
        _ => false,
    };
    if !is_for_quota || state.has_alarm(AlarmKind::NoSpace) || ends_with_headroom(change_set) {
        return;
    }
    // etcd's alarms belong to one member. All servers store the same data, so any of them will do.
    let member = state.servers().next().map_or(NodeId(0), |member| member.id);
    let alarm = Alarm { kind: AlarmKind::NoSpace, member };
    change_set.push(Change::Alarm(alarm, Some(RaisedBy::Quota)));
}

/// Finishes a command: compacts history if the store exceeds the quota, and clears an alarm that
/// the quota raised once there is space.
pub(super) fn compact_and_clear_alarm(change_set: &mut ChangeSet<'_>) {
    let state = change_set.base();
    let quota = settings(change_set).max_quota();
    if let Some(alarm) = state.quota_alarm()
        && ends_with_headroom(change_set)
    {
        change_set.push(Change::Alarm(alarm, None));
    }
    if state.size() + added(change_set) > quota
        && change_set.rows().iter().any(|row| matches!(row, Change::Key(..)))
        && !change_set.rows().iter().any(|row| matches!(row, Change::Rebased(_)))
        && let Some(revision) = state.compaction_for_space(quota_usage::STEP)
    {
        change_set.push(Change::Compacted(revision));
    }
}

/// Returns the bytes that the rows add, ignoring what they replace.
fn added(change_set: &ChangeSet<'_>) -> u64 {
    let weight = |row: &Change| match row {
        // A deletion adds a version to the history.
        Change::Key(key, None) => quota_usage::version(key, None),
        row => item_weight(row).map_or(0, |(_, weight)| weight),
    };
    change_set.rows().iter().map(weight).sum()
}

/// An item that counts against the quota.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum StoredItem<'a> {
    Key(&'a Key),
    Lease(LeaseId),
    Session(SessionId),
    Delay(&'a Key),
}

impl StoredItem<'_> {
    /// Returns the item's size in a state, or 0 if it doesn't exist.
    fn weight(&self, state: &State) -> u64 {
        let weight = match self {
            StoredItem::Key(key) => state.key(key).map(|row| quota_usage::version(key, Some(row))),
            StoredItem::Lease(id) => state.lease(*id).map(|_| quota_usage::LEASE),
            StoredItem::Session(id) => state.session(*id).map(|row| quota_usage::session(row)),
            StoredItem::Delay(key) => state.lock_delay(key).map(|_| quota_usage::delay(key)),
        };
        weight.unwrap_or_default()
    }
}

/// Returns the item that a row changes, and its size after the change.
fn item_weight(row: &Change) -> Option<(StoredItem<'_>, u64)> {
    let (item, weight) = match row {
        Change::Key(key, row) => {
            (StoredItem::Key(key), row.as_deref().map(|row| quota_usage::version(key, Some(row))))
        }
        Change::Lease(id, row) => {
            (StoredItem::Lease(*id), row.as_ref().map(|_| quota_usage::LEASE))
        }
        Change::Session(id, row) => {
            (StoredItem::Session(*id), row.as_deref().map(quota_usage::session))
        }
        Change::LockDelay(key, delay) => {
            (StoredItem::Delay(key), delay.map(|_| quota_usage::delay(key)))
        }
        _ => return None,
    };
    Some((item, weight.unwrap_or_default()))
}

/// Returns `State::live_size` after the changes. If an item has several rows, the last one counts.
fn live_after(change_set: &ChangeSet<'_>) -> u64 {
    let state = change_set.base();
    let after: BTreeMap<StoredItem<'_>, u64> =
        change_set.rows().iter().filter_map(item_weight).collect();
    let gone: u64 = after.keys().map(|item| item.weight(state)).sum();
    (state.live_size() + after.values().sum::<u64>()).saturating_sub(gone)
}

/// Returns the cluster's settings after the changes.
fn settings<'a>(change_set: &'a ChangeSet<'_>) -> &'a Settings {
    let newest = change_set.rows().iter().rev().find_map(|row| match row {
        Change::Identity(identity) => Some(&identity.settings),
        _ => None,
    });
    newest.unwrap_or(&change_set.base().identity.settings)
}

/// Raises or clears an alarm for an operator. An operator may also clear an alarm that the quota
/// raised.
pub(super) fn alarm(
    change_set: &mut ChangeSet<'_>,
    alarm: Alarm,
    on: bool,
) -> Result<Outcome, CommandRejected> {
    let alarms = &change_set.base().alarms;
    let before = alarms.get(&alarm).copied();
    if on && before.is_none() && alarms.len() >= limits::ALARMS {
        return Err(CommandRejected::TooManyAlarms(alarms.len()));
    }
    let after = on.then_some(RaisedBy::Client);
    if before != after {
        change_set.push(Change::Alarm(alarm, after));
    }
    Ok(Outcome::Alarm(on || before.is_some()))
}
