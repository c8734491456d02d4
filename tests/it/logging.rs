//! The agent's log: the targets of its lines, and filters that select them.

use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, eventually};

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
