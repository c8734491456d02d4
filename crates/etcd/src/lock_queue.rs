//! The queue of waiters behind etcd's locks and elections.
//!
//! Each waiter has an *entry*: the key `NAME/LEASE`, with the lease id in hexadecimal, attached to
//! that lease. The entry with the lowest create revision holds the lock or leads the election.
//! Other keys below `NAME/`, such as the entries of a lock `NAME/OTHER`, are not part of the queue.
//! etcd describes the API at <https://etcd.io/docs/current/dev-guide/api_concurrency_reference_v3>.
//!
//! # A late command never undoes a later one
//!
//! A call that fails or is cancelled must delete its entry, or it would block the queue until its
//! lease ends. But all calls with one lease share one entry, and they may overlap and run on
//! different agents. A command whose outcome is unknown can also be applied at any later time,
//! after the client has retried. An unconditional delete could then release a lock that the client
//! believes it holds. These rules prevent that:
//!
//! 1. A call that finds an existing entry *claims* it by writing the key again. It omits that write
//!    only if the entry holds the lock and is safe from clean-ups: the key has been written again
//!    since its creation, or this agent remembers granting it (`recent_grants.rs`).
//! 2. A call writes the key only if the key is unchanged since the call read it (`write_entry`).
//! 3. A clean-up deletes the key only if its own call's write is still the last one. If that write
//!    was a claim, an earlier call may have been granted the lock, so the clean-up also requires
//!    that another waiter is still ahead (`cleanup_command`).
//! 4. If a call's write fails, it may still be applied, so the call deletes no key. As in etcd, the
//!    entry then stays until it is unlocked or its lease ends. If the lease was granted for this
//!    call alone, the call revokes it. (After a cancelled wait, such a lease is left to expire.)
//!
//! The conditions of rules 2 and 3 are part of the transaction, so they are evaluated when it is
//! applied. `Unlock` is guarded in the same way: it spares an entry that was created after the
//! request was sent (`lock::unlock`).
//!
//! A pending clean-up exists only in its agent's memory. If the agent stops before proposing it,
//! the entry stays until it is unlocked or its lease ends. A retry with that lease keeps its place.
//!
//! # Example
//!
//! ```text
//! revision 10  Call A, with lease 7, creates `jobs/7`. Its client times out.
//!              A proposes "delete `jobs/7` if its mod revision is 10", which is delayed.
//! revision 11  The retry, call B, finds `jobs/7` and claims it. B is granted the lock.
//! later        A's clean-up is applied. The mod revision is 11, so nothing is deleted.
//! ```
//!
//! If the clean-up is applied before the claim, the claim's condition fails instead. B then creates
//! a new entry at the back of the queue.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::time::{Instant, sleep_until};

use remora_access::{Authorizer, RequiredPermission};
use remora_cluster::{Consistency, KeepAlive, TtlStatus};
use remora_etcd_proto::LeaseGrantRequest;
use remora_http::AuditEntry;
use remora_model::{KeyRange, LeaseId, Revision, lease_of_lock_key, lock_key};
use remora_state::{
    Command, Compare, DeleteRange, Key, KeyRow, Outcome, Put, Relation, State, Target, Topic, Txn,
    TxnOp,
};

use super::auth_interceptor::CallContext;
use super::error::{Code, EtcdError, Result};
use super::kv::{self, unexpected};
use super::lease;

/// The TTL of the lease that is granted to a caller without one.
const DEFAULT_TTL: Duration = Duration::from_secs(60);
/// The maximum number of attempts to delete the entry of a failed call. An attempt can fail because
/// the Raft leader changes, or because the preceding waiter leaves the queue.
const CLEANUP_ATTEMPTS: usize = 8;

/// A waiter's entry in the queue, as one call knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueueEntry {
    pub key: Key,
    /// The key's create revision, which is its place in the queue. Each holder of a lock has a
    /// higher one than the holder before it.
    pub created: Revision,
    pub lease: LeaseId,
    /// The store's revision when the entry was created, or was found to exist.
    pub enqueue_revision: Revision,
    /// The key's mod revision after the call's write.
    mod_revision: Revision,
}

/// Returns the prefix of all keys of a queue.
pub(super) fn queue_prefix(name: &Bytes) -> Key {
    [name, &b"/"[..]].concat().into()
}

