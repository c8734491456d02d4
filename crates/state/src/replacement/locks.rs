//! Merges the locks of a running cluster with those of the data that replaces its state.
//!
//! A current holder keeps its lock, because the work that the lock protects continues. A lock from
//! the data may have changed hands since, so it gets a new fencing token and queues last.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{Feature, LeaseId, Revision, lease_of_lock_key};

use crate::State;
use crate::apply_changes::edit;
use crate::change::Change;
use crate::rows::{ID_GAP, Key, KeyRow, Lock};

/// The last segment of the key in which a Consul semaphore lists its holders. No session holds it.
const HOLDER_LIST: &[u8] = b".lock";
/// The flags with which Consul's client library marks the keys of a semaphore (`SemaphoreFlagValue`).
pub(crate) const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

/// The key of a holder or a waiter of one of etcd's locks or elections.
pub(crate) type QueueEntry<'a> = (&'a Key, &'a Arc<KeyRow>);

/// Returns the entries of all queues.
pub(crate) fn queue_entries(state: &State) -> impl Iterator<Item = QueueEntry<'_>> {
    let leased = state.leases().flat_map(move |lease| state.lease_keys(lease.id));
    // A leader that proclaims without its lease has its key moved to another one.
    let queued = leased
        .filter(move |key| lease_of_lock_key(key).is_some_and(|id| state.lease(id).is_some()));
    queued.filter_map(move |key| Some((key, state.key(key)?)))
}

/// Returns the changes that create the entries again, in their order, at one revision each after
/// `revision`.
pub(crate) fn requeue(mut entries: Vec<QueueEntry<'_>>, revision: Revision) -> Vec<Change> {
    entries.sort_by_key(|(_, row)| row.create);
    let mut changes = Vec::new();
    for ((key, row), create) in entries.into_iter().zip(revision + 1..) {
        let row = KeyRow { create, modified: create, ..KeyRow::clone(row) };
        changes.push(Change::Key(key.clone(), Some(Arc::new(row))));
    }
    changes
}

/// Returns the changes that copy a key to another state, with its leases and its session.
pub(crate) fn copy_key(from: &State, key: &Key) -> Vec<Change> {
    let Some(row) = from.key(key) else { return Vec::new() };
    let mut changes = vec![Change::Key(key.clone(), Some(row.clone()))];
    let ids = lease_of_lock_key(key).into_iter().chain([row.lease]);
    for lease in ids.filter_map(|id| from.lease(id)) {
        changes.push(Change::Lease(lease.id, Some(lease.clone())));
    }
    if let Some(session) = row.holder().and_then(|id| from.session(id)) {
        changes.push(Change::Session(session.def.id, Some(session.clone())));
    }
    changes
}

/// Edits the locks of a backup whose revision is already above all that were issued.
pub(super) fn merge(base: &State, backup: &mut State) {
    let keeps_semaphores = base.supports(Feature::RestoreKeepsSemaphores);
    // Every restore keeps the current holders. So a cluster knows that an entry of its own backup
    // has left its queue if it lacks that entry. It also does if it has the lease, whose client
    // would keep a returning entry alive without knowing.
    let is_own = base.identity.cluster == backup.identity.cluster
        && (base.identity.lineage == backup.identity.lineage
            || keeps_semaphores && !may_be_recovered_since(base, backup));
    let (ended, unknown): (Vec<_>, Vec<_>) =
        queue_entries(backup).partition(|(_, row)| is_own || base.lease(row.lease).is_some());
    let mut changes = requeue(unknown, backup.revision);
    let revision = backup.revision + changes.len() as Revision;
    changes.extend(ended.into_iter().map(|(key, _)| Change::Key(key.clone(), None)));
    for (key, row) in backup.keys.iter() {
        if let Some(lock) = session_lock(base, key, row, is_own) {
            let lock = Some(Arc::new(lock));
            let row = KeyRow { modified: revision, lock, ..KeyRow::clone(row) };
            changes.push(Change::Key(key.clone(), Some(Arc::new(row))));
        }
    }
    changes.extend(current_locks(base));
    if keeps_semaphores {
        changes.extend(current_semaphores(base, backup, is_own));
        changes.extend(outdated_delays(base, backup, is_own));
    }
    backup.revision = revision;
    edit(backup, &changes);
    if keeps_semaphores && is_own {
        let changes = ended_empty_leases(base, backup);
        edit(backup, &changes);
    }
}

