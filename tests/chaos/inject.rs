//! Injects each fault, and heals it.

use std::time::Duration;

use http::Method;

use remora_testkit::eventually;

use super::cluster::{Cluster, SERVERS};
use super::fault::{Fault, FaultSchedule};
use super::load::{Load, Shared};
use super::node::Node;

/// Time in which writes have to resume while a majority of the servers works.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum duration of a fault, even if the cluster recovers at once.
const MIN_FAULT_DURATION: Duration = Duration::from_millis(1000);
/// Number of writes that have to be acknowledged during a fault before it is healed.
const WRITES: u64 = 20;
/// Delay of each sync on a slow disk: far above the heartbeat interval and below the election
/// timeout.
const SLOW: &str = "delay_enter=120ms";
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
        Fault::WipedDisk => wipe(cluster, load, follower),
        Fault::NewAddresses => {
            cluster.nodes.iter().for_each(Node::request_shutdown);
            cluster.nodes.iter_mut().for_each(Node::wait_for_exit);
            cluster.move_all();
            start_all(cluster);
        }
    }
}

fn writes_without(cluster: &Cluster, i: usize) -> String {
    format!("writes go on without {}", cluster.nodes[i].name)
}

/// Waits for acknowledged writes during the fault.
fn wait_for_writes(load: &Load, what: String) {
    let from = load.shared.acknowledged();
    let begun = std::time::Instant::now();
    eventually(&what, RESUME_TIMEOUT, || {
        let since = load.shared.acknowledged() - from;
        if since >= WRITES && begun.elapsed() >= MIN_FAULT_DURATION {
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

fn rolling_restart(cluster: &mut Cluster, load: &Load) {
    for i in cluster.servers() {
        cluster.nodes[i].request_shutdown();
        cluster.nodes[i].wait_for_exit();
        cluster.launch(i);
        cluster.settle(load);
    }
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
    eventually("a sync fails", RESUME_TIMEOUT, || match cluster.nodes[i].injected() {
        0 => Err("none yet".to_owned()),
        _ => Ok(()),
    });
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