/// Returns the condition that the key was created at `revision`. With revision 0, the condition is
/// that the key does not exist.
pub(super) fn created_at(key: &Key, revision: Revision) -> Compare {
    let range = KeyRange::one(key.clone());
    Compare { range, relation: Relation::Equal, target: Target::Create(revision) }
}

/// Like `created_at`, for the revision of the key's last write.
fn modified_at(key: &Key, revision: Revision) -> Compare {
    Compare { target: Target::Modified(revision), ..created_at(key, 0) }
}

/// Returns the operation that writes a waiter's key.
pub(super) fn put(key: &Key, value: &Bytes, lease: LeaseId) -> TxnOp {
    let (key, value) = (key.clone(), value.clone());
    let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
    TxnOp::Put(Put { key, value, lease, prev_kv, ignore_value, ignore_lease })
}

/// Returns the command that deletes a waiter's key, if the key still has that create revision.
pub(super) fn leave(key: &Key, created: Revision) -> Command {
    leave_if(key, vec![created_at(key, created)])
}

/// Returns the command by which a failed call leaves the queue, or `None` if its entry must stay.
fn cleanup_command(state: &State, prefix: &Key, entry: &QueueEntry) -> Option<Command> {
    let mut compare = vec![modified_at(&entry.key, entry.mod_revision)];
    if entry.mod_revision != entry.created {
        // This call only claimed the entry. The call that created it may have been granted the
        // lock, unless another waiter is ahead. So require that waiter to be there still.
        let ahead = predecessor(state, prefix, entry).ok()??;
        compare.push(created_at(&ahead, state.key(&ahead)?.create));
        // Also require that the key is still attached to the lease in its name. `Proclaim` can move
        // it to another lease. It then leaves the queue when the original lease ends (see
        // `queue_keys`), which the comparison above would not detect.
        let target = Target::Lease(lease_of_lock_key(&ahead)?);
        compare.push(Compare { target, ..created_at(&ahead, 0) });
    }
    Some(leave_if(&entry.key, compare))
}

fn leave_if(key: &Key, compare: Vec<Compare>) -> Command {
    let delete = DeleteRange { range: KeyRange::one(key.clone()), prev_kv: false };
    Command::EtcdTxn(Txn { compare, success: vec![TxnOp::Delete(delete)], failure: Vec::new() })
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
        let lease_in_key = lease_of_lock_key(key).filter(|_| !row.lease.is_none());
        // An entry is normally attached to the lease in its key. A `Proclaim` without a lease moves
        // it to a new one, and it then counts as an entry for as long as the original lease exists.
        lease_in_key.is_some_and(|lease| lease == row.lease || state.lease(lease).is_some())
    })
}

/// Grants a new lease to a caller without one.
pub(super) async fn grant_lease(ctx: &CallContext) -> Result<LeaseId> {
    let ttl = i64::try_from(DEFAULT_TTL.as_secs()).unwrap_or(i64::MAX);
    let granted = lease::grant(ctx.clone(), LeaseGrantRequest { ttl, id: 0 }).await?;
    Ok(LeaseId(granted.id))
}

