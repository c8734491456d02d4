//! Injects each fault, and heals it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use http::Method;

use remora_testkit::{Client, eventually};

use super::cluster::{Cluster, SERVERS};
use super::fault::{Fault, FaultSchedule};
use super::load::{Load, Shared};
use super::node::PEERS;

/// Time in which writes have to resume while a majority of the servers works.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum duration of a fault, even if the cluster recovers at once.
const MIN_FAULT_DURATION: Duration = Duration::from_millis(1000);
/// Minimum duration of a fault that may keep heartbeats from the leader. It exceeds the default of
/// `cluster.presence_ttl`, after which a node fails.
const BEYOND_PRESENCE_TTL: Duration = Duration::from_secs(7);
/// Number of writes that have to be acknowledged during a fault before it is healed.
const WRITES: u64 = 20;
/// Delay of each sync on a slow disk: far above the heartbeat interval and below the election
/// timeout.
const SLOW: &str = "delay_enter=120ms";
/// Delay of each sync on a hung disk. It ends when strace detaches.
const HUNG: &str = "delay_enter=600s";
/// Pause between the requests at one agent while another one restarts.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
/// Size of a bulk value. A few of them make the log start another segment.
const BULK: usize = 400 * 1024;
const BULK_WRITES: usize = 8;
const AT_ONCE: usize = 8;

/// Injects a fault and heals it. The cluster is healthy before, but may still be recovering
/// afterwards.
pub fn inject(fault: Fault, cluster: &mut Cluster, load: &Load, schedule: &mut FaultSchedule) {
    let leader = cluster.leader(load);
    let follower = (leader + 1 + schedule.pick(2)) % 3;
    match fault {
        Fault::KillLeader => kill(cluster, load, leader),
        Fault::KillFollower => kill(cluster, load, follower),
        Fault::KillEdge => {
            let edge = cluster.edges().start + schedule.pick(cluster.edges().len());
            kill(cluster, load, edge);
        }
        Fault::PauseLeader => pause(cluster, load, leader),
        Fault::PauseFollower => pause(cluster, load, follower),
        Fault::KillAll => {
            for i in cluster.servers() {
                cluster.nodes[i].kill();
            }
            start_all(cluster);
        }
        Fault::IsolateLeader => {
            cut(cluster, load, |cluster, other| cluster.network.cut(leader, other), leader)
        }
        Fault::DeafLeader => {
            cut(
                cluster,
                load,
                |cluster, other| cluster.network.drop_packets(leader, other),
                leader,
            );
        }
        Fault::MuteLeader => {
            cut(
                cluster,
                load,
                |cluster, other| cluster.network.drop_packets(other, leader),
                leader,
            );
        }
        Fault::UnreachableLeader => close_port(cluster, load, leader, "drop"),
        Fault::RefusingLeader => close_port(cluster, load, leader, "reject with tcp reset"),
        Fault::FollowerWithoutEgress => {
            block_egress(cluster, load, follower, "reject with tcp reset");
        }
        Fault::LeaderWithoutEgress => block_egress(cluster, load, leader, "drop"),
        Fault::CutOneLink => {
            cluster.network.cut(leader, follower);
            wait_for_writes(load, writes_without(cluster, leader));
            cluster.network.heal();
        }
        Fault::RollingRestart => rolling_restart(cluster, load),
        Fault::FullDisk => fill(cluster, load),
        Fault::LeaderSyncFails => fail_sync(cluster, load, leader),
        Fault::FollowerSyncFails => fail_sync(cluster, load, follower),
        Fault::SlowLeaderDisk => {
            cluster.nodes[leader].trace(SLOW);
            wait_for_writes(load, writes_without(cluster, leader));
            cluster.nodes[leader].untrace();
        }
        Fault::HungLeaderDisk => hang_disk(cluster, load, leader),
        Fault::HungFollowerDisk => hang_disk(cluster, load, follower),
        Fault::WipedDisk => wipe(cluster, load, follower),
        Fault::NewAddresses => {
            cluster.stop_and_move(cluster.agents());
            start_all(cluster);
        }
        Fault::MovedServers => move_servers(cluster, load),
    }
}

fn writes_without(cluster: &Cluster, i: usize) -> String {
    format!("writes continue without {}", cluster.nodes[i].name)
}

