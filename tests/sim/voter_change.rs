//! Scenario: a change of voters stops after its first half.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use remora_model::LeaseId;
use remora_state::Command;

use super::faults::{self, Fault};
use super::run::World;

/// Time that the other servers need for a write. Meanwhile the first half of the change has no
/// quorum.
const SLOW: Duration = Duration::from_millis(300);
/// Longer than any timeout of a change of voters.
const BEYOND_TIMEOUT: Duration = Duration::from_secs(7);
/// Time for a stopping leader to finish the change.
const SETTLING: Duration = Duration::from_secs(3);

fn all_vote(world: &World) -> bool {
    let mut statuses = world.hosts.iter().map(|host| host.cluster_status());
    statuses.all(|cluster_status| cluster_status.is_some_and(|s| s.synced && s.voters.len() == 3))
}

/// Interrupts a change of voters with `interrupt`. Then checks that the other servers accept writes
/// without the first one.
fn scenario(interrupt: fn(&mut World) -> Result<(), String>) -> Result<(), String> {
    let mut world = World::begin(3);
    (0..world.hosts.len()).for_each(|host| world.boot(host));
    world.until("the first one leads", |world| world.leader() == Some(0))?;
    world.until("the others are learners", |world| {
        world.hosts.iter().all(|host| host.cluster_status().is_some_and(|status| status.synced))
    })?;
    let membership = |world: &World| world.hosts[0].cluster_status().map(|it| it.membership);
    let before = membership(&world);
    let slow = Fault::SlowDisk(faults::followers(&world), SLOW);
    faults::inject(&mut world, slow, BEYOND_TIMEOUT);
    world.until("the change of voters has begun", |world| membership(world) != before)?;
    interrupt(&mut world)?;
    world.crash(0, true);
    let taken = Arc::new(AtomicBool::new(false));
    let (cluster, done) =
        (world.hosts[1].cluster().cloned().ok_or("host 1 does not run")?, taken.clone());
    world.hosts[1].spawn(async move {
        let grant = Command::LeaseGrant { id: LeaseId(1 << 40), ttl: BEYOND_TIMEOUT };
        while cluster.propose(grant.clone()).await.is_err() {
            sleep(SLOW).await;
        }
        done.store(true, Ordering::SeqCst);
    });
    world.until("the others go on without it", |_| taken.load(Ordering::SeqCst))
}

fn heal(world: &mut World) -> Result<(), String> {
    faults::heal(world);
    world.until("all servers are voters", all_vote)
}

fn on_new_thread(interrupt: fn(&mut World) -> Result<(), String>) {
    std::thread::spawn(move || scenario(interrupt)).join().unwrap().unwrap();
}

#[test]
fn a_leader_that_lists_three_voters_is_no_longer_needed() {
    on_new_thread(|world| {
        world.until("it lists three voters", |world| {
            world.hosts[0].cluster_status().is_some_and(|status| status.voters.len() == 3)
        })
    });
}

#[test]
fn a_change_of_voters_is_finished_though_its_leader_died_halfway() {
    on_new_thread(|world| {
        world.crash(0, true);
        heal(world)
    });
}

#[test]
fn a_change_of_voters_is_finished_though_its_leader_gave_up_halfway() {
    on_new_thread(|world| {
        faults::inject(world, Fault::Isolate(0), BEYOND_TIMEOUT);
        world.pass(BEYOND_TIMEOUT)?;
        heal(world)
    });
}

#[test]
fn a_leader_finishes_its_change_of_voters_before_it_stops() {
    on_new_thread(|world| {
        faults::inject(world, Fault::Stop(0), BEYOND_TIMEOUT);
        // The disks stay slow until the leader has stopped, which keeps the change halfway.
        world.pass(SETTLING)?;
        world.hosts.iter().for_each(|host| host.disk.repair());
        Ok(())
    });
}
