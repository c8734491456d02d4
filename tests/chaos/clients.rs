//! The request loops of the clients that use etcd's JSON gateway and Consul's KV API.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use remora_testkit::history::{Action, OpResult, ReadResult};

use super::http_client::{Answer, RequestError, decode, encode, number};
use super::load::{Client, Shared};

/// Prefix of the keys that the checks read.
pub const PREFIX: &str = "chaos/";
/// Number of keys that all clients write.
const SHARED: usize = 6;
/// Number of keys that are written by compare-and-set only.
const CAS_KEYS: usize = 2;
/// Wait time of a blocking query. Its client waits twice as long.
const WAIT: Duration = Duration::from_secs(2);
/// Error texts which say that a write was not applied and never will be.
const NOT_APPLIED_ERRORS: [&str; 6] = [
    "no cluster leader",
    "no leader",
    "not synced",
    "server stopped",
    "context deadline exceeded",
    "too many",
];

/// Returns `Failed` if the error rules out that the write was applied, otherwise `Unknown`.
fn end_after_rejection(answer: &Answer) -> OpResult {
    if was_not_applied(&answer.text()) { OpResult::Failed } else { OpResult::Unknown }
}

/// Returns whether an error says that nothing was applied, nor ever will be.
pub fn was_not_applied(message: &str) -> bool {
    let text = message.to_lowercase();
    NOT_APPLIED_ERRORS.iter().any(|words| text.contains(words)) && !text.contains("unknown")
}

fn end_without_response(error: &RequestError) -> OpResult {
    match error {
        RequestError::NotSent(_) => OpResult::Failed,
        RequestError::Unknown(_) => OpResult::Unknown,
    }
}

/// Puts and ranges through etcd's gateway.
pub async fn etcd(mut client: Client) {
    let shared = client.shared.clone();
    while client.next_iteration().await {
        let (agent, value) = (client.agent(), client.next());
        let key = format!("{PREFIX}shared/{}", rand::random_range(0..SHARED));
        match rand::random_range(0..10) {
            0..6 => {
                let action = Action::Put { key: key.clone(), value: value.clone() };
                client.record(action, put(&shared, &agent, &key, &value)).await;
            }
            6..9 => {
                let action = Action::Get { key: key.clone() };
                client.record(action, range(&shared, &agent, &key, false)).await;
            }
            _ => {
                let action = Action::StaleGet { key: key.clone() };
                client.record(action, range(&shared, &agent, &key, true)).await;
            }
        }
    }
}

/// Writes a key without retries. Returns the revision if the write was acknowledged.
pub async fn put_once(client: &mut Client, key: String) -> Option<u64> {
    let (shared, agent, value) = (client.shared.clone(), client.agent(), client.next());
    let action = Action::Put { key: key.clone(), value: value.clone() };
    match client.record(action, put(&shared, &agent, &key, &value)).await {
        OpResult::Wrote(revision) => revision,
        _ => None,
    }
}

async fn put(shared: &Shared, agent: &str, key: &str, value: &str) -> OpResult {
    let body = json!({ "key": encode(key), "value": encode(value) });
    match shared.http.post(agent, "/v3/kv/put", &body).await {
        Ok(answer) => match answer.ok_json() {
            Ok(body) => OpResult::Wrote(Some(number(&body["header"]["revision"]))),
            Err(_) => end_after_rejection(&answer),
        },
        Err(error) => end_without_response(&error),
    }
}

async fn range(shared: &Shared, agent: &str, key: &str, stale: bool) -> OpResult {
    let body = json!({ "key": encode(key), "serializable": stale });
    let answer = shared.http.post(agent, "/v3/kv/range", &body).await;
    let Some(body) = answer.ok().and_then(|answer| answer.ok_json().ok()) else {
        return OpResult::Failed;
    };
    let row = &body["kvs"][0];
    let value = decode(&row["value"]).map(|value| (value, number(&row["mod_revision"])));
    OpResult::Read(ReadResult { revision: number(&body["header"]["revision"]), value })
}