/// Joins the queue, and returns when the caller's entry reaches the front. A caller that stops
/// waiting leaves the queue, unless rule 3 or 4 above keeps its entry. A lease has one entry,
/// however many calls it makes; its key gets `value`.
pub(super) async fn acquire(
    ctx: &CallContext,
    name: &Bytes,
    lease: i64,
    value: &Bytes,
) -> Result<QueueEntry> {
    let prefix = queue_prefix(name);
    ctx.audit(|entry| entry.add_range(&KeyRange::prefix(&prefix)));
    let (lease, owns_lease) = match lease {
        0 => (grant_lease(ctx).await?, true),
        lease => (LeaseId(lease), false),
    };
    let key = Key::from(lock_key(name, lease));
    let mut state = ctx.frontend.cluster.read_keys(Consistency::Linearizable).await?;
    let own_range = KeyRange::one(key.clone());
    let queue_range = KeyRange::prefix(&prefix);
    let may_queue = move |rights: &Authorizer<'_>| {
        rights.may(RequiredPermission::Write(&own_range))?;
        rights.may(RequiredPermission::Read(&own_range))?;
        rights.may(RequiredPermission::Read(&queue_range))
    };
    may_queue(&ctx.authorizer(&state)?)?;
    let denied = ctx.frontend.cluster.until_denied(&ctx.requester.caller, may_queue);
    let own_lease = owns_lease.then_some(lease);
    let mut waiter =
        WaiterGuard { ctx: ctx.clone(), prefix: prefix.clone(), own_lease, write: None };
    let entry = loop {
        let existing = state.key(&key).cloned();
        // The holder calls again and changes nothing: return without a write, as etcd does.
        if let Some(row) = &existing
            && row.value == *value
            && row.lease == lease
            && ctx.frontend.grants.is_safe_from_cleanup(row)
            && queue_holder(&state, &prefix).is_some_and(|(holder, _)| *holder == key)
        {
            let (created, enqueue_revision, mod_revision) =
                (row.create, state.revision(), row.modified);
            return Ok(QueueEntry { key, created, lease, enqueue_revision, mod_revision });
        }
        // The guard shares the write. If this call is cancelled while the write is in flight, the
        // clean-up awaits its outcome, and so learns which revision it has to compare with.
        let write =
            write_entry(ctx.clone(), key.clone(), value.clone(), lease, existing).boxed().shared();
        waiter.write = Some(write.clone());
        match write.await? {
            Some(entry) => break entry,
            // The key has changed since it was read, so decide again.
            None => state = ctx.frontend.cluster.snapshot(),
        }
    };
    // The wait may be long, and an old state would keep replaced rows in memory.
    drop(state);
    tokio::select! {
        // Check the denial first: a caller that has lost a permission must not get the lock, even
        // if it has reached the front at the same time.
        biased;
        why = denied => return Err(why.into()),
        reached = wait_for_turn(ctx, &prefix, &entry, owns_lease) => reached?,
        () = ctx.frontend.until_stopped() => {
            return Err(EtcdError::stopped());
        }
    }
    // An audited call keeps running after its client has disconnected, so that the audit log can
    // record its outcome (`ctx.entry` is that record). Nobody would learn that the call holds the
    // lock, so fail, which makes the guard clean up.
    if ctx.entry.as_ref().is_some_and(AuditEntry::is_abandoned) {
        return Err(EtcdError::new(Code::Unknown, "context canceled"));
    }
    // The call has succeeded, so disarm the guard.
    waiter.write = None;
    ctx.frontend.grants.insert(entry.created);
    Ok(entry)
}

/// Creates the caller's entry, or claims the `existing` one. Returns `None` if the key has changed
/// since it was read. That condition keeps a delayed write from replacing that of a later call.
async fn write_entry(
    ctx: CallContext,
    key: Key,
    value: Bytes,
    lease: LeaseId,
    existing: Option<Arc<KeyRow>>,
) -> Result<Option<QueueEntry>> {
    let txn = Txn {
        compare: vec![modified_at(&key, existing.as_ref().map_or(0, |row| row.modified))],
        success: vec![put(&key, &value, lease)],
        failure: Vec::new(),
    };
    let (outcome, _) = kv::write(&ctx, Command::EtcdTxn(txn)).await?;
    match outcome {
        Outcome::Txn { done, revision } if done.succeeded => {
            let (created, enqueue_revision) = match existing {
                // etcd does not write an existing entry, so report the revision before the claim.
                Some(row) => (row.create, revision - 1),
                None => (revision, revision),
            };
            Ok(Some(QueueEntry { key, created, lease, enqueue_revision, mod_revision: revision }))
        }
        Outcome::Txn { .. } => Ok(None),
        other => Err(unexpected(&other)),
    }
}

