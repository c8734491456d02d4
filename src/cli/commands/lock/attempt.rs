//! Acquires a lock or leadership: first waits in etcd's lock queue, then takes the guard lease.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use anyhow::anyhow;
use http::StatusCode;
use tokio::time::{sleep, timeout};

use remora_client::{Client, Consistency, Error, prefix_range};
use remora_etcd_proto::{KeyValue, PutRequest, RangeResponse};
use remora_identity::Sha256;
use remora_model::{LeaseId, lease_of_lock_key, lock_key};
use remora_text::printable;

use super::held::{HeldLock, has_key};
use super::lease::{Lease, RETRY_DELAY, Uptime, grant_request, revoke, revoke_deadline};
use super::runner::LockRequest;
use crate::cli::{CliError, Result};

const PREVIOUS_STILL_RUNNING: &str = "the command of the previous holder is still running";

type PendingGrant<'a> =
    Pin<Box<dyn Future<Output = remora_client::Result<Option<Lease<'a>>>> + 'a>>;

/// One attempt to acquire a lock, with the leases that it holds so far.
pub(super) struct LockAttempt<'a> {
    api: &'a Client,
    request: &'a LockRequest<'a>,
    /// The lease of this process's key in the queue. Any client may delete that key.
    queue_lease: Option<Rc<Lease<'a>>>,
    /// The guard lease, whose id is derived from the lock's name and slot. Only one process can
    /// have it, even if keys are deleted.
    guard: Option<Lease<'a>>,
    /// The in-flight grant of a guard lease. It is kept so that the lease is revoked even if the
    /// wait is cancelled.
    pending_guard: Option<PendingGrant<'a>>,
    /// The last reported reason for waiting.
    blocker: Option<String>,
    /// True once the agent has responded. From then on, connection errors are retried.
    reached: bool,
}

/// Adds the permission to a denial, because etcd's API does not name it.
fn explain(error: Error, name: &str) -> CliError {
    if !error.has_status(StatusCode::FORBIDDEN) {
        return error.into();
    }
    anyhow!(error).context(format!("{name:?} needs key_prefix \"{name}/\" write")).into()
}

impl<'a> LockAttempt<'a> {
    pub(super) fn new(api: &'a Client, request: &'a LockRequest<'a>) -> LockAttempt<'a> {
        let (queue_lease, guard, pending_guard, blocker) = (None, None, None, None);
        LockAttempt { api, request, queue_lease, guard, pending_guard, blocker, reached: false }
    }

    /// Waits until the lock is acquired and no previous holder's command is running. Queues again
    /// if the queue key is lost.
    pub(super) async fn acquire(&mut self) -> Result<HeldLock<'_>> {
        let request = self.request;
        let fence = loop {
            let grant = grant_request(0, request.lease_ttl());
            let (sent, response) = self.send_with_retry(async |api| api.call(&grant).await).await?;
            let granted = Lease::from_grant(self.api, false, sent, response);
            let Some(queue_lease) = granted.map_err(|error| explain(error, request.name))? else {
                continue;
            };
            let queue_lease = Rc::new(queue_lease);
            self.queue_lease = Some(queue_lease.clone());
            let acquired = tokio::select! {
                acquired = self.queue(&queue_lease) => acquired?,
                () = queue_lease.keep_alive(request.renewal_interval()) => None,
            };
            if let Some(fence) = acquired {
                break fence;
            }
            note!("remora: lost the place in the queue; queueing again");
            // The guard lease may have been granted at that very moment.
            self.release().await;
        };
        let (Some(queue_lease), Some(guard)) = (&self.queue_lease, &self.guard) else {
            return Err(anyhow!("the lock has no leases").into());
        };
        Ok(HeldLock { api: self.api, request, fence, queue_lease, guard })
    }

    /// Returns the reason why the lock has not been acquired.
    pub(super) fn blocker(&self) -> &str {
        self.blocker.as_deref().unwrap_or("the time ran out before the queue was read")
    }

