//! Scenarios: writes that take long.

use std::time::Duration;

use remora_cluster::ConfiguredRole;
use remora_model::LeaseId;

use super::faults::{self, Fault};
use super::run::World;

/// Difference between the TTLs of two successive leases, none of which is kept alive.
const STEP: Duration = Duration::from_millis(100);
const LEASES: u32 = 100;
/// Duration of a write on the followers' disks. A concurrent write has to wait for it as well.
const SLOW: Duration = Duration::from_millis(500);
/// Time by which the last lease may outlive its TTL.
const LATE: Duration = Duration::from_secs(4);

fn id(number: u32) -> LeaseId {
    LeaseId((1 << 40) + i64::from(number))
}

fn scenario() -> Result<(), String> {
    let mut world = World::begin(5);
    world.bootstrap()?;
    // The lease with the longest TTL is granted first, because it lives until the end.
    let leases = (1..=LEASES).rev().map(|number| (id(number), STEP * number));
    let (_, cluster) = world.grant(leases)?;
    let slow = Fault::SlowDisk(faults::followers(&world), SLOW);
    let all = STEP * LEASES + LATE;
    faults::inject(&mut world, slow, all);
    world.pass(all)?;
    let left = (1..=LEASES).filter(|number| cluster.snapshot().lease(id(*number)).is_some());
    match left.count() {
        0 => Ok(()),
        left => Err(format!("{left} leases live on")),
    }
}

#[test]
fn leases_end_in_time_though_writes_take_long() {
    std::thread::spawn(scenario).join().unwrap().unwrap();
}

fn join_during_bootstrap() -> Result<(), String> {
    let mut world = World::begin(6);
    for host in world.hosts.iter_mut().filter(|host| host.is_server()) {
        host.configured_role = ConfiguredRole::Auto;
        host.disk.set_sync_time(SLOW);
    }
    world.bootstrap()
}

#[test]
fn an_agent_that_joins_during_the_bootstrap_becomes_a_server() {
    std::thread::spawn(join_during_bootstrap).join().unwrap().unwrap();
}
