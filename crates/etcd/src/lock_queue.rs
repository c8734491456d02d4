//! The queue of waiters behind etcd's locks and elections.
//!
//! Each waiter has a key `NAME/LEASE`, attached to its lease. The key that was created first holds
//! the lock or leads the election. Other keys below `NAME/` aren't part of the queue, such as those
//! of a lock `NAME/OTHER`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use remora_access::RequiredPermission;
use remora_cluster::{Consistency, KeepAlive, TtlStatus};
use remora_model::{KeyRange, LeaseId, Revision, lease_of_lock_key, lock_key};
use remora_state::{
    Command, Compare, DeleteRange, Key, KeyRow, Outcome, Put, Relation, State, Target, Topic, Txn,
    TxnOp,
};

use remora_etcd_proto::LeaseGrantRequest;

use super::auth_interceptor::CallContext;
use super::error::{Code, EtcdError};
use super::kv::{propose, unexpected};
use super::lease;

/// TTL of a lease that is granted to a caller without one.
const LEASE: Duration = Duration::from_secs(60);

/// A waiter's entry that has reached the front of the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueueEntry {
    pub key: Key,
    /// The key's create revision: it increases with every new holder.
    pub created: Revision,
    pub lease: LeaseId,
    /// The store's revision when the entry was created, or was found to exist.
    pub entered: Revision,
}

/// Returns the prefix of all keys of a queue.
pub(super) fn queue_prefix(name: &Bytes) -> Key {
    [name, &b"/"[..]].concat().into()
}

/// Returns the condition that the key was created at that revision; 0: that it doesn't exist.
pub(super) fn created_at(key: &Key, revision: Revision) -> Compare {
    let range = KeyRange::one(key.clone());
    Compare { range, relation: Relation::Equal, target: Target::Create(revision) }
}

/// Returns the operation that writes a waiter's key.
pub(super) fn put(key: &Key, value: &Bytes, lease: LeaseId) -> TxnOp {
    let (key, value) = (key.clone(), value.clone());
    let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
    TxnOp::Put(Put { key, value, lease, prev_kv, ignore_value, ignore_lease })
}

/// Returns the command that deletes a waiter's key, if the key still has that create revision.
pub(super) fn leave(key: &Key, created: Revision) -> Command {
    leave_if(key, created_at(key, created))
}

/// Returns the command that deletes a waiter's key if it was created after this revision. It is for
/// a caller that doesn't know whether its own write was applied.
fn leave_taken_after(key: &Key, before: Revision) -> Command {
    let later = Compare { relation: Relation::Greater, ..created_at(key, before) };
    leave_if(key, later)
}

fn leave_if(key: &Key, compare: Compare) -> Command {
    let delete = DeleteRange { range: KeyRange::one(key.clone()), prev_kv: false };
    Command::EtcdTxn(Txn {
        compare: vec![compare],
        success: vec![TxnOp::Delete(delete)],
        failure: Vec::new(),
    })
}

/// Returns the holder: the key of the queue that was created first.
pub(super) fn queue_holder<'a>(
    state: &'a State,
    prefix: &'a Key,
) -> Option<(&'a Key, &'a Arc<KeyRow>)> {
    queue_keys(state, prefix).min_by_key(|(_, row)| row.create)
}

/// Returns the keys of the waiters in the queue.
fn queue_keys<'a>(
    state: &'a State,
    prefix: &'a Key,
) -> impl Iterator<Item = (&'a Key, &'a Arc<KeyRow>)> {
    let entries = state.folder_entries(&KeyRange::prefix(prefix), prefix.len(), b"/");
    entries.filter_map(|entry| entry.key).filter(|(key, row)| {
        let named = lease_of_lock_key(key).filter(|_| !row.lease.is_none());
        // A leader that proclaims without its lease has its key moved to another one.
        named.is_some_and(|lease| lease == row.lease || state.lease(lease).is_some())
    })
}

/// Grants a new lease to a caller without one.
pub(super) async fn grant_lease(ctx: &CallContext) -> Result<LeaseId, EtcdError> {
    let ttl = i64::try_from(LEASE.as_secs()).unwrap_or(i64::MAX);
    let granted = lease::grant(ctx.clone(), LeaseGrantRequest { ttl, id: 0 }).await?;
    Ok(LeaseId(granted.id))
}