    /// Revokes the leases. The guard goes first, so that it is free when the next waiter sees the
    /// queue key disappear.
    pub(super) async fn release(&mut self) {
        let (pending_guard, guard, queue_lease) =
            (self.pending_guard.take(), self.guard.take(), self.queue_lease.take());
        let deadline = revoke_deadline();
        let pending_guard = match pending_guard {
            Some(pending_guard) => timeout(deadline.left(), pending_guard).await.ok(),
            None => None,
        };
        let mut is_released = true;
        if let Some(guard) = pending_guard.and_then(|granted| granted.ok()?).or(guard) {
            let deadline = deadline.min(guard.owned_until());
            // A guard that may have expired is no longer this process's to revoke.
            is_released = deadline.left().is_zero() || revoke(self.api, guard.id, deadline).await;
        }
        if let Some(queue_lease) = queue_lease {
            is_released &= revoke(self.api, queue_lease.id, deadline).await;
        }
        if !is_released {
            note!(
                "remora: could not release {}: others wait until its lease expires",
                self.request
            );
        }
    }

    /// Puts the queue key and waits for the lock. Returns the fencing token, or none if the key or
    /// its lease is gone.
    async fn queue(&mut self, queue_lease: &Lease<'a>) -> Result<Option<i64>> {
        let name = self.request.name;
        let put = PutRequest {
            key: queue_key(name, queue_lease.id).into(),
            value: self.request.value.clone().into(),
            lease: queue_lease.id,
            ..Default::default()
        };
        match self.send_with_retry(async |api| api.call(&put).await).await?.1 {
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => return Ok(None),
            response => response.map_err(|error| explain(error, name))?,
        };
        let folder = format!("{name}/");
        let all = prefix_range(&folder);
        let mut index = 0;
        loop {
            let after = Consistency::After(index);
            let changed = self.send_with_retry(async |api| api.key_names(&folder, "", after).await);
            // The index is taken before the queue is read, so that no later change is missed.
            index = changed.await?.1?.index.unwrap_or(0);
            let (_, listed) = self.send_with_retry(async |api| api.call(&all).await).await?;
            let entries = queue_entries(name, listed?);
            let Some(at) = entries.iter().position(|other| other.lease == queue_lease.id) else {
                return Ok(None);
            };
            let ahead = &entries[..at];
            if ahead.len() >= self.request.slots as usize {
                self.wait_for(describe_holder(ahead))?;
                continue;
            }
            match self.take_guard(at).await {
                Ok(true) => {
                    // If the key was lost since the queue was read, later waiters may have had the
                    // lock already, with higher fencing tokens.
                    let fence = entries.get(at).map_or(0, |entry| entry.create_revision);
                    match has_key(self.api, name, queue_lease.id, fence).await {
                        Ok(exists) => return Ok(exists.then_some(fence)),
                        Err(failure) => self.tolerate(failure)?,
                    }
                }
                Ok(false) => self.wait_for(PREVIOUS_STILL_RUNNING.to_owned())?,
                Err(failure) => self.tolerate(failure)?,
            }
            sleep(RETRY_DELAY).await;
            index = 0;
        }
    }

