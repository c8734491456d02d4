//! Scenarios: a leadership transfer takes one election, and one that fails is an ordinary failover.

use std::time::Duration;

use remora_cluster::AdminRequest;

use super::delays::Delays;
use super::failover::{run, term};
use super::faults::{self, Fault};
use super::run::World;

/// Delays that make an election last for a good part of the leader's lease, so that a timer which
/// can interrupt an election does so in most attempts.
const SLOW_ELECTIONS: [Delays; 2] = [
    Delays { latency: Duration::from_millis(100), ..Delays::FAST },
    Delays { sync: Duration::from_millis(150), ..Delays::FAST },
];

/// Returns the pauses before five attempts, which then meet the servers' timers in different phases.
fn pauses() -> impl Iterator<Item = Duration> {
    (0..5).map(|attempt| Duration::from_millis(4000 + 200 * attempt))
}

/// Asks the host `from` to make the host `to` the leader, and waits for the result.
pub fn transfer(world: &mut World, from: usize, to: usize) -> Result<(), String> {
    let id = world.hosts[to].cluster_status().ok_or("a server does not run")?.id;
    let transferred = world.perform_on(from, "the transfer", |cluster| async move {
        cluster.admin_request(AdminRequest::TransferLeader(Some(id))).await
    })?;
    transferred.map(drop).map_err(|error| error.to_string())
}

/// Restarts the server that is down, and waits until it has caught up.
fn restart(world: &mut World) -> Result<(), String> {
    faults::heal(world);
    world.until("the server has caught up", World::is_complete)
}

#[test]
fn no_voter_competes_with_the_transferee() {
    for (voters, delays) in [3, 5].into_iter().flat_map(|n| SLOW_ELECTIONS.map(|slow| (n, slow))) {
        run(voters, delays, |world, mut leader| {
            for pause in pauses() {
                world.pass(pause)?;
                let (before, transferee) = (term(world), faults::followers(world)[0]);
                transfer(world, leader, transferee)?;
                // A competing election could still be on its way.
                world.pass(Duration::from_secs(1))?;
                assert_eq!((world.leader(), term(world)), (Some(transferee), before + 1));
                leader = transferee;
            }
            Ok(())
        });
    }
}

#[test]
fn a_stopping_leader_is_replaced_in_one_election() {
    for delays in SLOW_ELECTIONS {
        run(3, delays, |world, _| {
            for pause in pauses() {
                world.pass(pause)?;
                let (before, leader) = (term(world), world.leader().ok_or("there is no leader")?);
                faults::inject(world, Fault::Restart(leader), Duration::ZERO);
                world.until("the leader has exited", |world| !world.hosts[leader].is_running())?;
                restart(world)?;
                assert_eq!(term(world), before + 1, "there was more than one election");
            }
            Ok(())
        });
    }
}

#[test]
fn a_transferee_that_dies_during_its_election_is_replaced_like_a_silent_leader() {
    let delays = Delays { latency: Duration::from_millis(50), ..Delays::FAST };
    run(3, delays, |world, _| {
        for pause in pauses() {
            world.pass(pause)?;
            let leader = world.leader().ok_or("there is no leader")?;
            let transferee = faults::followers(world)[0];
            let id = world.hosts[transferee].cluster_status().ok_or("a server does not run")?.id;
            let cluster = world.hosts[leader].cluster().cloned().ok_or("the leader is down")?;
            world.hosts[leader].spawn(async move {
                drop(cluster.admin_request(AdminRequest::TransferLeader(Some(id))).await);
            });
            world.until("the leader steps down", |world| world.leader() != Some(leader))?;
            assert_eq!(world.leader(), None, "the transferee has already won");
            world.crash(transferee, true);
            let died = world.now;
            world.until("another one leads", |world| world.leader().is_some())?;
            // The lease, a turn for each voter, and the round trips of the pre-vote and the vote.
            let took = world.now - died;
            assert!(took < Duration::from_millis(1500), "the election took {took:?}");
            restart(world)?;
        }
        Ok(())
    });
}
