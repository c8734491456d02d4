//! Rolling upgrade under load. The old agents run the program in `REMORA_BEFORE`
//! (scripts/test-upgrade), or by default the same program as the new ones.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::harness::{Agent, AgentSpec, Client, Cluster, Load, dig, eventually};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Writes that have to be acknowledged between one restart and the next.
const BETWEEN: usize = 100;

/// Waits until `BETWEEN` more writes of the load are acknowledged.
fn wait_for_writes(load: &Load, when: &str) {
    let before = load.tally().acknowledged.len();
    eventually(&format!("writes {when}"), TIMEOUT, || {
        let acknowledged = load.tally().acknowledged.len() - before;
        if acknowledged >= BETWEEN { Ok(()) } else { Err(format!("{acknowledged} acknowledged")) }
    });
}

/// Locks a key with a new session, which has a TTL of 15 s. The caller must renew it.
fn lock(client: &Client) -> String {
    let session = client.put("/v1/session/create", r#"{"TTL":"15s","NodeChecks":[]}"#).unwrap();
    let session = session.json()["ID"].as_str().unwrap().to_owned();
    let taken = client.put(&format!("/v1/kv/lock?acquire={session}"), "held").unwrap();
    assert_eq!(taken.text().trim(), "true");
    session
}

#[test]
fn agents_are_replaced_one_by_one_under_load() {
    let after = AgentSpec::server("any").program;
    let before = std::env::var_os("REMORA_BEFORE").map_or_else(|| after.clone(), PathBuf::from);
    let old = |spec| AgentSpec { program: before.clone(), ..spec };
    let mut cluster = Cluster::with(3, |_, spec| old(spec));
    let service = "services: [{ name: web, port: 80, tags: [v1] }]";
    let edge = AgentSpec::edge("edge", cluster.peers()).with(service);
    let mut edge = Agent::start(old(edge));
    let edge_ip = edge.spec.loopback.0;
    eventually("the service is found", TIMEOUT, || {
        let ports = dig(edge_ip, "web.service.remora", "SRV");
        if ports.len() == 1 { Ok(()) } else { Err(format!("{ports:?}")) }
    });

    let agents: Vec<String> =
        cluster.servers.iter().chain([&edge]).map(|agent| agent.spec.loopback.http()).collect();
    let session = lock(&edge.client());
    let done = Arc::new(AtomicBool::new(false));
    let renewing = thread::spawn({
        let (done, session, agents) = (done.clone(), session.clone(), agents.clone());
        move || {
            // An agent that is being replaced doesn't respond, so the next one gets the request.
            for agent in agents.iter().cycle() {
                if done.load(Ordering::Relaxed) {
                    return;
                }
                let _ = Client::new(agent).put(&format!("/v1/session/renew/{session}"), "");
                thread::sleep(Duration::from_millis(500));
            }
        }
    });

    let load = Load::start("load/", &agents, 200);
    wait_for_writes(&load, "before the upgrade");
    for at in 0..3 {
        let server = &mut cluster.servers[at];
        assert!(server.stop().success(), "{}", server.log());
        server.spec.program.clone_from(&after);
        server.start_again();
        cluster.wait_voters(3);
        wait_for_writes(&load, &format!("with {} of 3 servers replaced", at + 1));
        assert_eq!(dig(edge_ip, "web.service.remora", "SRV").len(), 1, "the old edge answers");
    }
    edge.stop();
    edge.spec.program.clone_from(&after);
    edge.start_again();
    wait_for_writes(&load, "with every agent replaced");
    let acknowledged = load.stop().acknowledged;
    done.store(true, Ordering::Relaxed);
    renewing.join().unwrap();

    for agent in cluster.servers.iter().chain([&edge]) {
        let (client, name) = (agent.client(), &agent.spec.name);
        eventually(&format!("{name} has every acknowledged write"), TIMEOUT, || {
            let keys = client.get("/v1/kv/load/?keys")?.json();
            let keys: std::collections::BTreeSet<u64> = (keys.as_array().ok_or("no keys")?)
                .iter()
                .map(|key| key.as_str().unwrap()["load/".len()..].parse().unwrap())
                .collect();
            let lost: Vec<u64> = acknowledged.difference(&keys).copied().collect();
            if lost.is_empty() { Ok(()) } else { Err(format!("lost {lost:?}")) }
        });
        let held = client.get("/v1/kv/lock").unwrap().json();
        assert_eq!(held[0]["Session"], session.as_str(), "{name} knows who holds the lock");
        assert!(!agent.log().contains("ERROR"), "{}", agent.log());
    }
    eventually("the service is found", TIMEOUT, || {
        let ports = dig(edge_ip, "web.service.remora", "SRV");
        if ports.len() == 1 { Ok(()) } else { Err(format!("{ports:?}")) }
    });
}