/// Joins the queue, and returns when the caller's entry reaches the front. A caller that stops
/// waiting leaves the queue. A lease has one entry, however many calls it makes; its key gets
/// `value`.
pub(super) async fn queue(
    ctx: &CallContext,
    name: &Bytes,
    lease: i64,
    value: &Bytes,
) -> Result<QueueEntry, EtcdError> {
    ctx.audit(|entry| entry.add_range(&KeyRange::prefix(&queue_prefix(name))));
    let (lease, owns_lease) = match lease {
        0 => (grant_lease(ctx).await?, true),
        lease => (LeaseId(lease), false),
    };
    let key = Key::from(lock_key(name, lease));
    let enter = Txn {
        compare: vec![created_at(&key, 0)],
        success: vec![put(&key, value, lease)],
        failure: vec![put(&key, value, lease)],
    };
    let state = ctx.frontend.cluster.read(Consistency::Linearizable).await?;
    let rights = ctx.authorizer(&state)?;
    let (own, queue) = (KeyRange::one(key.clone()), KeyRange::prefix(&queue_prefix(name)));
    for need in [
        RequiredPermission::Write(&own),
        RequiredPermission::Read(&own),
        RequiredPermission::Read(&queue),
    ] {
        rights.may(need)?;
    }
    let known = state.key(&key).filter(|row| row.value == *value && row.lease == lease);
    if let Some(created) = known.map(|row| row.create) {
        let turn = QueueEntry { key: key.clone(), created, lease, entered: state.revision() };
        // The entry reached the front in an earlier call, so a failure of this call must not remove
        // it.
        if predecessor(&state, &queue_prefix(name), &turn)?.is_none() {
            return Ok(turn);
        }
    }
    // A client that disconnects while its entry is being created leaves the queue, too.
    let mut waiting = WaiterGuard { ctx: ctx.clone(), leave: None };
    if known.is_none() {
        waiting.leave = Some(leave_taken_after(&key, state.revision()));
    }
    let (created, entered) = match known {
        Some(row) => (row.create, state.revision()),
        None => match propose(ctx, Command::EtcdTxn(enter)).await? {
            Outcome::Txn { done, revision } if done.succeeded => (revision, revision),
            Outcome::Txn { revision, .. } => {
                let created = ctx.frontend.cluster.snapshot().key(&key).map_or(0, |row| row.create);
                (created, revision - 1)
            }
            other => return Err(unexpected(&other)),
        },
    };
    let turn = QueueEntry { key, created, lease, entered };
    waiting.leave = Some(leave(&turn.key, created));
    tokio::select! {
        reached = wait_for_turn(ctx, name, &turn, owns_lease) => reached?,
        () = ctx.frontend.context.shutdown.begun() => {
            return Err(EtcdError::stopped());
        }
    }
    waiting.leave = None;
    Ok(turn)
}

/// Waits for the preceding entry only, so that a release wakes only one waiter.
async fn wait_for_turn(
    ctx: &CallContext,
    name: &Bytes,
    turn: &QueueEntry,
    owns_lease: bool,
) -> Result<(), EtcdError> {
    let (frontend, prefix) = (&ctx.frontend, queue_prefix(name));
    let mut renewal = Instant::now() + LEASE / 3;
    loop {
        let before = predecessor(&frontend.cluster.snapshot(), &prefix, turn)?;
        let Some(before) = before else { break };
        let topics = [Topic::Key(before.clone()), Topic::Key(turn.key.clone())];
        let mut watch = frontend.cluster.watch(topics);
        if predecessor(&frontend.cluster.snapshot(), &prefix, turn)? != Some(before) {
            continue;
        }
        tokio::select! {
            () = watch.changed() => {}
            () = sleep_until(renewal), if owns_lease => {
                renewal = Instant::now() + LEASE / 3;
                let ttl_status = frontend.cluster.keep_alive(KeepAlive::Lease(turn.lease)).await?;
                if ttl_status == TtlStatus::Gone {
                    return Err(expired());
                }
            }
        }
    }
    // This agent's state may be stale: the lease may have ended during the wait.
    let now = frontend.cluster.read(Consistency::Linearizable).await?;
    ctx.may(&now, RequiredPermission::Read(&KeyRange::prefix(&prefix)))?;
    predecessor(&now, &prefix, turn).map(|_| ())
}

/// Returns the key right before this one in the queue.
fn predecessor(state: &State, prefix: &Key, turn: &QueueEntry) -> Result<Option<Key>, EtcdError> {
    if state.key(&turn.key).is_none_or(|row| row.create != turn.created) {
        return Err(expired());
    }
    let earlier = queue_keys(state, prefix).filter(|(_, row)| row.create < turn.created);
    Ok(earlier.max_by_key(|(_, row)| row.create).map(|(key, _)| key.clone()))
}

fn expired() -> EtcdError {
    EtcdError::new(Code::Unknown, "mutex: session is expired")
}

/// A waiter in the queue. It leaves the queue if it is dropped before it reaches the front.
struct WaiterGuard {
    ctx: CallContext,
    /// The command that leaves the queue; none if the entry is kept.
    leave: Option<Command>,
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let Some(leave) = self.leave.take() else { return };
        let ctx = self.ctx.clone();
        let gone = async move {
            if let Err(error) = propose(&ctx, leave).await {
                tracing::debug!(%error, "cannot delete a waiter's key: it expires with its lease");
            }
        };
        self.ctx.frontend.context.tasks.spawn("leave a queue", gone);
    }
}

/// Replaces the code of a rejected request by Unknown: etcd's lock and election services return
/// such errors without a code.
pub(super) fn without_code(error: EtcdError) -> EtcdError {
    match error.code {
        Code::InvalidArgument
        | Code::NotFound
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unauthenticated => EtcdError::new(Code::Unknown, error.message),
        _ => error,
    }
}
