//! Replaces the agents of a cluster one by one, under load.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Client, Cluster, Load, dig, eventually, paths};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Writes that have to be acknowledged between one restart and the next.
const BETWEEN: usize = 100;

/// The address of the external service `db`, which does not depend on any agent.
const DB: &str = "192.0.2.7";

/// Lookups of `db` at one agent, by DNS and HTTP. None may fail while other agents are replaced.
struct Lookups {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Lookups {
    fn start(agent: &Agent) -> Lookups {
        let ip = agent.spec.loopback.0;
        let client = agent.client();
        let name = agent.spec.name.clone();
        let (stop, stopped) = mpsc::channel::<()>();
        let thread = thread::spawn(move || {
            loop {
                assert_eq!(dig(ip, "db.service.remora", "A"), [DB], "DNS at {name}");
                let found = client.get("/v1/health/service/db?passing&stale").unwrap();
                assert_eq!(found.status, 200, "HTTP at {name}: {}", found.text());
                assert_eq!(found.json()[0]["Node"]["Address"], DB, "HTTP at {name}");
                let pause = stopped.recv_timeout(Duration::from_millis(100));
                if pause == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        });
        Lookups { stop, thread }
    }

    fn finish(self) {
        drop(self.stop);
        self.thread.join().expect("every lookup succeeds");
    }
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
#[ignore = "needs dig"]
fn a_rolling_restart_under_load_loses_nothing() {
    replace_agents(paths::program().into());
}

#[test]
#[ignore = "tests/upgrade/run runs it with each release in REMORA_BEFORE"]
fn an_upgrade_from_a_release_under_load_loses_nothing() {
    let before = PathBuf::from(std::env::var_os("REMORA_BEFORE").expect("REMORA_BEFORE is unset"));
    replace_agents(before);
}

/// Starts a cluster of the program `before`, and replaces each agent with the tested program.
fn replace_agents(before: PathBuf) {
    let after = PathBuf::from(paths::program());
    let old = |spec| AgentSpec { program: before.clone(), ..spec };
    let mut cluster = Cluster::with(3, |_, spec| old(spec));
    let service = "services: [{ name: web, port: 80, tags: [v1] }]";
    let edge = AgentSpec::edge("edge", cluster.peers()).with(service);
    let mut edge = Agent::start(old(edge));
    let edge_ip = edge.spec.loopback.0;
    // The edge's presence lasts 5 s, which a loaded machine can miss. Its service then returns.
    let wait_for_web = || {
        eventually("the service is found", TIMEOUT, || {
            let ports = dig(edge_ip, "web.service.remora", "SRV");
            if ports.len() == 1 { Ok(()) } else { Err(format!("{ports:?}")) }
        });
    };
    wait_for_web();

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

    let db = format!(r#"{{"Node":"outside","Address":"{DB}","Service":{{"Service":"db"}}}}"#);
    assert_eq!(edge.client().put("/v1/catalog/register", db).unwrap().status, 200);
    let mut lookups = Vec::new();
    for agent in cluster.servers.iter().chain([&edge]) {
        eventually("every agent knows the external service", TIMEOUT, || {
            let found = dig(agent.spec.loopback.0, "db.service.remora", "A");
            if found == [DB] { Ok(()) } else { Err(format!("{found:?}")) }
        });
        lookups.push(Lookups::start(agent));
    }

    let load = Load::start("load/", &agents, 200);
    load.wait_for_writes(BETWEEN);
    for at in 0..3 {
        let server = &mut cluster.servers[at];
        lookups.remove(at).finish();
        assert!(server.stop().success(), "{}", server.log());
        server.spec.program.clone_from(&after);
        server.start_again();
        lookups.insert(at, Lookups::start(server));
        cluster.wait_voters(3);
        load.wait_for_writes(BETWEEN);
        wait_for_web();
    }
    lookups.remove(3).finish();
    edge.stop();
    edge.spec.program.clone_from(&after);
    edge.start_again();
    lookups.push(Lookups::start(&edge));
    load.wait_for_writes(BETWEEN);
    lookups.into_iter().for_each(Lookups::finish);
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
    wait_for_web();
}