/// Returns the changes that remove the leases that have ended, and have no key to bring back. Such a
/// lease can be a lock itself: `remora lock` holds one whose id is derived from the lock's name.
fn ended_empty_leases(base: &State, backup: &State) -> Vec<Change> {
    let ended = backup.leases().map(|lease| lease.id).filter(|id| base.lease(*id).is_none());
    let empty = ended.filter(|id| backup.lease_keys(*id).next().is_none());
    empty.map(|id| Change::Lease(id, None)).collect()
}

/// Returns whether the cluster may have been recovered since the backup, from a survivor that lacked
/// some of its locks. A recovery skips member ids; half of them allow for the joins that it missed.
fn may_be_recovered_since(base: &State, backup: &State) -> bool {
    base.identity.next_node >= backup.identity.next_node + ID_GAP / 2
}

/// Returns the session lock of a key from a backup, or `None` if the key can stay as it is.
fn session_lock(base: &State, key: &Key, saved: &KeyRow, is_own: bool) -> Option<Lock> {
    let index = base.key(key).map_or(0, |row| row.lock_index()).max(saved.lock_index());
    // A session that is alive holds exactly the locks that it holds now. In the cluster's own backup,
    // all others have ended.
    let holder = saved.holder().filter(|id| !is_own && base.session(*id).is_none());
    (saved.holder().is_some() || index > saved.lock_index()).then_some(Lock { holder, index })
}

/// Returns the changes that copy all current locks. The other keys of their leases come along: a
/// client whose lease survives would not learn that they are gone.
fn current_locks(base: &State) -> Vec<Change> {
    let leases: BTreeSet<LeaseId> = queue_entries(base).map(|(_, row)| row.lease).collect();
    let leased = leases.iter().flat_map(|id| base.lease_keys(*id));
    let held = base.sessions().flat_map(|session| base.session_keys(session.def.id));
    leased.chain(held).flat_map(|key| copy_key(base, key)).collect()
}

/// Returns the changes that give semaphores their current lists of holders. Waiters would take the
/// slots that an old list shows as free, and an old limit would reject the clients of the new one.
fn current_semaphores(base: &State, backup: &State, is_own: bool) -> Vec<Change> {
    let mut lists = BTreeSet::new();
    for session in base.sessions() {
        // Each contender holds the key `PREFIX/SESSION`.
        let suffix = format!("/{}", session.def.id);
        for key in base.session_keys(session.def.id).filter(|key| key.ends_with(suffix.as_bytes()))
        {
            let folder = &key[..=key.len() - suffix.len()];
            lists.insert(Key::from([folder, HOLDER_LIST].concat()));
        }
    }
    lists.retain(|list| is_own || base.key(list).is_some());
    if is_own {
        let rows = base.keys.iter().chain(backup.keys.iter());
        let idle =
            rows.filter(|(key, row)| row.flags == SEMAPHORE_FLAGS && key.ends_with(HOLDER_LIST));
        lists.extend(idle.map(|(key, _)| key.clone()));
    }
    let mut changes = Vec::new();
    for list in lists {
        match base.key(&list) {
            Some(_) => changes.extend(copy_key(base, &list)),
            None => changes.push(Change::Key(list, None)),
        }
    }
    changes
}

/// Returns the changes that remove the backup's lock delays where the cluster knows better. They
/// would block a free lock, or shorten a current delay.
fn outdated_delays(base: &State, backup: &State, is_own: bool) -> Vec<Change> {
    let is_in_use = |key: &Key| {
        base.lock_delay(key).is_some() || base.key(key).is_some_and(|row| row.holder().is_some())
    };
    let outdated = backup.sessions.delays.keys().filter(|key| is_own || is_in_use(key));
    outdated.map(|key| Change::LockDelay(key.clone(), None)).collect()
}
