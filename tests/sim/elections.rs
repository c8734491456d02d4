//! Scenarios: frequent leader changes, distant hosts, slow disks.

use std::time::Duration;

use remora_model::LeaseId;

use super::delays::Delays;
use super::faults::{self, Fault};
use super::run::World;

const LEASE: LeaseId = LeaseId(1 << 40);
const TTL: Duration = Duration::from_secs(8);
/// Time for which each leader is isolated. It is long enough for the election of another.
const ISOLATION_TIME: Duration = Duration::from_secs(3);
/// Time for which the next leader stays before it is isolated, too.
const LEADER_TENURE: Duration = Duration::from_secs(2);
/// Time without a leader that each change may add to the lifetime of the lease.
const LEADERLESS_TIME: Duration = Duration::from_secs(2);

fn scenario() -> Result<(), String> {
    let mut world = World::begin(9);
    world.bootstrap()?;
    let (_, cluster) = world.grant([(LEASE, TTL)])?;
    drop(cluster);
    let (granted, mut leaders) = (world.now, 0);
    let lives = |world: &World| {
        let clusters = world.hosts.iter().filter_map(|host| host.cluster());
        clusters.into_iter().all(|cluster| cluster.snapshot().lease(LEASE).is_some())
    };
    while lives(&world) {
        if world.now - granted > 2 * TTL + LEADERLESS_TIME * leaders {
            return Err(format!("the lease has outlived {leaders} leaders"));
        }
        let leader = world.leader().ok_or("there is no leader")?;
        faults::inject(&mut world, Fault::Isolate(leader), ISOLATION_TIME);
        world.until("another one leads", |world| world.leader() != Some(leader))?;
        leaders += 1;
        world.pass(LEADER_TENURE)?;
        faults::heal(&mut world);
    }
    let early = world.now - granted < TTL;
    if early || leaders < 3 {
        Err(format!("the lease ended after {leaders} leaders"))
    } else {
        Ok(())
    }
}

#[test]
fn a_lease_expires_although_leaders_change_faster_than_its_ttl() {
    std::thread::spawn(scenario).join().unwrap().unwrap();
}

/// Kills the leader in a cluster with these delays. Returns an error unless another is elected in
/// time.
fn elects_successor(delays: Delays, within: Duration) -> Result<(), String> {
    let mut world = World::begin(4);
    world.set_delays(delays);
    world.bootstrap()?;
    let leader = world.leader().ok_or("there is no leader")?;
    let term = world.hosts[leader].cluster_status().ok_or("the leader does not run")?.term;
    world.pass(10 * LEADER_TENURE)?;
    let now = world.hosts[leader].cluster_status().ok_or("the leader has stopped")?.term;
    if now != term {
        return Err(format!("the leader did not stay: term {term}, then {now}"));
    }
    world.crash(leader, true);
    let gone = world.now;
    world.until("another one leads", |world| world.leader().is_some_and(|next| next != leader))?;
    let took = world.now - gone;
    if took > within { Err(format!("an election took {took:?}")) } else { Ok(()) }
}

#[test]
fn servers_on_two_continents_keep_their_leader_and_find_another_one() {
    let delays = Delays { latency: Duration::from_millis(150), ..Delays::FAST };
    let apart = move || elects_successor(delays, Duration::from_secs(5));
    std::thread::spawn(apart).join().unwrap().unwrap();
}

#[test]
fn servers_whose_syncs_take_a_second_elect_a_leader() {
    let delays = Delays { sync: Duration::from_secs(1), ..Delays::FAST };
    let slow = move || elects_successor(delays, Duration::from_secs(15));
    std::thread::spawn(slow).join().unwrap().unwrap();
}
