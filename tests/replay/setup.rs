//! Set-up that the transcripts do not show: earlier keys, background clients, other settings.

use serde_json::{Value, json};

use remora_testkit::AgentSpec;

use super::body::base64;

/// Returns the configuration of the agent for a file. `http.hosts` allows `x`, the host name in the
/// recorded raw requests.
pub fn spec(topic: &str) -> AgentSpec {
    let spec = AgentSpec::server(topic);
    match topic {
        "http" => {
            let listen = format!("listen: [\"{}\"], hosts: [x]", spec.loopback.http());
            AgentSpec { http: listen, ..spec }
        }
        "cluster" | "maintenance" => advertised(spec),
        "limits" => spec.with("limits: { request: 4KiB, txn_ops: 4, quota: 16MiB }"),
        _ => spec,
    }
}

/// Makes the agent advertise the address for its clients.
pub fn advertised(spec: AgentSpec) -> AgentSpec {
    let address = spec.loopback.http();
    AgentSpec { http: format!("listen: [\"{address}\"]"), ..spec }
}

/// An action that is in no block.
#[derive(Debug)]
pub enum SetupStep {
    /// Sends a request and ignores the response.
    Post(&'static str, Value),
    /// Writes keys, in any order.
    Put(Vec<Value>),
    /// Writes keys until one is rejected.
    Fill(Vec<Value>),
    /// Starts a client in the background, which sends the request of this block. Its answer is that
    /// of the block.
    Spawn(&'static str),
    /// Waits until this server reports to be the leader.
    WaitForLeader(&'static str),
    /// Waits until a prefix has this many keys.
    WaitForKeys(&'static str, usize),
}

fn post(path: &'static str, body: Value) -> SetupStep {
    SetupStep::Post(path, body)
}

fn key(key: &str, value: &str) -> Value {
    json!({"key": base64(key), "value": base64(value)})
}

fn put(name: &str, value: &str) -> SetupStep {
    post("/v3/kv/put", key(name, value))
}

fn revoke(lease: i64) -> SetupStep {
    post("/v3/lease/revoke", json!({"ID": lease}))
}

/// Returns the actions before a block.
pub fn before(block: &str) -> Vec<SetupStep> {
    match block {
        "range-001" => {
            let keys = [("c", "5"), ("a", "3"), ("b", "4"), ("a", "9"), ("d", "1"), ("a", "2")];
            let keys = keys.iter().chain(&[("c", "7")]);
            let below = keys.map(|(key, value)| put(&format!("r/{key}"), value));
            below.chain([put("q", "q"), put("s", "s")]).collect()
        }
        "lease-012" => [204, 205, 206].map(revoke).into(),
        "lease-019" => vec![revoke(209)],
        "lock-007" => vec![SetupStep::WaitForKeys("lk/", 1)],
        "lock-022" => vec![SetupStep::Spawn("lock-024"), SetupStep::WaitForKeys("q/", 2)],
        "lock-027" => vec![SetupStep::Spawn("lock-029"), SetupStep::WaitForKeys("q/", 2)],
        "election-020" => vec![SetupStep::WaitForKeys("el/", 1)],
        "election-021" => vec![SetupStep::Spawn("election-022"), SetupStep::WaitForKeys("el/", 2)],
        "limits-011" => {
            let value = "y".repeat(3900);
            vec![SetupStep::Put((0..250).map(|i| key(&format!("l/f{i:03}"), &value)).collect())]
        }
        "limits-013" => {
            let value = "z".repeat(3900);
            vec![SetupStep::Fill((0..9000).map(|i| key(&format!("l/q{i}"), &value)).collect())]
        }
        "maintenance-003" => (0..3).map(|i| put(&format!("m/{i}"), &format!("v{i}"))).collect(),
        "maintenance-007" => {
            vec![post("/v3/kv/compaction", json!({"revision": "3", "physical": true}))]
        }
        "auth-055" => {
            let secret = json!({"key": base64("secret2"), "value": base64("s"), "lease": 401});
            let grant = post("/v3/lease/grant", json!({"TTL": 600, "ID": 401}));
            vec![put("secret", "s"), put("ro", "r"), grant, post("/v3/kv/put", secret)]
        }
        "cluster3-028" => vec![SetupStep::WaitForLeader("follower1")],
        "http-115" => vec![SetupStep::WaitForKeys("h/l/", 1)],
        _ => Vec::new(),
    }
}

/// Returns the actions before a client without a response disconnects.
pub fn before_disconnect(block: &str) -> Vec<SetupStep> {
    match block {
        "lock-006" => vec![SetupStep::WaitForKeys("lk/", 2)],
        "election-019" => vec![SetupStep::WaitForKeys("el/", 2)],
        _ => Vec::new(),
    }
}

/// Returns the actions after a block.
pub fn after(block: &str) -> Vec<SetupStep> {
    match block {
        "errors-051" => vec![post("/v3/auth/user/delete", json!({"name": "\u{fffd}"}))],
        // The recorder's WebSocket client wrote this key.
        "http-108" => vec![put("h/ws", "1")],
        _ => Vec::new(),
    }
}
