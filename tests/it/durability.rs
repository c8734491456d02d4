//! No acknowledged write is lost: the leader killed under load, everything stopped and started, a
//! disk that fails.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use remora_testkit::{
    Agent, AgentSpec, Client, Cluster, Load, dig, eventually, sandbox, send_signal,
};

const TIMEOUT: Duration = Duration::from_secs(60);

fn keys(client: &Client, prefix: &str, query: &str) -> Result<Vec<u64>, String> {
    let answer = client.get(&format!("/v1/kv/{prefix}?keys{query}"))?;
    if answer.status != 200 {
        return Err(format!("{}: {}", answer.status, answer.text()));
    }
    let keys = answer.json();
    let number = |key: &serde_json::Value| key.as_str().unwrap()[prefix.len()..].parse().unwrap();
    Ok(keys.as_array().ok_or("no array")?.iter().map(number).collect())
}

fn expect_all(found: &[u64], acknowledged: impl IntoIterator<Item = u64>) -> Result<(), String> {
    let found: std::collections::BTreeSet<u64> = found.iter().copied().collect();
    let lost: Vec<u64> = acknowledged.into_iter().filter(|n| !found.contains(n)).collect();
    if lost.is_empty() { Ok(()) } else { Err(format!("lost {lost:?}")) }
}

