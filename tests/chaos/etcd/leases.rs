//! Leases with one key each: kept alive for a while, then left to expire.

use std::time::Duration;

use tokio::time::sleep;

use remora_testkit::history::{Lease, Micros};
use remora_testkit::wire;

use crate::http_client::number;
use crate::proto::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse,
};

use super::deletions::Deletions;
use super::lease_keeper::LeaseKeeper;
use super::{Caller, EXPIRY_TIMEOUT, KEEP_ALIVE_INTERVAL, TTL, TTL_MICROS};

pub const PREFIX: &str = "leased/";
/// Interval of queries for a lease that is no longer kept alive.
const QUERY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_KEEP_ALIVES: u32 = 8;

pub async fn client(mut caller: Caller, deletions: Deletions) {
    while caller.client.next_iteration().await {
        run_lease(&mut caller, &deletions).await;
    }
}

/// Runs one lease from its grant to its expiry.
async fn run_lease(caller: &mut Caller, deletions: &Deletions) {
    let shared = caller.client.shared.clone();
    let name = caller.client.next();
    let key = format!("{PREFIX}{name}");
    let Some(mut keeper) = LeaseKeeper::grant(caller.clone()).await else {
        return caller.client.switch_agent();
    };
    let (value, lease) = (name.clone().into(), keeper.id);
    let put = PutRequest { key: key.clone().into(), value, lease, ..Default::default() };
    // Without a response the key may exist or not. Therefore the client also queries the lease
    // itself.
    let _ = caller.send::<_, PutResponse>(wire::PUT, put).await;
    for _ in 0..rand::random_range(0..MAX_KEEP_ALIVES) {
        // Some keep-alives are sent when the lease is just expiring.
        let late = rand::random_bool(0.1);
        let factor = if late { rand::random_range(2.7..3.3) } else { 1.0 };
        sleep(KEEP_ALIVE_INTERVAL.mul_f64(factor)).await;
        if shared.stopped() || keeper.gone.is_some() {
            break;
        }
        keeper.send_keep_alive().await;
    }
    let gone = match keeper.gone {
        Some(gone) => Some(gone),
        None => {
            tokio::time::timeout(EXPIRY_TIMEOUT, wait_for_expiry(caller, deletions, &key, lease))
                .await
                .ok()
        }
    };
    match gone {
        Some(_) => check_key_deleted(caller, &key).await,
        None => shared.add_error(format!(
            "{name} still exists, though it was not kept alive for {EXPIRY_TIMEOUT:?}"
        )),
    }
    let lease = Lease { name, ttl: TTL_MICROS, renewed: keeper.renewed, gone };
    shared.history.lock().unwrap().leases.push(lease);
}

/// Returns when a client first learned that a lease has expired, from a watch of its key or a query
/// for the lease.
async fn wait_for_expiry(caller: &mut Caller, deletions: &Deletions, key: &str, id: i64) -> Micros {
    let shared = caller.client.shared.clone();
    let asked = async {
        loop {
            sleep(QUERY_INTERVAL).await;
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let left = caller.send::<_, LeaseTimeToLiveResponse>(wire::TIME_TO_LIVE, request).await;
            if left.is_ok_and(|left| left["TTL"] == "-1") {
                return shared.now();
            }
        }
    };
    tokio::select! {
        (_, seen) = deletions.wait_for_deletion(key, 0) => seen,
        seen = asked => seen,
    }
}

/// Checks that a lease's key was deleted with it.
async fn check_key_deleted(caller: &mut Caller, key: &str) {
    let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    if let Ok(found) = caller.send::<_, RangeResponse>(wire::RANGE, request).await
        && number(&found["count"]) > 0
    {
        let shared = &caller.client.shared;
        shared.add_error(format!("{key} outlived its lease of {TTL} s: {found}"));
    }
}
