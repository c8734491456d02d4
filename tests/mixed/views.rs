//! Compares both APIs' views of the agent with the model.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::harness::{Harness, decode, encode};
use super::model::{Key, Keys, Model};

/// Returns an error if the two values differ.
pub fn expect_equal<T: PartialEq + std::fmt::Debug>(
    what: &str,
    actual: &T,
    expected: &T,
) -> Result<(), String> {
    if actual == expected {
        return Ok(());
    }
    Err(format!("{what}:\n  actual   {actual:?}\n  expected {expected:?}"))
}

pub async fn compare(harness: &Harness, model: &Model) -> Result<(), String> {
    consul_keys(harness, model).await?;
    etcd_keys(harness, model.revision, 0, &model.keys).await?;
    sessions(harness, model).await?;
    leases(harness, model).await
}

/// A key as Consul's API shows it, without version and lease.
type ConsulRow = (String, i64, i64, u64, Option<String>, u64);

async fn consul_keys(harness: &Harness, model: &Model) -> Result<(), String> {
    let answer = harness.request("GET", "/v1/kv/?recurse", "").await;
    let rows = match answer.status {
        404 => Vec::new(),
        _ => answer.json().as_array().unwrap().clone(),
    };
    let seen = |row: &Value| -> (String, ConsulRow) {
        let number = |name: &str| row[name].as_i64().unwrap();
        let session = row["Session"].as_str().map(str::to_owned);
        let key = row["Key"].as_str().unwrap().to_owned();
        let flags = row["Flags"].as_u64().unwrap();
        let locks = row["LockIndex"].as_u64().unwrap();
        let value = decode(&row["Value"]);
        (key, (value, number("CreateIndex"), number("ModifyIndex"), flags, session, locks))
    };
    let actual: BTreeMap<String, ConsulRow> = rows.iter().map(seen).collect();
    let expected = |row: &Key| {
        let Key { value, create, modified, flags, holder, locks, .. } = row.clone();
        (value, create, modified, flags, holder, locks)
    };
    let expected = model.keys.iter().map(|(key, row)| (key.clone(), expected(row))).collect();
    expect_equal("keys as Consul's clients see them", &actual, &expected)
}

/// A key as etcd's API shows it.
type EtcdRow = (String, i64, i64, i64, i64);

fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Returns the revision in the header of a response.
pub fn revision_of(answer: &Value) -> i64 {
    number(&answer["header"]["revision"])
}

fn row(kv: &Value) -> (String, EtcdRow) {
    let of = |name: &str| number(&kv[name]);
    let row = (
        decode(&kv["value"]),
        of("create_revision"),
        of("mod_revision"),
        of("version"),
        of("lease"),
    );
    (decode(&kv["key"]), row)
}

fn rows(keys: &Keys) -> BTreeMap<String, EtcdRow> {
    let of = |row: &Key| (row.value.clone(), row.create, row.modified, row.version, row.lease);
    keys.iter().map(|(key, row)| (key.clone(), of(row))).collect()
}

/// Compares etcd's view of the keys at a revision; 0 is the current one.
pub async fn etcd_keys(
    harness: &Harness,
    current: i64,
    revision: i64,
    keys: &Keys,
) -> Result<(), String> {
    let all = json!({"key": encode("\0"), "range_end": encode("\0"), "revision": revision});
    let answer = harness.etcd("kv/range", &all).await.json();
    expect_equal("the revision", &revision_of(&answer), &current)?;
    let actual = answer["kvs"].as_array().into_iter().flatten().map(row).collect();
    expect_equal(&format!("keys as etcd's clients see them at {revision}"), &actual, &rows(keys))
}

async fn sessions(harness: &Harness, model: &Model) -> Result<(), String> {
    let listed = harness.request("GET", "/v1/session/list", "").await.json();
    let id = |row: &Value| row["ID"].as_str().unwrap().to_owned();
    let actual: Vec<String> = listed.as_array().unwrap().iter().map(id).collect();
    expect_equal("the sessions", &actual, &model.sessions.keys().cloned().collect())
}

async fn leases(harness: &Harness, model: &Model) -> Result<(), String> {
    let listed = harness.etcd("lease/leases", &json!({})).await.json();
    let mut actual: Vec<i64> = listed["leases"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|lease| number(&lease["ID"]))
        .collect();
    actual.sort();
    expect_equal("the leases", &actual, &model.leases.keys().copied().collect())
}

/// Checks progress notifications: a watch gets the current revision, but none before its own start.
pub async fn progress(harness: &Harness, current: i64) -> Result<(), String> {
    for from in [0, current, current + 1] {
        // No step writes that key.
        let create = json!({"create_request": {"key": encode("-"), "start_revision": from}});
        let requests = format!("{create}{}", json!({"progress_request": {}}));
        // The first response confirms that the watch was created.
        let responses = harness.stream("watch", requests, |answers| answers.len() == 2).await;
        let mark = responses.get(1).map(revision_of);
        // An expiry may advance the store to that revision in the meantime.
        let is_right = mark.map_or(from > current, |mark| mark >= from.max(current));
        expect_equal(&format!("progress of a watch from {from}, {mark:?},"), &is_right, &true)?;
    }
    Ok(())
}

/// Checks that a watch of all keys from the first revision returns the whole history of the model.
pub async fn watched(harness: &Harness, model: &Model) -> Result<(), String> {
    let mut expected: Vec<(i64, String, Option<EtcdRow>)> = Vec::new();
    let mut before = Keys::new();
    for (revision, keys) in &model.past {
        let (old, new) = (rows(&before), rows(keys));
        let names: std::collections::BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for name in names.into_iter().filter(|name| old.get(*name) != new.get(*name)) {
            expected.push((*revision, name.clone(), new.get(name).cloned()));
        }
        before = keys.clone();
    }
    let watch = json!({"create_request":
        {"key": encode("\0"), "range_end": encode("\0"), "start_revision": 1}});
    let mut actual = Vec::new();
    for event in harness.watch(&watch, expected.len()).await {
        let (name, row) = row(&event["kv"]);
        let revision = number(&event["kv"]["mod_revision"]);
        actual.push((revision, name, (event["type"] != "DELETE").then_some(row)));
    }
    // The events of one revision may arrive in any order.
    actual.sort();
    expect_equal("events of a watch", &actual, &expected)
}
