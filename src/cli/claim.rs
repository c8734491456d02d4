//! Acquires a lock or leadership: first waits in etcd's lock queue, then takes the guard lease.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use anyhow::anyhow;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::identity::Sha256;
use crate::model::{LeaseId, lease_of_lock_key, lock_key};

use super::api::{Api, Reply, escape_path};
use super::kv::all_below;
use super::lease::{Lease, RETRY, Uptime, grant_request, revoke};
use super::lease_lock::LockRequest;
use super::turn::HeldLock;
use super::{Failure, Result, output};

/// Wait time of one blocking query on the queue.
const WAIT: &str = "20s";
/// Timeout for revoking the leases, which expire anyway.
const LEAVE: Duration = Duration::from_secs(5);
const UNFINISHED: &str = "the command of the previous holder is still running";

type Granting<'a> = Pin<Box<dyn Future<Output = Result<Option<Lease<'a>>>> + 'a>>;

/// One attempt to acquire a lock, with the leases that it holds so far.
pub(super) struct LockAttempt<'a> {
    api: &'a Api,
    request: &'a LockRequest<'a>,
    /// The lease of this process's key in the queue. Any client may delete that key.
    place: Option<Rc<Lease<'a>>>,
    /// The guard lease, whose id is derived from the lock's name and slot. Only one process can
    /// have it, even if keys are deleted.
    guard: Option<Lease<'a>>,
    /// The in-flight grant of a guard lease. It is kept so that the lease is revoked even if the
    /// wait is cancelled.
    asked: Option<Granting<'a>>,
    /// The last reported reason for waiting.
    blocker: Option<String>,
    /// True once the agent has responded. From then on, connection errors are retried.
    reached: bool,
}

impl<'a> LockAttempt<'a> {
    pub(super) fn new(api: &'a Api, request: &'a LockRequest<'a>) -> LockAttempt<'a> {
        let (place, guard, asked, blocker) = (None, None, None, None);
        LockAttempt { api, request, place, guard, asked, blocker, reached: false }
    }

    /// Waits until the lock is acquired and no previous holder's command is running. Queues again
    /// if the queue key is lost.
    pub(super) async fn acquire(&mut self) -> Result<HeldLock<'_>> {
        let request = self.request;
        let fence = loop {
            let wanted = grant_request(0, request.lease());
            let (sent, reply) = self.ask(Method::POST, "/v3/lease/grant", wanted).await?;
            let Some(place) = Lease::granted(self.api, false, sent, reply)? else { continue };
            let place = Rc::new(place);
            self.place = Some(place.clone());
            let came = tokio::select! {
                came = self.queue(&place) => came?,
                () = place.keep_alive(request.renewal()) => None,
            };
            if let Some(fence) = came {
                break fence;
            }
            eprintln!("remora: lost the place in the queue; queueing again");
            // The guard lease may have been granted at that very moment.
            self.give_up().await;
        };
        let (Some(place), Some(guard)) = (&self.place, &self.guard) else {
            return Err(anyhow!("the lock has no leases").into());
        };
        Ok(HeldLock { api: self.api, request, fence, place, guard })
    }

    /// Returns the reason why the lock has not been acquired.
    pub(super) fn blocker(&self) -> &str {
        self.blocker.as_deref().unwrap_or("an agent that does not answer")
    }

    /// Revokes the leases. The guard goes first, so that it is free when the next waiter sees the
    /// queue key disappear.
    pub(super) async fn give_up(&mut self) {
        let (asked, guard, place) = (self.asked.take(), self.guard.take(), self.place.take());
        let back = async {
            let asked = match asked {
                Some(asked) => asked.await.ok().flatten(),
                None => None,
            };
            let leases = asked.or(guard).map(|guard| guard.id).into_iter();
            for lease in leases.chain(place.map(|place| place.id)) {
                let _ = revoke(self.api, lease).await;
            }
        };
        let _ = timeout(LEAVE, back).await;
    }

    /// Puts the queue key and waits for the lock. Returns the fencing token, or none if the key or
    /// its lease is gone.
    async fn queue(&mut self, place: &Lease<'a>) -> Result<Option<u64>> {
        let name = self.request.name;
        let put = json!({
            "key": STANDARD.encode(place_key(name, place.id)),
            "value": STANDARD.encode(&self.request.value),
            "lease": place.id,
        });
        let put = put.to_string().into_bytes();
        let (_, entered) = self.ask(Method::POST, "/v3/kv/put", put).await?;
        if entered.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        entered.success()?;
        let mut index = 0;
        loop {
            let folder = format!("/v1/kv/{}/?keys&index={index}&wait={WAIT}", escape_path(name));
            let (_, changed) = self.ask(Method::GET, &folder, Vec::new()).await?;
            // The index is taken before the queue is read, so that no later change is missed.
            index = changed.index.unwrap_or(0);
            if changed.status != StatusCode::NOT_FOUND {
                changed.success()?;
            }
            let all = all_below(&format!("{name}/")).to_string().into_bytes();
            let (_, listed) = self.ask(Method::POST, "/v3/kv/range", all).await?;
            let places = places(name, listed.success()?.json()?);
            let Some(at) = places.iter().position(|other| other.lease == place.id) else {
                return Ok(None);
            };
            let ahead = places.get(..at).unwrap_or_default();
            if ahead.len() >= self.request.slots as usize {
                self.wait_for(holders(ahead))?;
                continue;
            }
            match self.take_guard(at).await {
                Ok(true) => return Ok(places.get(at).map(|place| place.created)),
                Ok(false) => self.wait_for(UNFINISHED.to_owned())?,
                Err(failure) => self.tolerate(failure)?,
            }
            sleep(RETRY).await;
            index = 0;
        }
    }

