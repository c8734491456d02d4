//! Scenario: the quorum is lost just before a lease ends, and returns much later.

use std::time::Duration;

use remora_cluster::RaftRole;
use remora_model::LeaseId;

use super::faults;
use super::run::World;

/// The expiry of this lease is proposed while the leader still believes to have a quorum.
const FIRST: LeaseId = LeaseId(1 << 40);
/// This lease would expire while there is no quorum.
const SECOND: LeaseId = LeaseId((1 << 40) + 1);
const TTL: Duration = Duration::from_secs(10);
const LATER: Duration = Duration::from_secs(1);
/// The followers stop this long before the first lease expires.
const STOP_BEFORE_EXPIRY: Duration = Duration::from_millis(50);
const OUTAGE: Duration = Duration::from_secs(8);

fn scenario() -> Result<(), String> {
    let mut world = World::begin(3);
    world.bootstrap()?;
    // The leader waits for one expiry before it proposes the next, so no other may be due.
    world.clients.open = false;
    world.until("the clients' leases end", |world| world.leases.left().is_empty())?;
    let (leader, cluster) = world.grant([(SECOND, TTL + LATER), (FIRST, TTL)])?;
    world.pass(TTL - STOP_BEFORE_EXPIRY)?;
    let followers = faults::followers(&world);
    let votes = |host: &usize| {
        let cluster_status = world.hosts[*host].cluster_status();
        cluster_status.is_some_and(|cluster_status| cluster_status.raft == Some(RaftRole::Voter))
    };
    let voter = followers.iter().copied().find(votes).ok_or("there is no other voter")?;
    let term = cluster.cluster_status().term;
    followers.iter().for_each(|host| world.crash(*host, false));
    world.pass(OUTAGE)?;
    let has = |id| cluster.snapshot().lease(id).is_some();
    assert!(has(FIRST) && has(SECOND), "nothing is decided without a quorum");
    world.boot(voter);
    let back = world.now;
    world.until("the first one ends", |_| !has(FIRST))?;
    // If its expiry had not been in the log, its TTL would have started again, too.
    assert!(world.now - back < TTL);
    world.pass(LATER)?;
    assert_eq!((world.leader(), cluster.cluster_status().term), (Some(leader), term));
    assert!(has(SECOND), "no keep-alive was possible without a quorum");
    world.until("the second one ends in its time", |_| !has(SECOND))
}

#[test]
fn a_ttl_restarts_when_a_lost_quorum_returns() {
    std::thread::spawn(scenario).join().unwrap().unwrap();
}
