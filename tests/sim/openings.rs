//! The first fault of a run, which is aimed at a moment that random faults rarely hit.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;

use remora_cluster::RaftRole;
use remora_lifecycle::rng::Rng;

use super::faults::{self, Fault, millis};
use super::run::{TICK, World};

/// Duration of a leader's isolation, in milliseconds. It is long enough for the others to elect a
/// leader, and then to expire the leases that were kept alive through the isolated one.
const ISOLATION: Range<u64> = 3800..4300;
/// Time for the grant of a lease.
const GRANT_TIME: Duration = Duration::from_millis(200);

/// Injects the first fault into a healthy cluster. Seeds take turns at the openings, so any five
/// consecutive seeds have them all. The fault may still be active when this returns.
pub fn play(world: &mut World, seed: u64) -> Result<(), String> {
    world.until("a leader", |world| world.leader().is_some())?;
    let leader = world.leader().ok_or("there is no leader")?;
    match seed % 5 {
        0 => replace_newest_member(world),
        2 => cut_power_after_vote(world, leader)?,
        4 => cut_power_during_writes(world),
        _ => depose_leader(world, leader)?,
    }
    Ok(())
}

/// Isolates the leader, with or without an edge, while clients on its side read and keep leases
/// alive. It must acknowledge neither, and must not expire the leases of the other side.
fn depose_leader(world: &mut World, leader: usize) -> Result<(), String> {
    let edge = world.hosts.iter().position(|host| !host.is_server());
    let mut side = vec![leader];
    side.extend(edge.filter(|_| Rng.random_bool(0.5)));
    for host in 0..world.hosts.len() {
        world.leases.keep_alive_through(host, world.now);
    }
    world.pass(GRANT_TIME)?;
    let hold = millis(ISOLATION);
    faults::inject(world, Fault::Split(side), hold);
    world.clients.reader_host = Some(leader);
    world.pass(hold)?;
    world.clients.reader_host = None;
    Ok(())
}

/// Causes an election. A voter loses power as soon as it has voted, for itself or for another one,
/// and restarts at once. It must remember its vote.
fn cut_power_after_vote(world: &mut World, leader: usize) -> Result<(), String> {
    let status = |world: &World, host: usize| world.hosts[host].cluster_status();
    let term = |world: &World, host: usize| status(world, host).map(|status| status.term);
    let mut voters = faults::followers(world);
    voters.retain(|host| status(world, *host).is_some_and(|it| it.raft == Some(RaftRole::Voter)));
    if voters.is_empty() {
        return Err("there is no other voter".to_owned());
    }
    let voter = voters[Rng.random_range(0..voters.len())];
    let before = term(world, voter);
    let hold = millis(ISOLATION);
    let end = world.now + hold;
    faults::inject(world, Fault::Isolate(leader), hold);
    while term(world, voter) == before && world.now < end {
        world.pass(TICK)?;
    }
    faults::inject(world, Fault::PowerLoss(voter), millis(4..40));
    Ok(())
}

/// All servers lose power while each of them waits for a sync. No acknowledged write may be lost.
fn cut_power_during_writes(world: &mut World) {
    let sync = millis(100..300);
    faults::inject(world, Fault::BlackoutDuringWrites(sync), sync + millis(0..300));
}

/// The member with the highest id loses its identity, and joins again. It must get a new id.
fn replace_newest_member(world: &mut World) {
    let newest = world.hosts.iter().max_by_key(|host| host.cluster_status().map(|it| it.id));
    let Some(host) = newest else { return };
    // An edge keeps nothing on its disk.
    let fault =
        if host.is_server() { Fault::Wipe(host.index) } else { Fault::PowerLoss(host.index) };
    faults::inject(world, fault, millis(200..1000));
}
