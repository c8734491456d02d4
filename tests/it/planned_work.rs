//! Restarts, transfers of the leadership and rolling updates are invisible to clients.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Cluster, JoinToken, Load, eventually, run_ok};

use crate::edge_policies::RestrictedCluster;
use crate::server_faults::start_relay;

const TIMEOUT: Duration = Duration::from_secs(60);

fn status(agent: &Agent) -> Value {
    agent.client().get("/status").unwrap().json()
}

pub fn wait_for_startup_probe(server: &Agent, expected: &str) {
    eventually(&format!("the probe says {expected:?}"), TIMEOUT, || {
        let text = server.client().get("/readyz?startup")?.text();
        if text.starts_with(expected) || text.contains(&format!("[-]{expected}")) {
            Ok(())
        } else {
            Err(text)
        }
    });
}

/// Restarts an agent while the others take writes, of which none may fail.
fn restart_under_load(agent: &mut Agent, others: &[String]) {
    let load = Load::start("load/", others, 500);
    load.wait_for_writes(30);
    assert!(agent.stop().success());
    load.wait_for_writes(30);
    let tally = load.stop();
    assert!(tally.failures.is_empty(), "at the stop of {}: {:?}", agent.spec.name, tally.failures);
    agent.start_again();
    wait_for_startup_probe(agent, "ok");
}

/// Starts an edge with policies, which forwards all requests about keys to a server. Returns it
/// with the management token.
pub fn start_restricted_edge(cluster: &Cluster) -> (Agent, String) {
    let (spec, manager) = restricted_edge(cluster);
    (Agent::start(spec), manager)
}

