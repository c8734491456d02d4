//! Merges the locks of a running cluster with those of the data that replaces its state.
//!
//! A current holder keeps its lock, because the work that the lock protects continues. A lock from
//! the data may have changed hands since, so it gets a new fencing token and queues last.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{LeaseId, Revision, lease_of_lock_key};

use super::edit;
use crate::State;
use crate::change::Change;
use crate::rows::{Key, KeyRow, Lock};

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
    // Within one lineage, the cluster knows that an entry which it lacks has left its queue. So it
    // does if it has the lease, whose client would keep a returning entry alive without knowing.
    let is_same_lineage = (base.identity.cluster, base.identity.lineage)
        == (backup.identity.cluster, backup.identity.lineage);
    let (ended, unknown): (Vec<_>, Vec<_>) = queue_entries(backup)
        .partition(|(_, row)| is_same_lineage || base.lease(row.lease).is_some());
    let mut changes = requeue(unknown, backup.revision);
    let revision = backup.revision + changes.len() as Revision;
    changes.extend(ended.into_iter().map(|(key, _)| Change::Key(key.clone(), None)));
    for (key, row) in backup.keys.iter() {
        if let Some(lock) = session_lock(base, key, row, is_same_lineage) {
            let lock = Some(Arc::new(lock));
            let row = KeyRow { modified: revision, lock, ..KeyRow::clone(row) };
            changes.push(Change::Key(key.clone(), Some(Arc::new(row))));
        }
    }
    changes.extend(current_locks(base));
    backup.revision = revision;
    edit(backup, &changes);
}

/// Returns the session lock of a key from a backup, or `None` if the key can stay as it is.
fn session_lock(base: &State, key: &Key, saved: &KeyRow, is_same_lineage: bool) -> Option<Lock> {
    let index = base.key(key).map_or(0, |row| row.lock_index()).max(saved.lock_index());
    // A session that is alive holds exactly the locks that it holds now. Within one lineage, all
    // others have ended.
    let holder = saved.holder().filter(|id| !is_same_lineage && base.session(*id).is_none());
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
