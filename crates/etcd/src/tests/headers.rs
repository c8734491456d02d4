//! The revision in the header of a write's answer is that write's own, also within a batch.

use serde_json::{Value, json};

use remora_cluster::Cluster;
use remora_model::{LeaseId, NodeName};
use remora_state::{Command, Put};

use super::api_of;
use super::auth::{b64, done, login};

/// Returns calls that are logged, in an order in which each succeeds, and whether each changes
/// keys.
fn writes() -> Vec<(&'static str, Value, bool)> {
    let key = |key: &str| json!({"key": b64(key)});
    let lease = |id: i64| json!({"ID": id, "TTL": 60});
    let on = |id: i64| json!({"key": b64("leased"), "lease": id});
    let prev = json!({"key": b64("a"), "prev_kv": true});
    let put = json!({"success": [{"request_put": key("a")}]});
    let nothing = json!({"success": [{"request_delete_range": key("none")}]});
    let read_behind = json!({"success": [{"request_put": key("b")}, {"request_range": key("b")}]});
    let leader = json!({"name": b64("vote"), "key": b64("vote/9"), "rev": "0", "lease": 9});
    let app = json!({"name": "app"});
    let bob = json!({"name": "bob", "password": "b"});
    let root = json!({"name": "root", "password": "r"});
    let perm = json!({"name": "app", "perm": {"permType": "READ", "key": b64("a")}});
    vec![
        ("kv/put", key("a"), true),
        ("kv/put", key("a"), true),
        ("kv/deleterange", key("none"), false),
        ("kv/deleterange", prev, true),
        ("kv/txn", put, true),
        ("kv/txn", nothing, false),
        ("kv/txn", read_behind, true),
        ("kv/deleterange", key("a"), true),
        ("lease/grant", lease(7), false),
        ("lease/grant", lease(8), false),
        ("kv/put", on(7), true),
        ("lease/revoke", lease(7), true),
        ("lease/revoke", lease(8), false),
        ("kv/compaction", json!({"revision": 5}), false),
        ("lock/unlock", key("b"), true),
        ("lock/unlock", key("b"), false),
        ("election/resign", json!({"leader": leader}), false),
        ("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"}), false),
        ("maintenance/alarm", json!({"action": "DEACTIVATE", "alarm": "NOSPACE"}), false),
        ("auth/user/add", root, false),
        ("auth/user/grant", json!({"user": "root", "role": "root"}), false),
        ("auth/user/add", bob, false),
        ("auth/role/add", app.clone(), false),
        ("auth/role/grant", perm, false),
        ("auth/user/grant", json!({"user": "bob", "role": "app"}), false),
        ("auth/user/changepw", json!({"name": "bob", "password": "c"}), false),
        ("auth/role/revoke", json!({"role": "app", "key": b64("a")}), false),
        ("auth/user/revoke", json!({"name": "bob", "role": "app"}), false),
        ("auth/role/delete", json!({"role": "app"}), false),
        ("auth/user/delete", json!({"name": "bob"}), false),
        ("auth/enable", json!({}), false),
        ("auth/disable", json!({}), false),
    ]
}

#[tokio::test(start_paused = true)]
async fn every_write_is_answered_with_its_own_revision() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let api = api_of(cluster.clone());
    cluster.crowd(Command::Put(Put {
        key: "beside".into(),
        value: "x".into(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }));
    let mut token = String::new();
    for (call, body, changes) in writes() {
        let before = cluster.snapshot().revision();
        let answer = done(&api, &token, call, body.clone()).await;
        let own = before + i64::from(changes);
        assert_eq!(answer["header"]["revision"], own.to_string(), "{call} {body}");
        let refused = body["action"] == "ACTIVATE";
        let now = cluster.snapshot().revision();
        assert_eq!(now, own + i64::from(!refused), "{call}: another wrote at the same time");
        if call == "auth/enable" {
            token = login(&api, "root", "r").await;
        }
    }
}
