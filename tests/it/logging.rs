//! The agent's log: the targets of its lines, filters that select them, and text of clients.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, eventually, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a server that bootstraps a cluster and registers a service. Asserts that it logs lines with
/// the target `prefix`, and no other lines of Remora's crates.
fn assert_selects(filter: &str, prefix: &str) {
    let spec = AgentSpec::server("logs").with_args(&["--log-json", "--log", filter]);
    let mut agent = Agent::start(spec);
    let answer = agent.client().put("/v1/agent/service/register", r#"{"Name": "web"}"#).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    eventually(&format!("{filter} selects {prefix}"), TIMEOUT, || {
        let is_logged = targets(&agent).iter().any(|target| target.starts_with(prefix));
        if is_logged { Ok(()) } else { Err(agent.log()) }
    });
    assert!(agent.stop().success());
    assert!(!agent.log().contains("static max level"), "{}", agent.log());
    for target in targets(&agent).iter().filter(|target| target.starts_with("remora")) {
        assert!(target.starts_with(prefix), "{filter} selects {target}");
    }
}

fn targets(agent: &Agent) -> Vec<String> {
    let log = agent.log();
    // The last line may be incomplete.
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter_map(|line| Some(line["target"].as_str()?.to_owned())).collect()
}

#[test]
fn a_filter_of_an_earlier_release_selects_the_crate() {
    assert_selects("remora::cluster=info", "remora_cluster::");
    assert_selects("remora::registration=debug", "remora_registration::");
    assert_selects("remora::presence=debug", "remora_registration::");
}

#[test]
fn a_filter_selects_the_targets_that_the_log_shows() {
    assert_selects("remora_cluster=info", "remora_cluster::");
    assert_selects("remora::agent=info", "remora::agent");
}

#[test]
fn the_level_trace_selects_debug_lines_without_a_warning() {
    assert_selects("remora_registration=trace", "remora_registration::");
}

#[test]
fn no_log_or_command_passes_on_the_control_characters_of_a_client() {
    const CONTROLS: [char; 6] = ['\r', '\x1b', '\x7f', '\u{9b}', '\u{2028}', '\u{202e}'];
    let text = format!("marker{}\nforged", String::from_iter(CONTROLS));
    let dir = tempfile::tempdir().unwrap();
    let audit = dir.path().join("audit.log");
    let mut spec = AgentSpec::server("escaped").with_args(&["--log", "debug"]);
    spec.http = format!("listen: [\"{}\"], audit_log: {}", spec.loopback.http(), audit.display());
    let mut agent = Agent::start(spec);
    let check = json!({"Name": text, "TTL": "10m"});
    let service = json!({"Name": "web", "ID": text, "Tags": [text], "Check": check});
    let key = json!([{"KV": {"Verb": "set", "Key": text}}]);
    for (path, body) in [("/v1/agent/service/register", service), ("/v1/txn", key)] {
        let response = agent.client().put(path, body.to_string()).unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
    let mut outputs = Vec::new();
    for command in ["services", "services web", "checks", "top", "kv ls", "kv tree"] {
        outputs.push((command, run_ok(&agent, &format!("remora {command}"))));
        outputs.push((command, run_ok(&agent, &format!("remora {command} --json"))));
    }
    assert!(agent.stop().success());
    outputs.push(("the log", agent.log()));
    outputs.push(("the audit log", fs::read_to_string(audit).unwrap()));
    for (name, output) in outputs {
        assert!(output.contains("marker"), "{name}: {output:?}");
        assert!(!output.contains(CONTROLS) && !output.contains("\nforged"), "{name}: {output:?}");
    }
}