#[test]
#[ignore = "needs dig"]
fn a_killed_leader_loses_nothing_and_the_edge_answers_throughout() {
    let mut cluster = Cluster::of(3);
    let first = cluster.servers[0].client();
    let body = r#"{"Node":"ext","Address":"10.9.8.7","Service":{"Service":"db","Port":5432}}"#;
    assert_eq!(first.put("/v1/catalog/register", body).unwrap().status, 200);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    let ip = edge.spec.loopback.0;
    eventually("the edge follows", TIMEOUT, || {
        match dig(ip, "db.service.remora", "A").as_slice() {
            [address] if address == "10.9.8.7" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    let done = Arc::new(AtomicBool::new(false));
    let queries = Arc::new(AtomicU64::new(0));
    let watcher = std::thread::spawn({
        let (done, queries) = (done.clone(), queries.clone());
        move || {
            while !done.load(Ordering::Relaxed) {
                assert_eq!(dig(ip, "db.service.remora", "A"), ["10.9.8.7"]);
                queries.fetch_add(1, Ordering::Relaxed);
                // Leaves processor time for the agents.
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    });

    let leader = cluster.leader();
    let others: Vec<String> = (0..3)
        .filter(|i| *i != leader)
        .map(|i| cluster.servers[i].spec.loopback.http())
        .chain([edge.spec.loopback.http()])
        .collect();
    let load = Load::start("load/", &others, 200);
    load.wait_for_writes(100);
    cluster.servers[leader].kill();
    let queries_before = queries.load(Ordering::Relaxed);
    load.wait_for_writes(200);
    let tally = load.stop();
    for i in (0..3).filter(|i| *i != leader) {
        let client = cluster.servers[i].client();
        let found = keys(&client, "load/", "").unwrap();
        expect_all(&found, tally.acknowledged.iter().copied()).unwrap();
    }

    cluster.servers[leader].start_again();
    let client = cluster.servers[leader].client();
    eventually("the killed one catches up", TIMEOUT, || {
        expect_all(&keys(&client, "load/", "&stale")?, tally.acknowledged.iter().copied())
    });
    cluster.wait_voters(3);
    done.store(true, Ordering::Relaxed);
    watcher.join().expect("the edge answered every question");
    assert!(queries.load(Ordering::Relaxed) > queries_before, "the edge was asked after the kill");
}

#[test]
fn all_data_survives_a_full_restart() {
    let mut cluster = Cluster::of(3);
    let client = cluster.servers[1].client();
    for n in 0..50 {
        let answer = client.put(&format!("/v1/kv/keep/{n}?flags={n}"), format!("value {n}"));
        assert_eq!(answer.unwrap().text().trim(), "true");
    }
    client.delete("/v1/kv/keep/7").unwrap();
    let service = r#"{"Name":"api","ID":"api-1","Port":9000,"Tags":["x"],"Check":{"TTL":"60s"}}"#;
    assert_eq!(client.put("/v1/agent/service/register", service).unwrap().status, 200);
    client.put("/v1/agent/check/pass/service:api-1", "").unwrap();
    let before = client.get("/v1/kv/keep/?recurse").unwrap().json();

    for server in &mut cluster.servers {
        assert!(server.stop().success(), "a clean stop exits with 0: {}", server.log());
    }
    for server in &mut cluster.servers {
        server.launch_again();
    }
    for server in &cluster.servers {
        server.wait_ready();
    }
    cluster.wait_voters(3);
    for server in &cluster.servers {
        let after = server.client().get("/v1/kv/keep/?recurse").unwrap().json();
        assert_eq!(after, before, "keys, flags and indexes as they were");
    }
    // The instance that was registered by API still exists with its status, and its agent still
    // manages its check.
    let healthy = client.get("/v1/health/service/api?passing").unwrap().json();
    assert_eq!(healthy.as_array().map(Vec::len), Some(1), "{healthy}");
    assert_eq!(client.put("/v1/agent/check/fail/service:api-1", "").unwrap().status, 200);
    eventually("the check has the status that the app set", TIMEOUT, || {
        let checks = client.get("/v1/health/checks/api")?.json();
        if checks[0]["Status"] == "critical" { Ok(()) } else { Err(checks.to_string()) }
    });
}

#[test]
fn a_lone_server_killed_in_the_middle_of_writes_keeps_what_it_acknowledged() {
    let mut server = Agent::start(AgentSpec::server("alone"));
    for round in 0..3 {
        let prefix = format!("round-{round}/");
        let load = Load::start(&prefix, &[server.spec.loopback.http()], 500);
        load.wait_for_writes(100);
        server.kill();
        let tally = load.stop();
        server.start_again();
        let found = keys(&server.client(), &prefix, "").unwrap();
        expect_all(&found, tally.acknowledged.iter().copied()).unwrap();
    }
}

/// An strace process that makes all `fsync` and `fdatasync` calls of an agent fail with `EIO`. It
/// is killed when this is dropped.
struct FailingSyncs(Child);

impl FailingSyncs {
    fn of(agent: &Agent) -> FailingSyncs {
        let pid = agent.pid().to_string();
        let tracer = Command::new("strace")
            .args(["-f", "-qq", "-e", "trace=fdatasync,fsync"])
            .args(["-e", "inject=fdatasync,fsync:error=EIO", "-p", &pid])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let tracer = FailingSyncs(tracer);
        eventually("strace is attached to every thread", TIMEOUT, || {
            for task in fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
                let status = fs::read_to_string(task.unwrap().path().join("status"));
                let status = status.map_err(|error| error.to_string())?;
                if status.lines().any(|line| line == "TracerPid:\t0") {
                    return Err(status);
                }
            }
            Ok(())
        });
        tracer
    }
}

impl Drop for FailingSyncs {
    fn drop(&mut self) {
        // strace has already ended if its agent has.
        let _ = send_signal("-TERM", self.0.id());
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs namespaces and strace"]
fn a_failed_sync_stops_the_agent_without_acknowledging_writes_in_flight() {
    if !sandbox::enter() {
        return;
    }
    let mut server = Agent::start(AgentSpec::server("failing"));
    let client = server.client();
    assert_eq!(client.put("/v1/kv/before", "v").unwrap().text().trim(), "true");
    let tracer = FailingSyncs::of(&server);
    if let Ok(answer) = client.put("/v1/kv/pending", "v") {
        assert_ne!(answer.status, 200, "{}", answer.text());
    }
    assert_eq!(server.ended().code(), Some(1), "{}", server.log());
    drop(tracer);
    let log = server.log();
    let line = log.lines().find(|line| line.contains("write-ahead log failed"));
    let line = line.unwrap_or_else(|| panic!("{log}"));
    let wal = server.path("data").join("wal").display().to_string();
    assert!(line.contains("ERROR") && line.contains(&wal) && line.contains("os error 5"), "{line}");
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("log cannot be written any more"), "{last}");
    server.start_again();
    assert_eq!(client.get("/v1/kv/before?raw").unwrap().text(), "v");
}
