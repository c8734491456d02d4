//! Requests too large for one log entry or for one frame between agents.

use bytes::Bytes;
use serde_json::json;

use remora_cluster::Cluster;
use remora_model::{KeyRange, LeaseId, NodeName, limits};
use remora_state::{Command, DeleteRange, EventsQuery, HistoryPage, HistoryQuery, Put, Txn, TxnOp};

use super::{api_of, call};
use crate::history;

const MIB: usize = 1024 * 1024;

fn solo() -> Cluster {
    Cluster::solo(NodeName::new("n1").expect("a node name"))
}

fn put(key: String, value: Bytes) -> Put {
    let (key, lease) = (key.into(), LeaseId::NONE);
    Put { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false }
}

/// Returns a cluster with more below `app/` than fits into a frame.
async fn large_cluster() -> Cluster {
    let (cluster, value) = (solo(), Bytes::from(vec![b'x'; MIB]));
    for n in 0..=limits::PEER_FRAME / MIB {
        let put = put(format!("app/{n}"), value.clone());
        cluster.propose(Command::Put(put)).await.unwrap();
    }
    cluster
}

/// Otherwise the keys would be deleted, and the client would get an unknown outcome.
#[tokio::test(start_paused = true)]
async fn a_deletion_with_an_oversized_response_deletes_nothing() {
    let cluster = large_cluster().await;
    let (api, before) = (api_of(cluster.clone()), cluster.snapshot().revision());
    let (key, end) = ("YXBwLw==", "YXBwMA==");
    let all = json!({"key": key, "range_end": end, "prev_kv": true}).to_string();
    let (status, refused) = call(&api, "deleterange", &all).await;
    let why = refused["message"].as_str().unwrap_or_default();
    assert_eq!((status, why.contains("has at most")), (400, true), "{refused}");
    assert_eq!(cluster.snapshot().revision(), before);
    let one = json!({"key": "YXBwLzA=", "prev_kv": true}).to_string();
    let (status, deleted) = call(&api, "deleterange", &one).await;
    assert_eq!((status, &deleted["deleted"]), (200, &json!("1")));
    assert_eq!(deleted["revision"], json!((before + 1).to_string()));
    assert_eq!(deleted["prev_kvs"][0]["key"], "YXBwLzA=");
    let rest = json!({"key": key, "range_end": end}).to_string();
    assert_eq!(call(&api, "deleterange", &rest).await.1["deleted"], json!("32"));
}

#[tokio::test(start_paused = true)]
async fn a_revision_larger_than_a_frame_is_reassembled() {
    let cluster = large_cluster().await;
    let range = KeyRange::prefix(&"app/".into());
    let delete = DeleteRange { range: range.clone(), prev_kv: false };
    cluster.propose(Command::DeleteRange(delete)).await.unwrap();
    let state = cluster.snapshot();
    let (from, lineage) = (state.revision(), state.identity().lineage);
    let query = EventsQuery { range, from, past: from, prev: true, lineage };
    let first = cluster.read_history(&HistoryQuery::Events(query.clone())).await.unwrap();
    assert!(matches!(first, HistoryPage::Part(_)), "the revision is not split");
    let whole = history::fetch_events(&cluster, &query).await.unwrap();
    assert_eq!(whole, HistoryPage::Events(state.events(&query).unwrap()));
}

#[tokio::test(start_paused = true)]
async fn much_history_is_compacted_in_steps() {
    let cluster = solo();
    for _ in 0..9 {
        let puts = (0..1024).map(|n| TxnOp::Put(put(format!("k{n}"), Bytes::new())));
        let txn = Txn { success: puts.collect(), ..Txn::default() };
        cluster.propose(Command::EtcdTxn(txn)).await.unwrap();
    }
    let before = cluster.snapshot();
    let wanted = before.revision();
    let body = json!({"revision": wanted}).to_string();
    assert_eq!(call(&api_of(cluster.clone()), "compaction", &body).await.0, 200);
    let after = cluster.snapshot();
    assert_eq!(after.history().unwrap().compacted(), wanted);
    assert_eq!(after.applied().index - before.applied().index, 3, "entries of the log");
}