pub fn restricted_edge(cluster: &Cluster) -> (AgentSpec, String) {
    let server = &cluster.servers[0];
    let manager = run_ok(server, "remora acl bootstrap | sed -n 's/^SecretID: *//p'");
    let client = server.client().with_token(manager.trim());
    let policy = json!({ "Name": "web", "Rules": r#"key "web" { policy = "read" }"# });
    assert_eq!(client.put("/v1/acl/policy", policy.to_string()).unwrap().status, 200);
    let token = run_ok(server, &format!("remora join-token --policy web --token {manager}"));
    let token = JoinToken::parse(&token);
    let spec = AgentSpec { token, ..AgentSpec::edge("restricted", cluster.peers()) };
    (spec, manager.trim().to_owned())
}

#[test]
fn a_restart_of_a_server_or_a_relay_fails_no_write_at_other_agents() {
    let acls = "acl: { enabled: true, default_policy: allow }";
    let mut cluster = Cluster::with(3, |_, spec| spec.with(acls));
    let mut relay = start_relay(&cluster);
    let edge = Agent::start(AgentSpec::edge("edge", vec![relay.spec.loopback.peer()]));
    let (restricted, _) = start_restricted_edge(&cluster);
    let agents = cluster.servers.iter().chain([&relay, &edge, &restricted]);
    let addresses: Vec<String> = agents.map(|it| it.spec.loopback.http()).collect();
    let except = |at: usize| [&addresses[..at], &addresses[at + 1..]].concat();
    assert_eq!(status(&edge)["upstream"], relay.spec.loopback.peer());
    restart_under_load(&mut relay, &except(3));
    let first = cluster.leader();
    for at in (0..3).map(|offset| (first + offset) % 3) {
        restart_under_load(&mut cluster.servers[at], &except(at));
    }
}

#[test]
fn a_transfer_to_a_dead_voter_is_refused_on_every_route() {
    let mut cluster = Cluster::of(3);
    let at = cluster.leader();
    cluster.servers[(at + 1) % 3].kill();
    let (leader, dead) = (&cluster.servers[at], &cluster.servers[(at + 1) % 3].spec.name);
    let client = leader.client();
    let id_in = |rows: &Value, name: &str| {
        rows.as_array().unwrap().iter().find(|row| row[name] == **dead).unwrap()["ID"].clone()
    };
    let members = client.post("/v3/cluster/member/list", "{}").unwrap().json();
    let servers = client.get("/v1/operator/raft/configuration").unwrap().json();
    let consul_id = id_in(&servers["Servers"], "Node");
    let consul = format!("/v1/operator/raft/transfer-leader?id={}", consul_id.as_str().unwrap());
    let etcd = json!({ "targetID": id_in(&members["members"], "name") });
    let term = status(leader)["term"].clone();
    for (path, body, expected) in [
        ("/admin/servers/transfer-leader", json!({ "id": dead }), "unreachable"),
        (&consul, json!({}), "unreachable"),
        ("/v3/maintenance/transfer-leadership", etcd, "bad leader transferee"),
    ] {
        let answer = client.post(path, body.to_string()).unwrap();
        assert!(answer.status >= 400 && answer.text().contains(expected), "{}", answer.text());
    }
    assert_eq!(status(leader)["term"], term);
}

#[test]
fn an_updated_server_holds_the_update_while_another_voter_is_down() {
    let mut cluster = Cluster::of(3);
    assert!(cluster.servers[2].stop().success());
    cluster.servers[0].kill();
    cluster.servers[2].start_again();
    wait_for_startup_probe(&cluster.servers[2], "failure_tolerance failed: only 2 of 3");
    assert!(cluster.servers[2].path("data/restarting").exists());

    cluster.servers[0].start_again();
    wait_for_startup_probe(&cluster.servers[2], "ok");
    eventually("the mark is removed", TIMEOUT, || {
        let exists = cluster.servers[2].path("data/restarting").exists();
        if exists { Err("it exists".to_owned()) } else { Ok(()) }
    });
}

#[test]
fn a_pod_that_keeps_its_revision_does_not_wait_for_a_voter_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let revision = dir.path().join("revision");
    std::fs::write(&revision, "1").unwrap();
    let before = format!("export POD_REVISION=$(cat {})", revision.display());
    let mut cluster = Cluster::with(3, |_, spec| AgentSpec { before: before.clone(), ..spec });
    cluster.servers[0].kill();
    let restart = |server: &mut Agent, expected| {
        // Only a server with a leader leaves a mark.
        eventually("a leader is elected", TIMEOUT, || {
            let status = server.client().get("/readyz")?.status;
            if status == 200 { Ok(()) } else { Err(format!("status {status}")) }
        });
        assert!(server.stop().success());
        server.start_again();
        wait_for_startup_probe(server, expected);
    };
    let server = &mut cluster.servers[2];
    restart(server, "ok");
    eventually("the mark is removed", TIMEOUT, || {
        if server.path("data/restarting").exists() { Err("it exists".to_owned()) } else { Ok(()) }
    });

    // A further restart does not release the update.
    std::fs::write(&revision, "2").unwrap();
    for _ in 0..2 {
        restart(server, "failure_tolerance failed");
    }
}

#[test]
fn without_a_leader_only_a_server_that_is_not_being_updated_passes_its_startup_probe() {
    let mut cluster = Cluster::with(5, |_, spec| spec.with_cluster("voters: 5"));
    assert!(cluster.servers[4].stop().success());
    cluster.servers[..4].iter_mut().for_each(Agent::kill);
    let [.., crashed, updated] = &mut cluster.servers[..] else { panic!() };
    // It starts first, so its wait is over when that of the other one is.
    updated.launch_again();
    wait_for_startup_probe(updated, "linearizable_read");
    crashed.launch_again();
    wait_for_startup_probe(crashed, "ok");
    assert_eq!(updated.client().get("/readyz?startup").unwrap().status, 503);
}

#[test]
fn a_forwarded_waiter_for_a_lock_outlasts_the_restart_of_its_server() {
    let RestrictedCluster { mut server, edge, app, .. } = RestrictedCluster::start_with(|it| it);
    let client = edge.client().with_token(&app);
    let call = |path: &str, body: Value| client.post(path, body.to_string()).unwrap().json();
    let lock = || {
        let lease = call("/v3/lease/grant", json!({ "TTL": 600 }))["ID"].clone();
        call("/v3/lock/lock", json!({ "name": BASE64_STANDARD.encode("web/job"), "lease": lease }))
    };
    let held = lock();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(lock);
        eventually("it waits", TIMEOUT, || {
            let keys = client.get("/v1/kv/web/job/?keys")?.json();
            if keys.as_array().map(Vec::len) == Some(2) { Ok(()) } else { Err(keys.to_string()) }
        });
        assert!(server.stop().success());
        server.start_again();
        call("/v3/lock/unlock", json!({ "key": held["key"] }));
        let granted = waiter.join().unwrap();
        assert!(granted["key"].is_string(), "{granted}");
    });
}
