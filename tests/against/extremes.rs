//! Cases that random scripts do not reach: long keys and values, full transactions, wide ranges,
//! many watches on one stream, half-closed streams, unknown methods.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use serde_json::{Value, json};

use remora_testkit::wire::{self, Answer, Call, Protocol, Server};
use remora_testkit::{Agent, AgentSpec};

use crate::etcd::Etcd;
use crate::limits;
use crate::normalize::{Normalizer, number};
use crate::proto::request_op::Request;
use crate::proto::watch_request::RequestUnion;
use crate::proto::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};

const DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);

fn to_json(answer: Answer) -> Value {
    answer.unwrap_or_else(|refused| json!({ "refused": refused }))
}

fn put(key: impl Into<Bytes>, len: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; len].into(), ..PutRequest::default() }
}

/// Sends requests around each size limit: etcd's for a request, which varies by a few bytes with
/// the server's id, and gRPC's for a message. Remora also limits the size of keys.
async fn sizes(server: &Server) -> Vec<Value> {
    let mut results = Vec::new();
    for protocol in [Protocol::Grpc, Protocol::Json] {
        for len in [1_572_830, 1_572_850, 2_097_140, 2_097_152, 2_200_000, 3_000_000] {
            results.push(to_json(
                server.unary::<_, PutResponse>(protocol, wire::PUT, put("k", len)).await,
            ));
        }
        for len in [1, 1 << 10, limits::KEY] {
            let key = vec![0xfe; len];
            let stored =
                server.unary::<_, PutResponse>(protocol, wire::PUT, put(key.clone(), 1)).await;
            results.push(to_json(stored));
            let range = RangeRequest { key: key.into(), keys_only: true, ..Default::default() };
            let found = server.unary::<_, RangeResponse>(protocol, wire::RANGE, range).await;
            let found = found.map(|found| {
                json!({ "count": found["count"], "key": found["kvs"][0]["key"].as_str().map(str::len) })
            });
            results.push(to_json(found));
        }
    }
    let (key, range_end) = (Bytes::from_static(b"\xfe"), Bytes::from_static(b"\0"));
    let all = DeleteRangeRequest { key, range_end, ..Default::default() };
    results.push(to_json(
        server.unary::<_, DeleteRangeResponse>(Protocol::Grpc, wire::DELETE, all).await,
    ));
    results
}

/// Sends transactions of the maximum size, and ranges over many keys.
async fn many(server: &Server) -> Vec<Value> {
    let mut results = Vec::new();
    for round in 0..24 {
        let put = |nth| Request::RequestPut(put(format!("many/{round:03}/{nth:03}"), 100));
        let success = (0..128).map(|nth| RequestOp { request: Some(put(nth)) }).collect();
        let txn = TxnRequest { success, ..Default::default() };
        let done = server.unary::<_, TxnResponse>(Protocol::Grpc, wire::TXN, txn).await;
        results.push(to_json(done));
    }
    let (key, range_end) = ("many/".into(), "many0".into());
    let all = RangeRequest { key, range_end, ..RangeRequest::default() };
    let sorted = RangeRequest { sort_target: 2, sort_order: 2, limit: 3, ..all.clone() };
    let page = RangeRequest { limit: 1000, keys_only: true, ..all.clone() };
    for protocol in [Protocol::Grpc, Protocol::Json] {
        for range in [&all, &page] {
            results.push(to_json(
                server.unary::<_, RangeResponse>(protocol, wire::RANGE, range.clone()).await,
            ));
        }
        let few = server.unary::<_, RangeResponse>(protocol, wire::RANGE, sorted.clone()).await;
        // The order of equal items is not defined.
        results.push(json!({ "more": to_json(few)["more"] }));
    }
    results
}

fn create(key: String) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Creates 300 watches on one stream, whose client then closes its side.
async fn watches(server: &Server) -> Vec<Value> {
    const WATCHES: usize = 300;
    let (sender, receiver) = mpsc::unbounded();
    let mut answers =
        server.open_stream::<_, WatchResponse>(Protocol::Grpc, wire::WATCH, receiver.boxed()).await;
    for nth in 0..WATCHES {
        sender.unbounded_send(create(format!("watched/{}", nth % 3))).unwrap();
    }
    let mut results = Vec::new();
    for _ in 0..WATCHES {
        results.push(to_json(answers.next(DEADLINE).await.unwrap()));
    }
    drop(sender);
    for nth in 0..3 {
        let put = put(format!("watched/{nth}"), 1);
        server.unary::<_, PutResponse>(Protocol::Json, wire::PUT, put).await.unwrap();
        let mut events = Vec::new();
        for _ in 0..WATCHES / 3 {
            events.push(to_json(answers.next(DEADLINE).await.unwrap()));
        }
        // Events of different watches have no order.
        events.sort_by_key(|event| event.get("watch_id").and_then(number));
        results.extend(events);
    }
    results
}

/// Renews leases many times on one stream, which ends once its client closes its side.
async fn renewals(server: &Server) -> Vec<Value> {
    let grant = LeaseGrantRequest { ttl: 600, id: 5 };
    let granted = server.unary::<_, LeaseGrantResponse>(Protocol::Grpc, wire::GRANT, grant).await;
    let (sender, receiver) = mpsc::unbounded();
    let opening = server.open_stream::<_, LeaseKeepAliveResponse>(
        Protocol::Grpc,
        wire::KEEP_ALIVE,
        receiver.boxed(),
    );
    let mut answers = opening.await;
    let mut results = vec![to_json(granted)];
    for nth in 0..50 {
        sender.unbounded_send(LeaseKeepAliveRequest { id: 5 + nth % 2 }).unwrap();
        results.push(to_json(answers.next(DEADLINE).await.unwrap()));
    }
    drop(sender);
    results.push(json!(answers.next(DEADLINE).await.map(to_json)));
    results
}

/// Calls a method that doesn't exist.
async fn unknown(server: &Server) -> Vec<Value> {
    let call = Call("/etcdserverpb.KV/Nothing", "");
    vec![to_json(
        server.unary::<_, RangeResponse>(Protocol::Grpc, call, RangeRequest::default()).await,
    )]
}

async fn all(server: &Server) -> Vec<Value> {
    let mut results = Vec::new();
    results.extend(sizes(server).await);
    results.extend(many(server).await);
    results.extend(watches(server).await);
    results.extend(renewals(server).await);
    results.extend(unknown(server).await);
    // Both servers are new, so their revisions are the same.
    let mut normal = Normalizer { base: crate::script::ORIGIN, server_leases: Vec::new() };
    results.iter_mut().for_each(|answer| normal.answer(answer));
    results
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_and_remora_answer_extreme_requests_alike() {
    let etcd = Etcd::start();
    let agent = Agent::start(AgentSpec::server("server"));
    let etcd = Server::at(&etcd.authority());
    let remora = Server::at(&agent.spec.loopback.http());
    let (theirs, ours) = tokio::join!(all(&etcd), all(&remora));
    assert_eq!(theirs.len(), ours.len());
    let short = |value: &Value| value.to_string().chars().take(400).collect::<String>();
    let pairs = theirs.iter().zip(&ours).enumerate().filter(|(_, (etcd, ours))| etcd != ours);
    let differ: Vec<String> = pairs
        .map(|(nth, (etcd, ours))| {
            format!("{nth}\n  etcd    {}\n  Remora  {}", short(etcd), short(ours))
        })
        .collect();
    assert!(differ.is_empty(), "\n{}", differ.join("\n"));
}
