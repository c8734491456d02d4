//! DNS during a cluster outage: answers are marked as stale, and fail after `max_stale` if it is
//! set.

use std::ops::Range;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Cluster, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(60);

fn ask(agent: &Agent) -> String {
    let server = format!("@{}", agent.spec.loopback.0);
    let name = "web.service.remora";
    run("dig", &[&server, "-p", "8600", "+tries=1", "+time=30", name, "A"]).unwrap()
}

fn wait_for_answer(what: &str, agent: &Agent, wanted: &[&str], unwanted: &[&str]) {
    eventually(what, TIMEOUT, || {
        let printed = ask(agent);
        let right = wanted.iter().all(|part| printed.contains(part))
            && !unwanted.iter().any(|part| printed.contains(part));
        if right { Ok(()) } else { Err(printed) }
    });
}

fn staleness(agent: &Agent) -> f64 {
    let text = agent.client().get("/metrics").unwrap().text();
    let line = text.lines().find(|line| line.starts_with("remora_dns_staleness_seconds"));
    line.unwrap().split(' ').next_back().unwrap().parse().unwrap()
}

fn staleness_level(agent: &Agent) -> String {
    let status = agent.client().get("/status").unwrap().json();
    let entries = status["board"].as_array().unwrap().iter();
    let about = entries.filter(|entry| entry["subject"] == "dns/staleness");
    about.map(|entry| entry["level"].as_str().unwrap()).collect()
}

/// Waits until the status reports this level, and the metric is in this range.
fn wait_for_staleness(agent: &Agent, level: &str, seconds: Range<f64>) {
    eventually("the staleness is reported", TIMEOUT, || {
        let found = (staleness_level(agent), staleness(agent));
        let is_expected = found.0 == level && seconds.contains(&found.1);
        if is_expected { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

#[test]
#[ignore = "needs dig"]
fn stale_answers_are_marked_and_fail_after_max_stale() {
    let mut cluster = Cluster::of(1);
    let patient = Agent::start(AgentSpec::edge("patient", cluster.peers()));
    let strict = Agent::start(AgentSpec::edge("strict", cluster.peers()).with_dns("max_stale: 3s"));
    let body = r#"{"Node": "a", "Address": "10.0.0.1", "Service": {"Service": "web"}}"#;
    let server = &mut cluster.servers[0];
    assert_eq!(server.client().put("/v1/catalog/register", body).unwrap().status, 200);
    for agent in [&patient, &strict] {
        wait_for_answer("the service resolves", agent, &["NOERROR", "10.0.0.1"], &["EDE"]);
        wait_for_staleness(agent, "", 0.0..3.0);
    }
    server.kill();
    wait_for_answer(
        "the edge with max_stale fails",
        &strict,
        &["SERVFAIL", "EDE: 22"],
        &["10.0.0.1"],
    );
    wait_for_staleness(&strict, "failed", 3.0..f64::INFINITY);
    wait_for_answer(
        "the other edge marks its answers as stale",
        &patient,
        &["NOERROR", "10.0.0.1", "EDE: 3 "],
        &[],
    );
    wait_for_staleness(&patient, "warning", 10.0..f64::INFINITY);
    server.launch_again();
    for agent in [&patient, &strict] {
        wait_for_answer("answers are fresh again", agent, &["NOERROR", "10.0.0.1"], &["EDE"]);
        wait_for_staleness(agent, "", 0.0..3.0);
    }
}
