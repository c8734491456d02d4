//! Lets an agent queue for a reload by its own identity.
//!
//! A place in the queue is an ordinary key of a lock, so `remora lock` takes part in the same queue.
//! The value of the key is the name of its agent.

use bytes::Bytes;

use remora_access::Denied;
use remora_model::{LeaseId, NodeId, RELOAD_LOCKS, limits, lock_key};

use super::change_set::ChangeSet;
use super::{kv_etcd, leases};
use crate::command::{CommandRejected, Outcome, Put, SlotCommand};
use crate::mvcc::quota_usage;
use crate::rows::Key;

type Decision = Result<Outcome, CommandRejected>;

pub(super) fn evaluate(
    change_set: &mut ChangeSet<'_>,
    agent: NodeId,
    command: &SlotCommand,
) -> Decision {
    let member = change_set.base().agent(agent).ok_or(CommandRejected::NoMember(agent))?;
    let name = member.name.as_str().as_bytes();
    match command {
        SlotCommand::Enter { lock, lease } => enter(change_set, name, lock, *lease),
        SlotCommand::Leave(lease) => leave(change_set, name, *lease),
    }
}

fn enter(change_set: &mut ChangeSet<'_>, name: &[u8], lock: &str, lease: LeaseId) -> Decision {
    if !lock.starts_with(RELOAD_LOCKS) {
        return Err(Denied::Permission.into());
    }
    leases::grant(change_set, lease, SlotCommand::TTL)?;
    let put = Put {
        key: Key::from(lock_key(lock.as_bytes(), lease)),
        value: Bytes::copy_from_slice(name),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    kv_etcd::put(change_set, &put)?;
    let places = change_set.state().keys_with_prefix(RELOAD_LOCKS.as_bytes());
    let own = places.filter(|(_, row)| row.value == name);
    let size: u64 = own.map(|(key, row)| quota_usage::version(key, Some(row))).sum();
    if size > limits::RELOAD_SLOTS {
        return Err(CommandRejected::TooManySlots);
    }
    Ok(Outcome::Done)
}

fn leave(change_set: &mut ChangeSet<'_>, name: &[u8], lease: LeaseId) -> Decision {
    let base = change_set.base();
    // A lease without keys may be anybody's.
    let mut keys = base.lease_keys(lease).peekable();
    let is_own = keys.peek().is_some()
        && keys.all(|key| {
            key.starts_with(RELOAD_LOCKS.as_bytes())
                && base.key(key).is_some_and(|row| row.value == name)
        });
    if is_own { leases::revoke(change_set, lease) } else { Err(Denied::Permission.into()) }
}
