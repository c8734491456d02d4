//! Asks a real Consul first, and uses its answers in place of the recorded ones.

use std::path::{Path, PathBuf};

use ::http::StatusCode;
use serde_json::{Map, Value, json};

use super::id_map::IdMap;
use super::rules::Expected;
use super::transcript::{Answer, Block};

/// Returns the path of Consul's program. Without it, Remora is compared with the recorded answers.
pub fn program() -> Option<PathBuf> {
    std::env::var_os("REPLAY_CONSUL").map(PathBuf::from)
}

/// Returns the configuration that an agent of a profile had when the record was made, and whether
/// it was started with `-dev`.
pub fn config(profile: &str, name: &str, ip: &str, port: u16, dir: &Path) -> (Value, bool) {
    let mut config = json!({
        "node_name": name,
        "datacenter": "dc1",
        "server": true,
        "bootstrap_expect": 1,
        "data_dir": dir.join(format!("consul-{name}")),
        "bind_addr": ip,
        "client_addr": ip,
        "disable_host_node_id": true,
        "disable_update_check": true,
        "log_level": "warn",
        "leave_on_terminate": false,
        "performance": { "raft_multiplier": 1 },
        "ports": {
            "http": port,
            "dns": port + 1,
            "server": port + 2,
            "serf_lan": port + 3,
            "serf_wan": port + 4,
            "grpc": -1,
        },
    });
    let more = match profile {
        "default" => json!({
            "enable_script_checks": true,
            "node_meta": { "rack": "r1", "os": "linux" },
        }),
        "acl" => json!({ "acl": {
            "enabled": true,
            "default_policy": "deny",
            "down_policy": "deny",
            "token_ttl": "0s",
            "policy_ttl": "0s",
        } }),
        "tuned" => tuned(ip),
        "cluster" => in_cluster(name, ip),
        "lost" => json!({
            "bootstrap_expect": 3,
            "retry_join": [format!("{ip}:18503")],
            "retry_interval": "1s",
        }),
        "noleader" => json!({ "bootstrap_expect": 3 }),
        "dev" => {
            // `-dev` implies the other settings.
            let dev = ["node_name", "bind_addr", "client_addr", "disable_host_node_id"];
            let kept = dev.into_iter().chain(["disable_update_check", "log_level", "ports"]);
            let kept = kept.map(|key| (key.to_owned(), config[key].take()));
            return (Value::Object(kept.collect()), true);
        }
        other => panic!("no profile {other}"),
    };
    merge(config.as_object_mut().unwrap(), more);
    (config, false)
}

fn tuned(ip: &str) -> Value {
    json!({
        "domain": "corp.test.",
        "alt_domain": "alt.test.",
        "recursors": [format!("{ip}:18991")],
        "translate_wan_addrs": true,
        "advertise_addr_wan": ip,
        "ui": true,
        "session_ttl_min": "2s",
        "limits": { "kv_max_value_size": 100, "txn_max_req_len": 300 },
        "telemetry": { "prometheus_retention_time": "60s", "disable_hostname": true },
        "http_config": {
            "response_headers": { "X-Extra": "yes" },
            "block_endpoints": ["/v1/event", "/v1/agent/host"],
        },
        "dns_config": {
            "node_ttl": "30s",
            "service_ttl": { "*": "5s", "web": "10s", "pre*": "20s" },
            "only_passing": true,
            "enable_truncate": true,
            "udp_answer_limit": 2,
            "a_record_limit": 4,
            "disable_compression": true,
            "soa": { "refresh": 1800, "retry": 300, "expire": 43200, "min_ttl": 60 },
        },
    })
}

fn in_cluster(name: &str, ip: &str) -> Value {
    let zone = match name {
        "c1" => "a",
        "c2" => "b",
        _ => return json!({ "primary_datacenter": "dc1" }),
    };
    json!({
        "primary_datacenter": "dc1",
        "server": false,
        "bootstrap_expect": null,
        "retry_join": [format!("{ip}:18503")],
        "retry_interval": "1s",
        "node_meta": { "zone": zone },
    })
}

/// Merges settings into a configuration. Null removes a setting.
fn merge(config: &mut Map<String, Value>, more: Value) {
    for (key, value) in more.as_object().unwrap() {
        match value {
            Value::Null => config.remove(key),
            value => config.insert(key.clone(), value.clone()),
        };
    }
}

/// Returns what shows that an agent of a profile is ready: paths, and texts that their responses
/// contain by then.
pub fn readiness_signs(profile: &str, name: &str) -> Vec<(String, String)> {
    match profile {
        // The response is a different one until ACLs are enabled.
        "acl" => vec![("/v1/acl/policies".to_owned(), "Permission denied".to_owned())],
        // The node is registered, its catalog entry is complete, and it has a network coordinate.
        _ => vec![
            (format!("/v1/health/node/{name}"), "serfHealth".to_owned()),
            (format!("/v1/catalog/node/{name}"), "lan_ipv4".to_owned()),
            ("/v1/coordinate/nodes".to_owned(), format!("\"Node\":\"{name}\"")),
        ],
    }
}

/// Returns the expected answer of a block without any rules.
pub fn without_rules(block: &Block) -> Expected {
    Expected { block: block.clone(), any: false, fits: None }
}

/// Returns the block with the answer of a live Consul, in the transcript's form.
pub fn with_live_answer(block: &Block, answered: &Answer, names: &IdMap) -> Block {
    let mut block = block.clone();
    if block.is_dns() || answered.status.starts_with("0 ") {
        block.answer.status.clone_from(&answered.status);
    } else if block.answer.status.split(' ').next() != Some(answered.status.as_str()) {
        let code = answered.status.parse().ok().and_then(|code| StatusCode::from_u16(code).ok());
        let reason = code.and_then(|code| code.canonical_reason()).unwrap_or_default();
        block.answer.status = format!("{} {reason}", answered.status);
    }
    block.answer.how.clone_from(&answered.how);
    block.answer.body = names.to_recorded_ids(&answered.body);
    let uncompared = ["date", "content-length", "connection", "transfer-encoding"];
    let recorded = std::mem::take(&mut block.answer.headers);
    let position = |name: &str| {
        let mut known = recorded.iter();
        known.position(|(other, _)| other.eq_ignore_ascii_case(name)).unwrap_or(recorded.len())
    };
    let headers = answered.headers.iter().filter(|(name, _)| !uncompared.contains(&name.as_str()));
    let mut headers: Vec<_> = headers
        .map(|(name, value)| {
            let known = recorded.get(position(name)).map(|(known, _)| known.clone());
            (known.unwrap_or_else(|| title_case(name)), names.to_recorded_ids(value))
        })
        .collect();
    headers.sort_by_key(|(name, _)| position(name));
    block.answer.headers = headers;
    block
}

/// Returns a header's name in the record's spelling, such as `Content-Type` for `content-type`.
/// Names for parts of a DNS answer stay as they are.
fn title_case(name: &str) -> String {
    if ["edns", "counts", "size"].contains(&name) {
        return name.to_owned();
    }
    let words = name.split('-').map(|word| match word.split_at_checked(1) {
        Some((first, rest)) => first.to_ascii_uppercase() + rest,
        None => String::new(),
    });
    words.collect::<Vec<_>>().join("-")
}
