//! Commands on leases.

use std::time::Duration;

use remora_model::LeaseId;

use super::change_set::ChangeSet;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome};
use crate::rows::{Key, LeaseRow};

pub(super) fn grant(
    change_set: &mut ChangeSet<'_>,
    id: LeaseId,
    ttl: Duration,
) -> Result<Outcome, CommandRejected> {
    if id.is_none() {
        return Err(CommandRejected::LeaseNotFound(id));
    }
    if change_set.state().leases.contains_key(&id) {
        return Err(CommandRejected::LeaseExists(id));
    }
    let index = change_set.index();
    change_set.push(Change::Lease(id, Some(LeaseRow { id, ttl, index })));
    Ok(Outcome::Done)
}

pub(super) fn revoke(
    change_set: &mut ChangeSet<'_>,
    id: LeaseId,
) -> Result<Outcome, CommandRejected> {
    if end(change_set, id) { Ok(Outcome::Done) } else { Err(CommandRejected::LeaseNotFound(id)) }
}

/// Ends several leases. A lease that doesn't exist any more is no error, because its expiry may
/// have been proposed twice.
pub(super) fn expire(
    change_set: &mut ChangeSet<'_>,
    ids: &[LeaseId],
) -> Result<Outcome, CommandRejected> {
    for id in ids {
        end(change_set, *id);
    }
    Ok(Outcome::Done)
}

fn end(change_set: &mut ChangeSet<'_>, id: LeaseId) -> bool {
    let state = change_set.state();
    if !state.leases.contains_key(&id) {
        return false;
    }
    let keys: Vec<Key> = state.lease_keys(id).cloned().collect();
    change_set.extend(keys.into_iter().map(|key| Change::Key(key, None)));
    change_set.push(Change::Lease(id, None));
    true
}