/// Waits for acknowledged writes during the fault.
fn wait_for_writes(load: &Load, what: String) {
    wait_for_writes_until(load, what, Instant::now() + MIN_FAULT_DURATION);
}

/// Waits for acknowledged writes during a fault that lasts at least until `end`.
fn wait_for_writes_until(load: &Load, what: String, end: Instant) {
    let from = load.shared.acknowledged();
    eventually(&what, RESUME_TIMEOUT, || {
        let since = load.shared.acknowledged() - from;
        if since >= WRITES && Instant::now() >= end {
            Ok(())
        } else {
            Err(format!("{since} acknowledged"))
        }
    });
}

fn start_all(cluster: &mut Cluster) {
    for i in 0..cluster.nodes.len() {
        if !cluster.nodes[i].is_running() {
            cluster.launch(i);
        }
    }
}

fn kill(cluster: &mut Cluster, load: &Load, i: usize) {
    cluster.nodes[i].kill();
    wait_for_writes(load, writes_without(cluster, i));
    cluster.launch(i);
}

fn pause(cluster: &mut Cluster, load: &Load, i: usize) {
    cluster.nodes[i].pause();
    wait_for_writes(load, writes_without(cluster, i));
    cluster.nodes[i].resume();
}

/// Cuts the links between one server and every other server.
fn cut(cluster: &mut Cluster, load: &Load, link: impl Fn(&Cluster, usize), i: usize) {
    for other in cluster.servers().filter(|other| *other != i) {
        link(cluster, other);
    }
    wait_for_writes(load, writes_without(cluster, i));
    cluster.network.heal();
}

fn close_port(cluster: &Cluster, load: &Load, leader: usize, verdict: &str) {
    cluster.network.close_port(leader, PEERS, verdict);
    wait_for_takeover(cluster, load, leader);
    cluster.network.heal();
}

/// Keeps a server from connecting to the others, which must then keep one leader.
fn block_egress(cluster: &Cluster, load: &Load, faulty: usize, verdict: &str) {
    let healthy: Vec<usize> = cluster.servers().filter(|i| *i != faulty).collect();
    for other in &healthy {
        cluster.network.close_port_for(faulty, *other, PEERS, verdict);
    }
    cluster.wait_for_successor(load, faulty);
    let status = || eventually("a status", RESUME_TIMEOUT, || cluster.status(load, healthy[0]));
    let first_term = status()["term"].as_u64().unwrap();
    wait_for_takeover(cluster, load, faulty);
    // A busy machine may cause an election. A fault that repeats causes one or two per second.
    let terms = status()["term"].as_u64().unwrap() - first_term;
    assert!(terms <= 2, "the term rose by {terms} although two voters are connected");
    eventually("the status names the server and the direction", RESUME_TIMEOUT, || {
        let status = status();
        let mut members = status["members"].as_array().unwrap().iter();
        let member = members.find(|member| member["name"] == cluster.nodes[faulty].name).unwrap();
        let broken = member["cannot_connect_to"].as_array().unwrap().len();
        if broken == healthy.len() { Ok(()) } else { Err(member.to_string()) }
    });
    cluster.network.heal();
}

fn hang_disk(cluster: &mut Cluster, load: &Load, i: usize) {
    cluster.nodes[i].trace(HUNG);
    cluster.nodes[i].wait_for_call("sync(");
    wait_for_takeover(cluster, load, i);
    cluster.nodes[i].untrace();
}

/// Waits until the other agents work without a server that still runs. The count of acknowledged
/// writes would not show that, because a faulty leader may still serve its own clients.
fn wait_for_takeover(cluster: &Cluster, load: &Load, faulty: usize) {
    let end = Instant::now() + BEYOND_PRESENCE_TTL;
    cluster.wait_for_successor(load, faulty);
    cluster.wait_for_writes_at_others(load, faulty);
    wait_for_writes_until(load, writes_without(cluster, faulty), end);
}

