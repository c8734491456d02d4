//! etcd's locks: acquired, held on a lease that is kept alive, released or abandoned.

use std::time::Duration;

use serde_json::Value;

use remora_testkit::history::{Hold, Lease};
use remora_testkit::wire;

use crate::http_client::{decode, number};
use crate::proto::{
    LeaseRevokeRequest, LeaseRevokeResponse, LockRequest, LockResponse, RangeRequest,
    RangeResponse, UnlockRequest, UnlockResponse,
};

use super::deletions::Deletions;
use super::lease_keeper::LeaseKeeper;
use super::{Caller, EXPIRY_TIMEOUT, TTL_MICROS};

pub const PREFIX: &str = "lock/";
const LOCKS: usize = 2;
/// Number of Lock calls with one lease, before the client gives up.
const ATTEMPTS: usize = 4;
/// How long a client holds a lock, in milliseconds.
const HOLDS: std::ops::Range<u64> = 10..150;

pub async fn client(mut caller: Caller, deletions: Deletions) {
    while caller.client.next_iteration().await {
        let Some(mut keeper) = LeaseKeeper::grant(caller.clone()).await else {
            caller.client.switch_agent();
            continue;
        };
        if hold_lock(&mut caller, &mut keeper, &deletions).await.is_none() {
            caller.client.switch_agent();
        }
        // Revoking the lease also removes the client from the lock's queue. If the request fails,
        // the lease expires.
        let request = LeaseRevokeRequest { id: keeper.id };
        let _ = caller.send::<_, LeaseRevokeResponse>(wire::REVOKE, request).await;
    }
}

/// Acquires a lock and holds it for a while. Returns none if the client did not get the lock in
/// time, or could not read its key.
async fn hold_lock(
    caller: &mut Caller,
    keeper: &mut LeaseKeeper,
    deletions: &Deletions,
) -> Option<()> {
    let shared = caller.client.shared.clone();
    let holder = caller.client.next();
    let lock = format!("{PREFIX}{}", rand::random_range(0..LOCKS));
    let request = LockRequest { name: lock.clone().into(), lease: keeper.id };
    let called = shared.now();
    let locked = tokio::select! {
        locked = acquire(caller, request) => locked?,
        never = keeper.keep_alive() => match never {},
    };
    let returned = shared.now();
    let key = decode(&locked["key"])?;
    let found = tokio::select! {
        found = row(caller, &key) => found?,
        never = keeper.keep_alive() => match never {},
    };
    if found.is_null() {
        if shared.now() < keeper.valid_until() {
            shared.add_error(format!("{holder} acquired {key}, but the key does not exist"));
        }
        return None;
    }
    let token = number(&found["create_revision"]);
    tokio::select! {
        () = tokio::time::sleep(Duration::from_millis(rand::random_range(HOLDS))) => {},
        never = keeper.keep_alive() => match never {},
    }
    let mut valid_until = keeper.valid_until();
    let unlocks = rand::random_bool(0.8);
    if unlocks {
        valid_until = valid_until.min(shared.now());
        let request = UnlockRequest { key: key.clone().into() };
        // Without a response, the lock is released when its lease ends.
        let _ = caller.send::<_, UnlockResponse>(wire::UNLOCK, request).await;
    }
    let deletion = deletions.wait_for_deletion(&key, token);
    let end = tokio::time::timeout(EXPIRY_TIMEOUT, deletion).await.ok();
    if end.is_none() {
        shared.add_error(format!(
            "{key} still exists, though no client has held it for {EXPIRY_TIMEOUT:?}"
        ));
    }
    let mut history = shared.history.lock().unwrap();
    if !unlocks {
        let (name, renewed) = (holder.clone(), keeper.renewed.clone());
        let gone = end.map(|(_, seen)| seen);
        history.leases.push(Lease { name, ttl: TTL_MICROS, renewed, gone });
    }
    let (since, until) = (number(&locked["header"]["revision"]), end.map(|(at, _)| at));
    history.holds.push(Hold {
        lock,
        holder,
        token,
        since,
        until,
        called,
        returned,
        certain_until: valid_until,
    });
    Some(())
}

/// Calls Lock, and after an error or a timeout again with the same lease, at any agent. The
/// clean-up of the failed call then races with the retry.
async fn acquire(caller: &mut Caller, request: LockRequest) -> Option<Value> {
    for _ in 0..ATTEMPTS {
        if let Ok(locked) = caller.send::<_, LockResponse>(wire::LOCK, request.clone()).await {
            return Some(locked);
        }
    }
    None
}

/// Returns a key's row, which is null if the key does not exist, or none without a response.
async fn row(caller: &mut Caller, key: &str) -> Option<Value> {
    let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let found = caller.send::<_, RangeResponse>(wire::RANGE, request).await.ok()?;
    Some(found["kvs"][0].clone())
}
