//! Puts, transactions, deletes and ranges on shared keys.

use futures::TryFutureExt as _;
use serde_json::Value;

use remora_testkit::history::{Action, OpResult, ReadResult};
use remora_testkit::wire::{self, Server};

use crate::clients::PREFIX;
use crate::http_client::{decode, number};
use crate::proto::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::request_op::Request;
use crate::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, TxnResponse,
};

use super::{Caller, TIMEOUT, send_request};

/// Number of keys that are written by puts, one or two in a transaction.
const SHARED: usize = 6;
/// Number of keys that are written by compare-and-set only.
const CAS_KEYS: usize = 2;
/// Number of keys that are created and deleted again.
const TRANSIENT: usize = 3;
/// TTL in seconds of a lease that is revoked at once. It is longer than any fault.
const LEASE: i64 = 600;

fn one_of(kind: &str, count: usize) -> String {
    format!("{PREFIX}{kind}/{}", rand::random_range(0..count))
}

pub async fn client(mut caller: Caller) {
    while caller.client.next_iteration().await {
        match rand::random_range(0..20) {
            0..6 => put(&mut caller, one_of("shared", SHARED)).await,
            6..8 => put_two(&mut caller).await,
            8..11 => compare_and_set(&mut caller).await,
            11..13 => put(&mut caller, one_of("passing", TRANSIENT)).await,
            13..14 if rand::random() => delete(&mut caller).await,
            13..14 => revoke(&mut caller).await,
            14..16 => drop(get(&mut caller, one_of("passing", TRANSIENT), false).await),
            16..19 => drop(get(&mut caller, one_of("shared", SHARED), false).await),
            _ => drop(get(&mut caller, one_of("shared", SHARED), true).await),
        }
    }
}

fn revision(answer: &Value) -> u64 {
    number(&answer["header"]["revision"])
}

fn put_of(key: &str, value: &str) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    PutRequest { key, value, ..Default::default() }
}

async fn put(caller: &mut Caller, key: String) {
    let (server, value) = (caller.server(), caller.client.next());
    let work = send_request::<_, PutResponse>(&server, wire::PUT, put_of(&key, &value), TIMEOUT);
    let work = work.map_ok_or_else(|end| end, |answer| OpResult::Wrote(Some(revision(&answer))));
    caller.client.record(Action::Put { key, value }, work).await;
}

/// Writes two keys in one transaction. A watcher must receive both events in one message.
async fn put_two(caller: &mut Caller) {
    let first = rand::random_range(0..SHARED);
    let keys = [first, (first + 1) % SHARED].map(|n| format!("{PREFIX}shared/{n}"));
    let puts = keys.map(|key| (key, caller.client.next()));
    let success = puts.iter().map(|(key, value)| put_of(key, value)).map(op).collect();
    let txn = TxnRequest { success, ..Default::default() };
    let server = caller.server();
    let actions = puts.into_iter().map(|(key, value)| Action::Put { key, value }).collect();
    caller.client.record_all(actions, write(&server, txn)).await;
}

fn op(put: PutRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(put)) }
}

/// Runs a transaction which writes nothing if its comparison fails.
async fn write(server: &Server, txn: TxnRequest) -> OpResult {
    match send_request::<_, TxnResponse>(server, wire::TXN, txn, TIMEOUT).await {
        Ok(answer) if answer["succeeded"] == true => OpResult::Wrote(Some(revision(&answer))),
        Ok(_) => OpResult::Failed,
        Err(end) => end,
    }
}

async fn compare_and_set(caller: &mut Caller) {
    let key = one_of("compared", CAS_KEYS);
    let OpResult::Read(seen) = get(caller, key.clone(), false).await else { return };
    let expected = seen.value.map_or(0, |(_, revision)| revision);
    let (server, value) = (caller.server(), caller.client.next());
    let unchanged = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone().into(),
        target_union: Some(TargetUnion::ModRevision(i64::try_from(expected).unwrap())),
        ..Default::default()
    };
    let (compare, success) = (vec![unchanged], vec![op(put_of(&key, &value))]);
    let txn = TxnRequest { compare, success, ..Default::default() };
    caller.client.record(Action::Cas { key, expected, value }, write(&server, txn)).await;
}

async fn delete(caller: &mut Caller) {
    let (server, key) = (caller.server(), one_of("passing", TRANSIENT));
    let request = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
    let work = send_request::<_, DeleteRangeResponse>(&server, wire::DELETE, request, TIMEOUT);
    let work = work.map_ok_or_else(
        |end| end,
        |answer| match number(&answer["deleted"]) {
            0 => OpResult::Read(ReadResult { revision: revision(&answer), value: None }),
            _ => OpResult::Wrote(Some(revision(&answer))),
        },
    );
    caller.client.record(Action::Delete { key }, work).await;
}

/// Writes a new key with a lease, and revokes the lease, which deletes the key.
async fn revoke(caller: &mut Caller) {
    let (server, value) = (caller.server(), caller.client.next());
    let grant = LeaseGrantRequest { ttl: LEASE, id: 0 };
    let granted = send_request::<_, LeaseGrantResponse>(&server, wire::GRANT, grant, TIMEOUT).await;
    let Ok(granted) = granted else { return };
    let id = i64::try_from(number(&granted["ID"])).unwrap();
    let key = format!("{PREFIX}leased/{value}");
    let put = PutRequest { lease: id, ..put_of(&key, &value) };
    let work = send_request::<_, PutResponse>(&server, wire::PUT, put, TIMEOUT);
    let work = work.map_ok_or_else(|end| end, |answer| OpResult::Wrote(Some(revision(&answer))));
    let action = Action::Put { key: key.clone(), value };
    if !matches!(caller.client.record(action, work).await, OpResult::Wrote(_)) {
        return;
    }
    let revoke = LeaseRevokeRequest { id };
    let work = send_request::<_, LeaseRevokeResponse>(&server, wire::REVOKE, revoke, TIMEOUT);
    // After an error the outcome is unknown: an earlier attempt may have revoked the lease and
    // deleted the key.
    let work = work
        .map_ok_or_else(|_| OpResult::Unknown, |answer| OpResult::Wrote(Some(revision(&answer))));
    caller.client.record(Action::Delete { key }, work).await;
}

async fn get(caller: &mut Caller, key: String, serializable: bool) -> OpResult {
    let server = caller.server();
    let request = RangeRequest { key: key.clone().into(), serializable, ..Default::default() };
    let work = send_request::<_, RangeResponse>(&server, wire::RANGE, request, TIMEOUT);
    let work = work.map_ok_or_else(
        |_| OpResult::Failed,
        |answer| {
            let row = &answer["kvs"][0];
            let value = decode(&row["value"]).map(|value| (value, number(&row["mod_revision"])));
            OpResult::Read(ReadResult { revision: revision(&answer), value })
        },
    );
    let action = if serializable { Action::StaleGet { key } } else { Action::Get { key } };
    caller.client.record(action, work).await
}