/// Moves the servers. The edges cannot reach the new addresses at first, as behind a DNS cache.
fn move_servers(cluster: &mut Cluster, load: &Load) {
    cluster.stop_and_move(cluster.servers());
    for server in cluster.servers() {
        for edge in cluster.edges() {
            cluster.network.drop_packets(server, edge);
        }
    }
    start_all(cluster);
    // The TTL of the edges' nodes starts with the new leader's term.
    cluster.leader(load);
    let end = Instant::now() + BEYOND_PRESENCE_TTL;
    wait_for_writes_until(load, "writes continue at the new addresses".to_owned(), end);
    cluster.network.heal();
}

fn rolling_restart(cluster: &mut Cluster, load: &Load) {
    for i in cluster.servers() {
        let done = Arc::new(AtomicBool::new(false));
        let mut probes = Vec::new();
        for other in cluster.agents().filter(|other| *other != i) {
            let (client, done) = (Client::new(&load.shared.authority(other)), done.clone());
            probes.push((other, thread::spawn(move || probe(&client, &done))));
        }
        cluster.nodes[i].request_shutdown();
        cluster.nodes[i].wait_for_exit();
        cluster.launch(i);
        cluster.settle(load);
        done.store(true, Ordering::Relaxed);
        for (other, thread) in probes {
            if let Err(why) = thread.join().unwrap() {
                let (restarted, other) = (&cluster.nodes[i].name, &cluster.nodes[other].name);
                panic!("a clean restart of {restarted} failed a request at {other}: {why}");
            }
        }
    }
}

/// Writes and reads until `done` is set or a request fails. The clients of the load cannot check
/// this: their short timeouts fail requests on purpose.
fn probe(client: &Client, done: &AtomicBool) -> Result<(), String> {
    while !done.load(Ordering::Relaxed) {
        for (method, body) in [("PUT", Some(b"probe".as_slice())), ("GET", None)] {
            let answer = client.request(method, "/v1/kv/probe", body)?;
            if answer.status != 200 {
                return Err(format!("{method}: {}: {}", answer.status, answer.text()));
            }
        }
        thread::sleep(PROBE_PAUSE);
    }
    Ok(())
}

/// Fills the disk of one server. The other servers must accept writes, and the full one must still
/// serve stale reads.
fn fill(cluster: &mut Cluster, load: &Load) {
    let small = cluster.small_disk();
    cluster.nodes[small].fill();
    let value = "b".repeat(BULK);
    let agent = load.shared.authority((small + 1) % SERVERS);
    for n in 0..BULK_WRITES {
        eventually("bulk is written", RESUME_TIMEOUT, || {
            load.run(bulk(&load.shared, &agent, n, &value))
        });
    }
    wait_for_writes(load, writes_without(cluster, small));
    // The full server still serves stale reads.
    let path = format!("/v1/kv/{}?recurse&stale", super::clients::PREFIX);
    let full = load.shared.authority(small);
    let read = load.shared.http.send_with_timeout(Method::GET, &full, &path, "", RESUME_TIMEOUT);
    let answer = load.run(read);
    answer.map_err(|why| why.to_string()).and_then(|answer| answer.ok_json()).unwrap();
    cluster.nodes[small].unfill();
}

/// Writes several large values concurrently.
async fn bulk(shared: &Shared, agent: &str, n: usize, value: &str) -> Result<(), String> {
    let write = |key| {
        let path = format!("/v1/kv/bulk/{key}");
        let value = value.to_owned();
        let http = &shared.http;
        async move { http.send_with_timeout(Method::PUT, agent, &path, value, RESUME_TIMEOUT).await }
    };
    for answer in futures::future::join_all((0..AT_ONCE).map(write)).await {
        answer
            .map_err(|why| why.to_string())?
            .ok_json()
            .map_err(|why| format!("bulk {n}: {why}"))?;
    }
    Ok(())
}

/// Makes a sync fail, and restarts the server, which must not acknowledge anything after a failed
/// sync.
fn fail_sync(cluster: &mut Cluster, load: &Load, i: usize) {
    cluster.nodes[i].trace("error=EIO");
    cluster.nodes[i].wait_for_call("(INJECTED)");
    wait_for_writes(load, writes_without(cluster, i));
    cluster.nodes[i].kill();
    cluster.launch(i);
}

fn wipe(cluster: &mut Cluster, load: &Load, i: usize) {
    cluster.nodes[i].kill();
    cluster.nodes[i].wipe();
    wait_for_writes(load, writes_without(cluster, i));
    cluster.launch(i);
}