/// Reads a key through Consul's API, and writes it unless it has changed meanwhile.
pub async fn compare_and_set(mut client: Client) {
    let shared = client.shared.clone();
    while client.next_iteration().await {
        let (agent, value) = (client.agent(), client.next());
        let key = format!("{PREFIX}compared/{}", rand::random_range(0..CAS_KEYS));
        // Consul returns the key's own index here, not the store's. It does not order this read
        // among operations on other keys.
        let action = Action::StaleGet { key: key.clone() };
        let OpResult::Read(seen) = client.record(action, get(&shared, &agent, &key)).await else {
            continue;
        };
        let expected = seen.value.map_or(0, |(_, revision)| revision);
        let action = Action::Cas { key: key.clone(), expected, value: value.clone() };
        let path = format!("/v1/kv/{key}?cas={expected}");
        client.record(action, set(&shared, &agent, &path, value)).await;
    }
}

async fn get(shared: &Shared, agent: &str, key: &str) -> OpResult {
    let Ok(answer) = shared.http.get(agent, &format!("/v1/kv/{key}?consistent")).await else {
        return OpResult::Failed;
    };
    let Some(revision) = answer.index else { return OpResult::Failed };
    if answer.status == http::StatusCode::NOT_FOUND {
        return OpResult::Read(ReadResult { revision, value: None });
    }
    let Ok(rows) = answer.ok_json() else { return OpResult::Failed };
    let row = &rows[0];
    let value = decode(&row["Value"]).map(|value| (value, number(&row["ModifyIndex"])));
    OpResult::Read(ReadResult { revision, value })
}

async fn set(shared: &Shared, agent: &str, path: &str, value: String) -> OpResult {
    match shared.http.put(agent, path, value).await {
        Ok(answer) => match answer.ok_json() {
            Ok(Value::Bool(true)) => OpResult::Wrote(None),
            Ok(Value::Bool(false)) => OpResult::Failed,
            _ => end_after_rejection(&answer),
        },
        Err(error) => end_without_response(&error),
    }
}

/// Writes keys through Consul's API, each of them once.
pub async fn consul(mut client: Client) {
    let shared = client.shared.clone();
    while client.next_iteration().await {
        let (agent, value) = (client.agent(), client.next());
        let key = format!("{PREFIX}once/{value}");
        let action = Action::Put { key: key.clone(), value: value.clone() };
        let path = format!("/v1/kv/{key}");
        client.record(action, set(&shared, &agent, &path, value)).await;
    }
}

/// Reads the shared keys with blocking queries, through one agent after another. Checks that the
/// index never decreases, and that no row is newer than the index of its response.
pub async fn watcher(mut client: Client) {
    let shared = client.shared.clone();
    let prefix = format!("{PREFIX}shared/");
    let (mut index, mut seen) = (0, BTreeSet::new());
    while client.next_iteration().await {
        let path = format!("/v1/kv/{prefix}?recurse&index={index}&wait={}s", WAIT.as_secs());
        let agent = client.agent();
        let answer =
            shared.http.send_with_timeout(Method::GET, &agent, &path, Bytes::new(), WAIT * 2).await;
        let Some((answer, rows)) = answer.ok().and_then(|answer| {
            let rows = answer.ok_json().ok()?;
            Some((answer, rows))
        }) else {
            client.switch_agent();
            continue;
        };
        let now = answer.index.unwrap_or_default();
        if now < index {
            shared.add_error(format!("a blocking query went back from {index} to {now}"));
        }
        index = now;
        for row in rows.as_array().into_iter().flatten() {
            let version = (row["Key"].as_str().unwrap_or_default().to_owned(), modified(row));
            if version.1 > index {
                shared.add_error(format!("{version:?} came with index {index}"));
            }
            seen.insert(version);
        }
    }
    if seen.len() < 20 {
        shared.add_error(format!("the watcher saw only {} versions", seen.len()));
    }
}

pub fn modified(row: &Value) -> u64 {
    number(&row["ModifyIndex"])
}