    /// Tries to take a free guard lease, of which each slot has one. Returns true on success.
    async fn take_guard(&mut self, at: usize) -> Result<bool> {
        let (api, slots) = (self.api, self.request.slots);
        let first = u32::try_from(at).unwrap_or_default();
        for slot in (0..slots).map(|nth| (first + nth) % slots) {
            let wanted = grant_request(guard_id(self.request.name, slot), self.request.lease());
            let asked = self.asked.insert(Box::pin(async move {
                let sent = Uptime::now();
                let reply = api.send(Method::POST, "/v3/lease/grant", wanted).await?;
                Lease::granted(api, true, sent, reply)
            }));
            let granted = asked.await;
            self.asked = None;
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
            eprintln!("remora: waiting for {}: {blocker}", self.request);
        }
        self.blocker = Some(blocker);
        Ok(())
    }

    /// Treats a failure as transient and reports it as the reason for waiting. Returns the failure
    /// if the user chose not to wait.
    fn tolerate(&mut self, failure: Failure) -> Result {
        if self.request.max_wait() == Some(Duration::ZERO) {
            return Err(failure);
        }
        self.wait_for(format!("{:#}", failure.error))
    }

    /// Sends a request, and retries while the agent is unreachable or has no leader. The queue key
    /// stays for as long as its lease lives. Also returns when the answered request was sent.
    async fn ask(&mut self, method: Method, path: &str, body: Vec<u8>) -> Result<(Uptime, Reply)> {
        loop {
            let sent = Uptime::now();
            let answered = self.api.send(method.clone(), path, body.clone()).await;
            // Fails at once if the agent has never responded: the address may be wrong.
            let answered = if self.reached { answered } else { Ok(answered?) };
            self.reached = true;
            let answered = match answered {
                Ok(reply) if reply.status.is_server_error() => reply.success(),
                answered => answered,
            };
            match answered {
                Ok(reply) => return Ok((sent, reply)),
                Err(failure) => self.tolerate(failure)?,
            }
            sleep(RETRY).await;
        }
    }
}

/// Returns the key of a lease in the queue of the lock `name`.
pub(super) fn place_key(name: &str, lease: i64) -> String {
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

/// The response to an etcd range request for the keys below the lock's name.
#[derive(Deserialize)]
struct Listed {
    #[serde(default)]
    kvs: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    key: String,
    #[serde(default)]
    value: String,
    create_revision: String,
    #[serde(default)]
    lease: String,
}

/// A holder or waiter in the queue.
#[derive(Debug, PartialEq, Eq)]
struct QueueEntry {
    created: u64,
    lease: i64,
    value: String,
}

/// Returns the queue's entries, oldest first. Other keys below the lock's name are ignored.
fn places(name: &str, listed: Listed) -> Vec<QueueEntry> {
    let place = |row: Row| {
        let (key, lease) = (STANDARD.decode(row.key).ok()?, row.lease.parse().ok()?);
        let is_place = lease_of_lock_key(&key) == Some(LeaseId(lease))
            && key == lock_key(name.as_bytes(), LeaseId(lease));
        let value = STANDARD.decode(row.value).ok()?;
        let value = output::printable(&String::from_utf8_lossy(&value));
        is_place.then_some(QueueEntry { created: row.create_revision.parse().ok()?, lease, value })
    };
    let mut places: Vec<QueueEntry> = listed.kvs.into_iter().filter_map(place).collect();
    places.sort_by_key(|place| place.created);
    places
}

/// Describes the holder, by its key's value or lease, and counts the other entries ahead.
fn holders(ahead: &[QueueEntry]) -> String {
    let Some(first) = ahead.first() else { return String::new() };
    let who = match &*first.value {
        "" => format!("lease {:x}", first.lease),
        value => value.to_owned(),
    };
    match ahead.len() - 1 {
        0 => format!("{who} has it"),
        others => format!("{who} has it; {others} more ahead"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(rows: &[(&str, i64, u64, &str)]) -> Listed {
        let row = |(key, lease, created, value): &(&str, i64, u64, &str)| Row {
            key: STANDARD.encode(key),
            value: STANDARD.encode(value),
            create_revision: created.to_string(),
            lease: lease.to_string(),
        };
        Listed { kvs: rows.iter().map(row).collect() }
    }

    #[test]
    fn only_keys_that_name_their_lease_stand_in_the_queue() {
        let rows = [
            ("shop/a", 10, 7, "second"),
            ("shop/b", 11, 5, "web-1, process 7"),
            ("shop/color", 0, 1, "blue"),
            ("shop/cafe", 10, 2, "an instance"),
            ("shop/eu/a", 10, 3, "the lock shop/eu"),
        ];
        let places = places("shop", listed(&rows));
        let leases: Vec<i64> = places.iter().map(|place| place.lease).collect();
        assert_eq!(leases, [11, 10]);
        assert_eq!(holders(&places), "web-1, process 7 has it; 1 more ahead");
        let of_etcdctl = super::places("shop", listed(&[("shop/1f", 31, 1, "")]));
        assert_eq!(holders(&of_etcdctl), "lease 1f has it");
    }

    #[test]
    fn a_guard_is_that_of_one_name_and_slot() {
        assert_eq!(guard_id("job", 0), guard_id("job", 0));
        let others = [guard_id("job", 1), guard_id("jobs", 0), guard_id("", 0)];
        assert!(others.iter().all(|id| *id > 0 && *id != guard_id("job", 0)), "{others:?}");
    }
}
