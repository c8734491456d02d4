//! Tests of `/status/keys` against a single-node cluster.

use axum::Router;
use bytes::Bytes;
use serde_json::{Value, json};

use remora_cluster::Cluster;
use remora_state::{Command, KvCommand};

use crate::tests::{get, pages_of, solo};

async fn put(cluster: &Cluster, key: &'static [u8], value: &'static str) {
    let key = Bytes::from_static(key);
    let set = KvCommand::Set { key, value: value.into(), flags: u64::MAX, cas: None };
    cluster.propose(Command::Kv(set)).await.expect("a cluster of one accepts it");
}

async fn page(pages: &Router, query: &str) -> Value {
    let (status, _, body) = get(pages, &format!("/status/keys?{query}")).await;
    assert_eq!(status, 200, "{query}: {body}");
    serde_json::from_str(&body).expect("JSON")
}

#[tokio::test(start_paused = true)]
async fn keys_are_grouped_searched_sorted_and_paged() {
    let cluster = solo();
    let (pages, _context) = pages_of(cluster.clone());
    let keys: [(&[u8], &str); 8] = [
        (b"ab", "1"),
        (b"a/x", "333"),
        (b"a/", ""),
        (b"a//y", "22"),
        (b"a/b/X", "4444"),
        (b"a/b/z", "1"),
        (b"/r", ""),
        (b"\xff/k", ""),
    ];
    for (key, value) in keys {
        put(&cluster, key, value).await;
    }
    for (query, expected) in [
        ("", "/ a/ \u{fffd}/ ab"),
        ("prefix=a/", "a// a/b/ a/ a/x"),
        ("prefix=a/&sort=size&descending=true", "a/b/ a/x a// a/"),
        ("prefix=a/&sort=revision", "a/x a/ a// a/b/"),
        ("prefix=a/&limit=3&offset=1", "a/b/ a/ a/x"),
        ("prefix=a/&limit=3&offset=30", "a/x"),
        ("prefix=a/&search=x", "a/b/X a/x"),
        ("prefix=a/&search=a", ""),
        ("prefix=%FF/", "\u{fffd}/k"),
        ("binary=true", "\u{fffd}/k"),
        ("key=a/", "a/"),
        ("key=a", ""),
    ] {
        let page = page(&pages, query).await;
        let entries = page["entries"].as_array().expect("entries");
        let names: Vec<&str> = entries.iter().filter_map(|entry| entry["key"].as_str()).collect();
        assert_eq!(names.join(" "), expected, "{query}");
    }
    let folder = page(&pages, "prefix=a/&limit=2").await;
    assert_eq!(json!([folder["keys"], folder["size"], folder["total"]]), json!([5, 10, 4]));
    let inner = &folder["entries"][1];
    assert_eq!(json!([inner["folder"], inner["keys"], inner["size"]]), json!([true, 2, 5]));
    let key = &page(&pages, "key=%FF/k").await["entries"][0];
    assert_eq!(json!([key["key64"], key["flags"]]), json!(["/y9r", "18446744073709551615"]));
    let long_search = format!("search={}", "x".repeat(257));
    for query in ["limit=0", "limit=1001", "sort=x", "prefix=%f", "key=a&prefix=a", &long_search] {
        assert_eq!(get(&pages, &format!("/status/keys?{query}")).await.0, 400, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_marker_changes_only_with_its_own_folder() {
    let cluster = solo();
    let (pages, _context) = pages_of(cluster.clone());
    put(&cluster, b"a/x", "1").await;
    put(&cluster, b"a/y", "1").await;
    let marker = page(&pages, "prefix=a/").await["marker"].clone();
    put(&cluster, b"ab", "1").await;
    assert_eq!(page(&pages, "prefix=a/").await["marker"], marker);
    let query = format!("prefix=a/&wait={marker}");
    let delete = Command::Kv(KvCommand::Delete { key: "a/x".into(), cas: None });
    let (changed, deleted) = tokio::join!(page(&pages, &query), cluster.propose(delete));
    deleted.expect("a cluster of one accepts it");
    assert_eq!(changed["keys"], 1);
    assert_ne!(changed["marker"], marker);
}