/// Returns once the entry is at the front of the queue. It watches only the preceding entry and its
/// own, so that a release wakes one waiter instead of all.
///
/// If the lease was granted for this call, the client cannot renew it yet, so this function does.
async fn wait_for_turn(
    ctx: &CallContext,
    prefix: &Key,
    entry: &QueueEntry,
    owns_lease: bool,
) -> Result<()> {
    let frontend = &ctx.frontend;
    let mut renewal = Instant::now() + DEFAULT_TTL / 3;
    loop {
        let previous = predecessor(&frontend.cluster.snapshot(), prefix, entry)?;
        let Some(previous) = previous else {
            // Confirm with a linearizable read, because this agent's state may be stale: the lease
            // may have ended during the wait, or a restore may have brought older entries back.
            let now = frontend.cluster.read_keys(Consistency::Linearizable).await?;
            ctx.may(&now, RequiredPermission::Read(&KeyRange::prefix(prefix)))?;
            if predecessor(&now, prefix, entry)?.is_none() {
                return Ok(());
            }
            continue;
        };
        let topics = [Topic::Key(previous.clone()), Topic::Key(entry.key.clone())];
        let mut watch = frontend.cluster.watch(topics);
        // A change before the subscription would not wake this task, so check again.
        if predecessor(&frontend.cluster.snapshot(), prefix, entry)? != Some(previous) {
            continue;
        }
        tokio::select! {
            () = watch.changed() => {}
            () = sleep_until(renewal), if owns_lease => {
                renewal = Instant::now() + DEFAULT_TTL / 3;
                let ttl_status = frontend.cluster.keep_alive(KeepAlive::Lease(entry.lease)).await?;
                if ttl_status == TtlStatus::Gone {
                    return Err(expired());
                }
            }
        }
    }
}

/// Returns the key that precedes the entry in the queue, or `None` if the entry is at the front.
/// Fails if the entry has been deleted, even if its key has been created again.
fn predecessor(state: &State, prefix: &Key, entry: &QueueEntry) -> Result<Option<Key>> {
    kv::require_all_keys(state)?;
    if state.key(&entry.key).is_none_or(|row| row.create != entry.created) {
        return Err(expired());
    }
    let earlier = queue_keys(state, prefix).filter(|(_, row)| row.create < entry.created);
    Ok(earlier.max_by_key(|(_, row)| row.create).map(|(key, _)| key.clone()))
}

fn expired() -> EtcdError {
    EtcdError::new(Code::Unknown, "mutex: session is expired")
}

/// A call's write of its entry, which may still be in flight.
type EntryWrite = Shared<BoxFuture<'static, Result<Option<QueueEntry>>>>;

/// Starts the clean-up of a waiter's entry if it is dropped before the call has succeeded.
struct WaiterGuard {
    ctx: CallContext,
    prefix: Key,
    /// The lease that was granted for this call alone.
    own_lease: Option<LeaseId>,
    /// `None` before the first write and after the call has succeeded: there is nothing to clean
    /// up.
    write: Option<EntryWrite>,
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let Some(write) = self.write.take() else { return };
        let (ctx, prefix, own_lease) = (self.ctx.clone(), self.prefix.clone(), self.own_lease);
        self.ctx.frontend.context.tasks.spawn("leave a queue", async move {
            match (write.await, own_lease) {
                (Ok(Some(entry)), _) => clean_up(&ctx, &prefix, &entry).await,
                (Err(_), Some(lease)) => {
                    // The entry may exist. No other call uses this lease, so revoking it is safe.
                    // If that fails too, the lease expires, because nobody renews it.
                    let _ = kv::write(&ctx, Command::LeaseRevoke(lease)).await;
                }
                // Either nothing was written, or the write failed. Every error is treated as an
                // unknown outcome, even a definite rejection. An existing entry may belong to a
                // retry, so it stays until it is unlocked or its lease ends.
                (Ok(None), _) | (Err(_), None) => {}
            }
        });
    }
}

/// Deletes the entry of a failed call, unless another call may hold the lock or has claimed it.
async fn clean_up(ctx: &CallContext, prefix: &Key, entry: &QueueEntry) {
    let cluster = &ctx.frontend.cluster;
    for _ in 0..CLEANUP_ATTEMPTS {
        let Some(command) = cleanup_command(&cluster.snapshot(), prefix, entry) else { return };
        if let Err(error) = kv::write(ctx, command).await {
            tracing::debug!(%error, "cannot delete a waiter's key");
        }
        // Stop once the key is deleted, or another call has claimed it.
        let modified = cluster.snapshot().key(&entry.key).map(|row| row.modified);
        if modified != Some(entry.mod_revision) || ctx.frontend.context.shutdown.has_begun() {
            return;
        }
    }
}

/// Replaces the code of a rejected request by Unknown: etcd's lock and election services return
/// such errors without a code.
pub(super) fn with_unknown_code(error: EtcdError) -> EtcdError {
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
