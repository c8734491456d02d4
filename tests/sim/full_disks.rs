//! Scenarios with full disks: who leads, and a lease's end that is proposed meanwhile.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use remora_cluster::{Cluster, KeepAlive, TtlStatus};
use remora_model::LeaseId;
use remora_state::{Command, Outcome};
use remora_testkit::history::{History, Lease};

use super::api::Call;
use super::clock::micros;
use super::faults::{self, Fault};
use super::net::Block;
use super::run::World;
use super::tasks;

const LEASE: LeaseId = LeaseId(1 << 40);
/// A lease that does not expire. It shows that the leader still serves keep-alives.
const CONTROL: LeaseId = LeaseId(1 << 41);
const TTL: Duration = Duration::from_secs(2);
/// Interval of keep-alives.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which steady writes use up the log's remaining room on a full disk.
const FILLING: Duration = Duration::from_secs(18);
/// Size of a value that exceeds that room at once.
const OVERFLOW: usize = 256 * 1024;
/// Timeout of a proposal. The entry is still committed once the disks have room.
const PROPOSAL: Duration = Duration::from_secs(3);

/// Sends one keep-alive, and records its result.
async fn keep_alive(cluster: &Cluster, lease: &Mutex<Lease>) {
    let called = micros();
    match cluster.keep_alive(KeepAlive::Lease(LEASE)).await {
        Ok(TtlStatus::For(_)) => lease.lock().unwrap().renewed.push(called),
        Ok(TtlStatus::Gone) => lease.lock().unwrap().gone = Some(micros()),
        Err(_) => {}
    }
}

#[test]
fn a_lease_is_not_renewed_while_its_expiry_may_be_in_the_log() -> Result<(), String> {
    let mut world = World::with_servers(7, 3);
    world.clients.open = false;
    world.bootstrap()?;
    let leader = world.leader().ok_or("there is no leader")?;
    let cluster = world.hosts[leader].cluster().cloned().ok_or("the leader does not run")?;
    let ttl = u64::try_from(TTL.as_micros()).unwrap();
    let lease = Arc::new(Mutex::new(Lease { name: "it".to_owned(), ttl, ..Lease::default() }));
    let (keeper, kept) = (cluster.clone(), lease.clone());
    world.hosts[leader].spawn(async move {
        for (id, ttl) in [(CONTROL, 100 * TTL), (LEASE, TTL)] {
            assert_eq!(keeper.propose(Command::LeaseGrant { id, ttl }).await, Ok(Outcome::Done));
        }
        // The first keep-alive of a lease needs the log.
        keeper.keep_alive(KeepAlive::Lease(CONTROL)).await.unwrap();
        keep_alive(&keeper, &kept).await;
        sleep(TTL + KEEP_ALIVE_INTERVAL).await;
        while kept.lock().unwrap().gone.is_none() {
            sleep(KEEP_ALIVE_INTERVAL).await;
            keep_alive(&keeper, &kept).await;
        }
    });
    world.until("it is renewed", |_| !lease.lock().unwrap().renewed.is_empty())?;
    let full = Fault::FullDisk(faults::followers(&world));
    faults::inject(&mut world, full, Duration::ZERO);

    // The followers refuse this entry, so the expiry that follows it stays uncommitted.
    world.pass(TTL / 2)?;
    let api = world.api.clone();
    world.tasks.spawn(async move {
        let _ = api.send(leader, &Call::etcd_put("filler", &"x".repeat(OVERFLOW)), PROPOSAL).await;
    });
    world.pass(TTL + 2 * PROPOSAL)?;
    assert_eq!(world.leader(), Some(leader));
    assert!(cluster.snapshot().lease(LEASE).is_some(), "the expiry was committed");
    assert_eq!(lease.lock().unwrap().renewed.len(), 1);
    let control = world.perform_on(leader, "a keep-alive", |cluster| async move {
        cluster.keep_alive(KeepAlive::Lease(CONTROL)).await
    })?;
    assert!(matches!(control, Ok(TtlStatus::For(_))), "{control:?}");

    faults::heal(&mut world);
    world.until("it ends", |_| lease.lock().unwrap().gone.is_some())?;
    world.until("the expiry is applied", |_| cluster.snapshot().lease(LEASE).is_none())?;
    let history = History { leases: vec![lease.lock().unwrap().clone()], ..History::default() };
    assert_eq!(history.check(), Vec::<String>::new());
    Ok(())
}

/// Fills the leader's disk, and gives each follower a fault. Returns which of the three leads
/// afterwards, the leader being 0, and the number of elections.
fn fill_leader(faults: [fn(usize) -> Option<Fault>; 2]) -> Result<(usize, u64), String> {
    let mut world = World::with_servers(1, 3);
    world.clients.open = false;
    world.bootstrap()?;
    let leader = world.leader().ok_or("there is no leader")?;
    let (followers, before) = (faults::followers(&world), world.watchdog.elections);
    for fault in followers.iter().zip(faults).filter_map(|(host, fault)| fault(*host)) {
        faults::inject(&mut world, fault, Duration::ZERO);
    }
    faults::inject(&mut world, Fault::FullDisk(vec![leader]), Duration::ZERO);
    let api = world.api.clone();
    world.tasks.spawn(async move {
        let write = Call::etcd_put("filler", &"x".repeat(4000));
        loop {
            let _ = api.send(leader, &write, PROPOSAL).await;
            tasks::sleep(KEEP_ALIVE_INTERVAL).await;
        }
    });
    world.pass(FILLING)?;
    let servers = [leader, followers[0], followers[1]];
    let place = servers.into_iter().position(|host| Some(host) == world.leader());
    Ok((place.ok_or("there is no leader")?, world.watchdog.elections - before))
}

#[test]
fn a_leader_with_a_full_disk_gives_way_only_to_a_server_that_can_lead() {
    let healthy: fn(usize) -> Option<Fault> = |_| None;
    let full: fn(usize) -> Option<Fault> = |host| Some(Fault::FullDisk(vec![host]));
    let no_egress: fn(usize) -> Option<Fault> = |host| Some(Fault::NoEgress(host, Block::Refuse));
    for (faults, expected) in
        [([no_egress, healthy], (2, 1)), ([healthy, no_egress], (1, 1)), ([full, full], (0, 0))]
    {
        let outcome = std::thread::spawn(move || fill_leader(faults)).join().unwrap();
        assert_eq!(outcome, Ok(expected));
    }
}