    /// Tries to take a free guard lease, of which each slot has one. Returns true on success.
    async fn take_guard(&mut self, at: usize) -> Result<bool> {
        let (api, slots) = (self.api, self.request.slots);
        // The guard of an earlier round has not been renewed.
        if let Some(guard) = self.guard.take() {
            revoke(api, guard.id, guard.owned_until()).await;
        }
        let first = u32::try_from(at).unwrap_or_default();
        for slot in (0..slots).map(|nth| (first + nth) % slots) {
            let grant = grant_request(guard_id(self.request.name, slot), self.request.lease_ttl());
            let pending_guard = self.pending_guard.insert(Box::pin(async move {
                let sent = Uptime::now();
                Lease::from_grant(api, true, sent, api.call(&grant).await)
            }));
            let granted = pending_guard.await;
            self.pending_guard = None;
            if let Some(guard) = granted? {
                self.guard = Some(guard);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Prints the reason for waiting if it has changed. Fails if the user chose not to wait.
    fn wait_for(&mut self, blocker: String) -> Result {
        if self.request.max_wait() == Some(Duration::ZERO) {
            return Err(self.request.not_acquired(&blocker));
        }
        if self.blocker.as_ref() != Some(&blocker) {
            note!("remora: waiting for {}: {blocker}", self.request);
        }
        self.blocker = Some(blocker);
        Ok(())
    }

    /// Treats a failure as transient and reports it as the reason for waiting. Returns the failure
    /// if it is a denial, or the user chose not to wait.
    fn tolerate(&mut self, failure: CliError) -> Result {
        if failure.is_denial(self.api) || self.request.max_wait() == Some(Duration::ZERO) {
            return Err(failure);
        }
        self.wait_for(format!("{:#}", failure.error))
    }

    /// Sends a request, and retries while the agent is unreachable or has no leader. The queue key
    /// stays for as long as its lease lives. Also returns when the answered request was sent.
    async fn send_with_retry<T>(
        &mut self,
        send: impl AsyncFn(&Client) -> remora_client::Result<T>,
    ) -> Result<(Uptime, remora_client::Result<T>)> {
        loop {
            let sent = Uptime::now();
            let result = send(self.api).await;
            let was_reached = std::mem::replace(&mut self.reached, true);
            match result {
                // Fails at once if the agent has never responded: the address may be wrong.
                Err(error) if error.status().is_none() && !was_reached => return Err(error.into()),
                Err(error) if error.is_transient() => self.tolerate(error.into())?,
                Err(error) if error.status().is_none() => return Err(error.into()),
                result => return Ok((sent, result)),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the key of a lease in the queue of the lock `name`.
pub(super) fn queue_key(name: &str, lease: i64) -> String {
    String::from_utf8_lossy(&lock_key(name.as_bytes(), LeaseId(lease))).into_owned()
}

/// Returns the id of the guard lease for a slot of a lock. Every process on every machine computes
/// the same id.
fn guard_id(name: &str, slot: u32) -> i64 {
    let mut sum = Sha256::default();
    sum.update(b"remora lock");
    sum.update(&slot.to_be_bytes());
    sum.update(name.as_bytes());
    let id = sum.finish().iter().take(8).fold(0, |all, byte| (all << 8) | i64::from(*byte));
    // The id must be positive, like other lease ids. 0 would let the server choose one.
    (id & i64::MAX).max(1)
}

/// Returns the queue's entries, oldest first. Other keys below the lock's name are ignored.
fn queue_entries(name: &str, listed: RangeResponse) -> Vec<KeyValue> {
    let mut entries = listed.kvs;
    entries.retain(|entry| {
        let lease = LeaseId(entry.lease);
        lease_of_lock_key(&entry.key) == Some(lease)
            && entry.key == lock_key(name.as_bytes(), lease)
    });
    entries.sort_by_key(|entry| entry.create_revision);
    entries
}

/// Describes the holder, by its key's value or lease, and counts the other entries ahead.
fn describe_holder(ahead: &[KeyValue]) -> String {
    let Some(first) = ahead.first() else { return String::new() };
    let who = match &*first.value {
        [] => format!("lease {:x}", first.lease),
        value => printable(&String::from_utf8_lossy(value)),
    };
    match ahead.len() - 1 {
        0 => format!("{who} has it"),
        others => format!("{who} has it; {others} more ahead"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(rows: &[(&str, i64, i64, &str)]) -> RangeResponse {
        let row = |&(key, lease, create_revision, value): &(&str, i64, i64, &str)| KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            create_revision,
            lease,
            ..KeyValue::default()
        };
        RangeResponse { kvs: rows.iter().map(row).collect(), ..RangeResponse::default() }
    }

    #[test]
    fn only_keys_that_name_their_lease_are_queue_entries() {
        let rows = [
            ("shop/a", 10, 7, "second"),
            ("shop/b", 11, 5, "web-1, process 7"),
            ("shop/color", 0, 1, "blue"),
            ("shop/cafe", 10, 2, "an instance"),
            ("shop/eu/a", 10, 3, "the lock shop/eu"),
        ];
        let entries = queue_entries("shop", listed(&rows));
        let leases: Vec<i64> = entries.iter().map(|entry| entry.lease).collect();
        assert_eq!(leases, [11, 10]);
        assert_eq!(describe_holder(&entries), "web-1, process 7 has it; 1 more ahead");
        let of_etcdctl = queue_entries("shop", listed(&[("shop/1f", 31, 1, "")]));
        assert_eq!(describe_holder(&of_etcdctl), "lease 1f has it");
    }

    #[test]
    fn the_guard_id_depends_on_name_and_slot() {
        assert_eq!(guard_id("job", 0), guard_id("job", 0));
        let others = [guard_id("job", 1), guard_id("jobs", 0), guard_id("", 0)];
        assert!(others.iter().all(|id| *id > 0 && *id != guard_id("job", 0)), "{others:?}");
    }
}
