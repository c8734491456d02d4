//! Scenario: a follower hears the leader, but has no room for the log.

use std::time::Duration;

use remora_model::Role;

use super::faults::{self, Fault};
use super::run::World;

/// Longer than it takes the log to use up the space that it has allocated.
const FAULT: Duration = Duration::from_secs(35);
/// Time in which an edge replaces its upstream, and catches up.
const SWITCH: Duration = Duration::from_secs(2);

fn scenario() -> Result<(), String> {
    let mut world = World::with_voters(3, 3);
    world.bootstrap()?;
    let edge = world.hosts.len() - 1;
    let status = |world: &World, host: usize| world.hosts[host].cluster_status().unwrap();
    let applied =
        |world: &World, host: usize| world.hosts[host].cluster().unwrap().snapshot().applied();
    let upstream = status(&world, edge).upstream;
    let is_upstream = |host: &usize| Some(world.net.address(*host)) == upstream;
    let lagging = faults::followers(&world).into_iter().find(is_upstream).unwrap();

    faults::inject(&mut world, Fault::FullDisk(vec![lagging]), FAULT);
    world.until("it reports no leader", |world| status(world, lagging).leader.is_none())?;
    let committed = applied(&world, world.leader().unwrap());
    world.pass(SWITCH)?;
    assert!(applied(&world, lagging) < committed);
    assert!(status(&world, lagging).last_contact > SWITCH, "its stale answers look fresh");
    assert!(applied(&world, edge) >= committed, "the edge stays behind with its upstream");
    assert!(status(&world, edge).leader.is_some());

    let newcomer = world.add_host(Role::Edge);
    world.hosts[newcomer].joins_first = lagging;
    world.boot(newcomer);
    world.pass(SWITCH)?;
    assert!(applied(&world, newcomer) >= committed, "the newcomer waits for the lagging server");

    let healthy = faults::servers(&world).into_iter().filter(|host| *host != lagging);
    healthy.for_each(|host| faults::inject(&mut world, Fault::Kill(host), FAULT));
    world.pass(SWITCH)?;
    assert!(status(&world, edge).last_contact < 2 * SWITCH, "the edge has taken the server's age");

    faults::heal(&mut world);
    world.until("it has caught up", |world| {
        status(world, lagging).leader.is_some() && applied(world, lagging) >= committed
    })
}

#[test]
fn a_follower_with_a_full_disk_is_stale_and_loses_its_edges() {
    std::thread::spawn(scenario).join().unwrap().unwrap();
}
