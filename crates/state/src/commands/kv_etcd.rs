//! etcd's writes of keys, and compaction.

use std::sync::Arc;

use bytes::Bytes;

use remora_model::{ClusterTime, LeaseId, Revision, limits};

use super::change_set::ChangeSet;
use crate::State;
use crate::change::Change;
use crate::command::{CommandRejected, DeleteRange, Outcome, Put};
use crate::rows::{Key, KeyRow, Lock, unshared};

pub(super) fn valid(key: &Key) -> Result<(), CommandRejected> {
    match key.len() {
        0 => Err(CommandRejected::EmptyKey),
        len if len > limits::KEY => Err(CommandRejected::KeyTooLong { len, max: limits::KEY }),
        _ => Ok(()),
    }
}

/// The content that a write stores in a row.
pub(super) struct Content {
    pub(super) value: Bytes,
    pub(super) lease: LeaseId,
    pub(super) flags: u64,
    pub(super) lock: Option<Arc<Lock>>,
}

/// Returns the row after a write over `old`.
pub(super) fn written(
    old: Option<&Arc<KeyRow>>,
    revision: Revision,
    content: Content,
) -> Arc<KeyRow> {
    let (create, version) = old.map_or((revision, 1), |old| (old.create, old.version + 1));
    let Content { value, lease, flags, lock } = content;
    Arc::new(KeyRow { value, create, modified: revision, version, lease, flags, lock })
}

/// Checks that the lease of a put exists.
pub(super) fn has_lease(state: &State, put: &Put) -> Result<(), CommandRejected> {
    let known = put.lease.is_none() || state.leases.contains_key(&put.lease);
    if known { Ok(()) } else { Err(CommandRejected::LeaseNotFound(put.lease)) }
}

/// Checks that the key exists, if the put keeps its value or lease.
pub(super) fn has_key(state: &State, put: &Put) -> Result<(), CommandRejected> {
    let keeps = put.ignore_value || put.ignore_lease;
    let known = !keeps || state.keys.contains_key(&put.key);
    if known { Ok(()) } else { Err(CommandRejected::KeyNotFound) }
}

pub(super) fn put(change_set: &mut ChangeSet<'_>, put: &Put) -> Result<Outcome, CommandRejected> {
    valid(&put.key)?;
    let revision = change_set.revision();
    let state = change_set.state();
    let old = state.keys.get(&put.key).cloned();
    has_lease(state, put)?;
    has_key(state, put)?;
    let lease = match &old {
        Some(old) if put.ignore_lease => old.lease,
        _ => put.lease,
    };
    let value = match &old {
        Some(old) if put.ignore_value => old.value.clone(),
        _ => unshared(&put.value),
    };
    // etcd's clients don't know flags and locks, so their puts keep them.
    let flags = old.as_ref().map_or(0, |old| old.flags);
    let lock = old.as_ref().and_then(|old| old.lock.clone());
    let row = written(old.as_ref(), revision, Content { value, lease, flags, lock });
    change_set.push(Change::Key(put.key.clone(), Some(row)));
    Ok(Outcome::Put { prev: old.filter(|_| put.prev_kv), revision })
}

pub(super) fn delete_range(
    change_set: &mut ChangeSet<'_>,
    delete: &DeleteRange,
) -> Result<Outcome, CommandRejected> {
    if delete.range.key.is_empty() {
        return Err(CommandRejected::EmptyKey);
    }
    let gone: Vec<(Key, Arc<KeyRow>)> =
        change_set.state().keys_in(&delete.range).map(|(k, r)| (k.clone(), r.clone())).collect();
    change_set.extend(gone.iter().map(|(key, _)| Change::Key(key.clone(), None)));
    let count = gone.len() as u64;
    let revision = if count > 0 { change_set.revision() } else { change_set.base().revision() };
    let prev = if delete.prev_kv { gone } else { Vec::new() };
    Ok(Outcome::Deleted { count, prev, revision })
}

pub(super) fn compact(
    change_set: &mut ChangeSet<'_>,
    revision: Revision,
) -> Result<Outcome, CommandRejected> {
    let current = change_set.base().revision();
    if revision > current {
        return Err(CommandRejected::FutureRevision { asked: revision, current });
    }
    let compacted = change_set.base().history().map_or(0, |history| history.compacted());
    if (revision, compacted) == (0, 0) {
        return Ok(Outcome::Done);
    }
    if revision <= compacted {
        return Err(CommandRejected::Compacted { asked: revision, compacted });
    }
    change_set.push(Change::Compacted(revision));
    Ok(Outcome::Done)
}

/// Removes old history and tombstones. Tombstones are removed up to a revision, the floor. If there
/// are more than the table may hold, the oldest are removed early.
pub(super) fn prune(change_set: &mut ChangeSet<'_>, tombstones: ClusterTime, history: ClusterTime) {
    let state = change_set.base();
    let surplus = state.deletions.len().saturating_sub(limits::TOMBSTONES);
    let going = state.deletions.iter().enumerate().take_while(|(nth, (_, key))| {
        *nth < surplus || state.tombstones.get(key).is_some_and(|kept| kept.at < tombstones)
    });
    if let Some((_, (floor, _))) = going.last() {
        change_set.push(Change::Floor(*floor));
    }
    let past = state
        .history()
        .and_then(|past| past.last_before(history).filter(|revision| *revision > past.compacted()));
    change_set.extend(past.map(Change::Compacted));
}
