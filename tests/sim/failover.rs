//! Scenarios: a killed leader is replaced before its lease ends, and one on flaky links stays.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use remora_model::LeaseId;
use remora_state::Command;

use super::delays::Delays;
use super::faults;
use super::run::World;

/// Longest outage after an early election. The leader's lease alone takes at least 900 ms.
const EARLY: Duration = Duration::from_millis(400);
/// Time in which a leader reconnects to a follower, even at round trips of 300 ms.
const RECONNECT: Duration = Duration::from_secs(3);

/// Runs a scenario on a cluster of voters and an edge. The scenario receives the leader.
pub fn run(voters: u8, delays: Delays, scenario: fn(&mut World, usize) -> Result<(), String>) {
    let run = move || {
        let mut world = World::with_voters(7, voters);
        world.set_delays(delays);
        world.bootstrap()?;
        // The followers learn that the last change of voters is committed.
        world.pass(Duration::from_secs(1))?;
        let leader = world.leader().ok_or("there is no leader")?;
        scenario(&mut world, leader)
    };
    std::thread::spawn(run).join().unwrap().unwrap();
}

/// Stops the clients. A follower whose log lags behind could not win an election anyway.
fn stop_clients(world: &mut World) -> Result<(), String> {
    world.clients.open = false;
    world.until("no operation is in flight", |world| world.clients.are_idle())
}

/// Returns the highest term of any running host.
pub fn term(world: &World) -> u64 {
    let statuses = world.hosts.iter().filter_map(|host| host.cluster_status());
    statuses.map(|cluster_status| cluster_status.term).max().unwrap()
}

/// Asserts that a write through each running host succeeds within `EARLY`.
fn assert_writes_resume(world: &mut World) -> Result<(), String> {
    let began = world.now;
    let pending = Arc::new(AtomicUsize::new(0));
    for host in &world.hosts {
        let Some(cluster) = host.cluster().cloned() else { continue };
        let id = LeaseId((1 << 40) + i64::try_from(host.index).unwrap());
        let grant = Command::LeaseGrant { id, ttl: Duration::from_secs(60) };
        let pending = pending.clone();
        pending.fetch_add(1, Ordering::SeqCst);
        host.spawn(async move {
            while cluster.propose(grant.clone()).await.is_err() {
                sleep(Duration::from_millis(5)).await;
            }
            pending.fetch_sub(1, Ordering::SeqCst);
        });
    }
    world.until("all hosts have written", |_| pending.load(Ordering::SeqCst) == 0)?;
    let outage = world.now - began;
    assert!(outage <= EARLY, "writes resumed after {outage:?}");
    Ok(())
}

/// Has a firewall reject the link between the leader and one follower after the other, for longer
/// than the lease. Each follower then has to stand by a leader that it had given up before.
fn reject_links_in_turn(world: &mut World, leader: usize) -> Result<(), String> {
    let before = term(world);
    for follower in faults::followers(world).repeat(2) {
        world.net.reject(leader, follower);
        world.pass(Duration::from_millis(1200))?;
        world.net.repair(leader, follower);
        world.net.repair(follower, leader);
        world.pass(RECONNECT)?;
        assert_eq!((world.leader(), term(world)), (Some(leader), before));
    }
    Ok(())
}

#[test]
fn a_killed_leader_is_replaced_early() {
    for voters in [3, 5] {
        run(voters, Delays::FAST, |world, leader| {
            let before = term(world);
            world.crash(leader, false);
            assert_writes_resume(world)?;
            assert_eq!(term(world), before + 1, "the votes were split");
            Ok(())
        });
    }
}

#[test]
fn a_killed_leader_is_replaced_early_if_its_listener_closes_last() {
    run(3, Delays::FAST, |world, leader| {
        world.hosts[leader].paused = true;
        for follower in faults::followers(world) {
            world.net.reset_connections(leader, follower);
        }
        world.pass(Duration::from_millis(20))?;
        world.crash(leader, false);
        assert_writes_resume(world)
    });
}

#[test]
fn a_voter_without_evidence_of_its_own_waits_for_the_lease() {
    run(3, Delays::FAST, |world, leader| {
        stop_clients(world)?;
        let before = term(world);
        world.net.cut(faults::followers(world)[0], leader);
        world.crash(leader, false);
        world.pass(Duration::from_millis(800))?;
        assert_eq!(term(world), before);
        // The failed early turns of the other voter do not delay the regular ones.
        world.pass(Duration::from_millis(450))?;
        assert!(world.leader().is_some());
        Ok(())
    });
}

#[test]
fn a_leader_stays_if_all_its_connections_are_reset() {
    run(3, Delays::FAST, |world, leader| {
        stop_clients(world)?;
        let before = term(world);
        for _ in 0..5 {
            for follower in faults::followers(world) {
                world.net.reset_connections(leader, follower);
            }
            // No multiple of the heartbeat interval, so that the resets hit different phases.
            world.pass(Duration::from_millis(730))?;
            assert_eq!((world.leader(), term(world)), (Some(leader), before));
        }
        Ok(())
    });
}

#[test]
fn a_leader_stays_if_one_link_after_the_other_is_rejected() {
    run(3, Delays::FAST, |world, leader| {
        stop_clients(world)?;
        reject_links_in_turn(world, leader)
    });
}

#[test]
fn a_distant_leader_survives_flaky_links_and_is_replaced_in_one_election() {
    let delays = Delays { latency: Duration::from_millis(150), ..Delays::FAST };
    run(3, delays, |world, leader| {
        stop_clients(world)?;
        let before = term(world);
        for follower in faults::followers(world) {
            world.net.reset_connections(leader, follower);
            world.pass(RECONNECT)?;
        }
        reject_links_in_turn(world, leader)?;
        let killed = world.now;
        world.crash(leader, false);
        world.until("another one leads", |world| world.leader().is_some())?;
        // The probe, the pre-vote and the vote take a round trip each. With the lease instead of
        // the probe, that would be at least 1.5 s.
        let took = world.now - killed;
        assert!(took < Duration::from_millis(1300), "the election took {took:?}");
        world.pass(RECONNECT)?;
        assert_eq!(term(world), before + 1, "there was more than one election");
        Ok(())
    });
}
