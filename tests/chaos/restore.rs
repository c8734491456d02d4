//! Restores an earlier backup between two histories, and checks what clients see of it.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde_json::{Value, json};

use remora_testkit::history::Revision;
use remora_testkit::wire::{self, Protocol, Server};
use remora_testkit::{Client, eventually};

use crate::proto::watch_request::RequestUnion;
use crate::proto::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::cluster::Cluster;
use super::http_client::{decode, encode, number};
use super::load::Load;

const TIMEOUT: Duration = Duration::from_secs(60);
const KEY: &str = "restore/key";
/// The value of the key in the backup.
const SAVED: &str = "saved";
const LOCK: &str = "restore/lock";

/// The cluster that gets the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Running,
    /// All agents lose their data, and are installed again. No server knows the numbers that were
    /// issued after the backup.
    New,
}

/// A backup from before a history. It has none of the clients' keys, so the next history begins
/// with none either.
pub struct Backup {
    file: String,
    /// The management token in the backup.
    manager: String,
}

/// A lock that is held.
struct Held {
    lease: Value,
    key: String,
    token: Revision,
}

impl Backup {
    pub fn save(cluster: &Cluster, load: &Load, dir: &Path) -> Backup {
        put(&Client::new(&load.shared.authority(0)), SAVED);
        let file = dir.join("backup.snap").display().to_string();
        cluster.command(load, &["snapshot", "save", &file]);
        Backup { file, manager: cluster.manager.clone() }
    }

    /// Restores the backup. The load must have stopped. Returns a revision after the restore that
    /// every agent has reached.
    pub fn restore(self, target: Target, cluster: &mut Cluster, load: &Load) -> Revision {
        let client = Client::new(&load.shared.authority(0));
        let held = lock(&client);
        let seen = put(&client, "lost");
        let seen_index = catalog_index(&client);
        if target == Target::New {
            for node in &mut cluster.nodes {
                node.kill();
                node.wipe();
            }
            cluster.install(load);
        }
        cluster.command(load, &["snapshot", "restore", &self.file]);
        cluster.manager = self.manager;
        wait_for_value(cluster, load, SAVED);

        let revision = put(&client, "later");
        assert!(revision > seen, "revision {revision} after the restore, {seen} before it");
        let index = catalog_index(&client);
        assert!(index > seen_index, "index {index} after the restore, {seen_index} before it");
        wait_for_value(cluster, load, "later");
        for i in cluster.agents() {
            if let Err(why) = load.run(resume_watch(&load.shared.authority(i), seen + 1)) {
                panic!("a watch that resumed at {} after a restore: {why}", cluster.nodes[i].name);
            }
        }

        if target == Target::Running {
            assert!(!row(&client, &held.key).is_null(), "the restore took a lock from its holder");
            call(&client, "/v3/lease/revoke", &json!({ "ID": held.lease }));
        }
        let next = lock(&client);
        assert!(next.token > held.token, "a token fell from {} to {}", held.token, next.token);
        call(&client, "/v3/lease/revoke", &json!({ "ID": next.lease }));
        cluster.settle(load);
        revision
    }
}

/// Sends a request to etcd's gateway until it succeeds.
fn call(client: &Client, path: &str, body: &Value) -> Value {
    eventually(path, TIMEOUT, || {
        let answer = client.post(path, body.to_string())?;
        if answer.status == 200 { Ok(answer.json()) } else { Err(answer.text()) }
    })
}

fn put(client: &Client, value: &str) -> Revision {
    let body = json!({ "key": encode(KEY), "value": encode(value) });
    number(&call(client, "/v3/kv/put", &body)["header"]["revision"])
}

/// Returns a key's row, which is null if the key does not exist.
fn row(client: &Client, key: &str) -> Value {
    call(client, "/v3/kv/range", &json!({ "key": encode(key) }))["kvs"][0].clone()
}

fn lock(client: &Client) -> Held {
    let lease = call(client, "/v3/lease/grant", &json!({ "TTL": 600 }))["ID"].clone();
    let locked = call(client, "/v3/lock/lock", &json!({ "name": encode(LOCK), "lease": lease }));
    let key = decode(&locked["key"]).expect("a lock has a key");
    let token = number(&row(client, &key)["create_revision"]);
    Held { lease, key, token }
}

/// Registers an external node, and returns the index of that change. The catalog's indexes are not
/// revisions.
fn catalog_index(client: &Client) -> u64 {
    let node = json!({ "Node": "external", "Address": "192.0.2.1" }).to_string();
    eventually("an external node is registered", TIMEOUT, || {
        client.put("/v1/catalog/register", &node)?;
        let found = client.get("/v1/catalog/node/external?consistent")?;
        let row: Value = serde_json::from_slice(&found.body).unwrap_or_default();
        client.put("/v1/catalog/deregister", &node)?;
        row["Node"]["ModifyIndex"].as_u64().ok_or_else(|| found.text())
    })
}

/// Waits until stale reads return a value at every agent.
fn wait_for_value(cluster: &Cluster, load: &Load, expected: &str) {
    for i in cluster.agents() {
        let client = Client::new(&load.shared.authority(i));
        eventually(&format!("{KEY} is {expected:?} at {}", cluster.nodes[i].name), TIMEOUT, || {
            let value = client.get(&format!("/v1/kv/{KEY}?raw&stale"))?.text();
            if value == expected { Ok(()) } else { Err(value) }
        });
    }
}

/// Resumes a watch of the key from before the restore. It has to get the restored value, or an
/// error.
async fn resume_watch(agent: &str, from: Revision) -> Result<(), String> {
    let create = WatchCreateRequest {
        key: KEY.to_owned().into(),
        start_revision: i64::try_from(from).unwrap(),
        ..Default::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending()).boxed();
    let server = Server::at(agent);
    let mut answers =
        server.open_stream::<_, WatchResponse>(Protocol::Grpc, wire::WATCH, requests).await;
    loop {
        let next = answers.next(TIMEOUT).await;
        let next = next.map_err(|why| format!("neither an event nor an error, but {why}"))?;
        let Ok(answer) = next else { return Ok(()) };
        let first = &answer["events"][0];
        if answer["canceled"] == true || decode(&first["kv"]["value"]).as_deref() == Some(SAVED) {
            return Ok(());
        }
        if !first.is_null() {
            return Err(format!("it missed the restored value; its first event is {first}"));
        }
    }
}
