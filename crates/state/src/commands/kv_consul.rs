//! Consul's writes of keys.

use std::sync::Arc;

use bytes::Bytes;

use remora_model::{LeaseId, Revision, SessionId};

use super::change_set::ChangeSet;
use super::kv_etcd::{Content, valid, written};
use crate::change::Change;
use crate::command::{CommandRejected, KvCommand, Outcome};
use crate::rows::{Key, KeyRow, Lock, unshared};
use crate::txn_consul::OpError;

pub(super) fn kv(
    change_set: &mut ChangeSet<'_>,
    command: &KvCommand,
) -> Result<Outcome, CommandRejected> {
    let done = match command {
        KvCommand::Set { key, value, flags, cas } => {
            valid(key)?;
            set(change_set, key, value, *flags, *cas)
        }
        KvCommand::Delete { key, cas } => {
            valid(key)?;
            delete(change_set, key, *cas)
        }
        KvCommand::DeleteTree { prefix } => {
            delete_tree(change_set, prefix);
            Ok(())
        }
        KvCommand::Acquire { key, value, flags, session } => {
            valid(key)?;
            acquire(change_set, key, value, *flags, *session)
        }
        KvCommand::Release { key, value, flags, session } => {
            valid(key)?;
            release(change_set, key, value, *flags, *session)
        }
        KvCommand::ReleaseAcquisition { key, value, flags, session, acquisition } => {
            valid(key)?;
            if change_set.state().key(key).is_some_and(|row| row.acquisition() == *acquisition) {
                release(change_set, key, value, *flags, *session)
            } else {
                Err(OpError::NotHeld)
            }
        }
    };
    match done {
        Ok(()) => Ok(Outcome::Kv(true)),
        Err(OpError::NoSession(id)) => Err(CommandRejected::SessionNotFound(id)),
        Err(_) => Ok(Outcome::Kv(false)),
    }
}

/// Writes a key. A `cas` of 0 requires that the key is absent.
pub(super) fn set(
    change_set: &mut ChangeSet<'_>,
    key: &Key,
    value: &Bytes,
    flags: u64,
    cas: Option<Revision>,
) -> Result<(), OpError> {
    let old = change_set.state().key(key).cloned();
    if cas.is_some_and(|cas| cas != old.as_ref().map_or(0, |old| old.modified)) {
        return Err(OpError::Stale);
    }
    let lock = old.as_ref().and_then(|old| old.lock.clone());
    put(change_set, key, old.as_ref(), content(value, flags, lock));
    Ok(())
}

/// Acquires the key's lock. The session that already holds it may write the key again this way.
pub(super) fn acquire(
    change_set: &mut ChangeSet<'_>,
    key: &Key,
    value: &Bytes,
    flags: u64,
    session: SessionId,
) -> Result<(), OpError> {
    let state = change_set.state();
    if state.lock_delay(key).is_some() {
        return Err(OpError::Delayed);
    }
    if state.session(session).is_none() {
        return Err(OpError::NoSession(session));
    }
    let old = state.key(key).cloned();
    let lock = match old.as_ref().and_then(|old| old.lock.clone()) {
        Some(lock) if lock.holder == Some(session) => lock,
        Some(lock) if lock.holder.is_some() => return Err(OpError::Held),
        freed => {
            let index = freed.map_or(0, |lock| lock.index) + 1;
            Arc::new(Lock { holder: Some(session), index })
        }
    };
    put(change_set, key, old.as_ref(), content(value, flags, Some(lock)));
    Ok(())
}

/// Releases the key's lock, and also writes its value and flags.
pub(super) fn release(
    change_set: &mut ChangeSet<'_>,
    key: &Key,
    value: &Bytes,
    flags: u64,
    session: SessionId,
) -> Result<(), OpError> {
    let old = change_set.state().key(key).cloned();
    let held = old.as_ref().filter(|old| old.holder() == Some(session));
    let held = held.ok_or(OpError::NotHeld)?;
    put(change_set, key, old.as_ref(), content(value, flags, free(held)));
    Ok(())
}

/// Returns the state of the lock after its release.
pub(super) fn free(held: &KeyRow) -> Option<Arc<Lock>> {
    Some(Arc::new(Lock { holder: None, index: held.lock_index() }))
}

/// Deletes a key. Succeeds if the key is absent, whatever `cas` is.
pub(super) fn delete(
    change_set: &mut ChangeSet<'_>,
    key: &Key,
    cas: Option<Revision>,
) -> Result<(), OpError> {
    let Some(old) = change_set.state().key(key) else { return Ok(()) };
    if cas.is_some_and(|cas| cas != old.modified) {
        return Err(OpError::Stale);
    }
    change_set.push(Change::Key(key.clone(), None));
    Ok(())
}

pub(super) fn delete_tree(change_set: &mut ChangeSet<'_>, prefix: &[u8]) {
    let gone: Vec<Key> =
        change_set.state().keys_with_prefix(prefix).map(|(key, _)| key.clone()).collect();
    change_set.extend(gone.into_iter().map(|key| Change::Key(key, None)));
}

/// Returns the content of a write by Consul's API, which attaches no lease.
fn content(value: &Bytes, flags: u64, lock: Option<Arc<Lock>>) -> Content {
    Content { value: unshared(value), lease: LeaseId::NONE, flags, lock }
}

/// Writes the row, unless it is unchanged: that doesn't count as a write.
fn put(change_set: &mut ChangeSet<'_>, key: &Key, old: Option<&Arc<KeyRow>>, content: Content) {
    let row = written(old, change_set.revision(), content);
    let same = old.is_some_and(|old| {
        (&old.value, old.flags, old.lease, &old.lock)
            == (&row.value, row.flags, row.lease, &row.lock)
    });
    if !same {
        change_set.push(Change::Key(key.clone(), Some(row)));
    }
}
