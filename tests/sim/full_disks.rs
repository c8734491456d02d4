//! Scenarios with full disks: who leads, and a lease's end that is proposed meanwhile.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use remora_cluster::{Cluster, KeepAlive, TtlStatus};
use remora_model::LeaseId;
use remora_state::{Command, Outcome};
use remora_testkit::history::{History, Lease};

use super::api::Call;
use super::clock::{Now, micros, now};
use super::faults::{self, Fault};
use super::net::Block;
use super::run::World;
use super::tasks;

const LEASE: LeaseId = LeaseId(1 << 40);
const TTL: Duration = Duration::from_secs(2);
/// Interval of keep-alives.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum and maximum time until the followers' disks have no room for more log, while the
/// followers still answer heartbeats. The exact time depends on the traffic.
const FILLING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(18));
/// Start value of the search, which is the result of an earlier one. Each attempt takes seconds.
const FIRST_GUESS: Duration = Duration::from_millis(7150);
/// Precision of the search for the right moment.
const PRECISION: Duration = Duration::from_millis(50);
/// Timeout of a proposal. The entry is still committed once the disks have room.
const PROPOSAL: Duration = Duration::from_secs(3);

/// Keeps the lease alive for the time `filling`, then pauses for longer than its TTL, then
/// continues until the lease is gone.
async fn keep_alive(cluster: Cluster, lease: Arc<Mutex<Lease>>, filling: Duration) {
    let mut silent = now() + filling;
    while lease.lock().unwrap().gone.is_none() {
        let called = micros();
        match cluster.keep_alive(KeepAlive::Lease(LEASE)).await {
            Ok(TtlStatus::For(_)) => lease.lock().unwrap().renewed.push(called),
            Ok(TtlStatus::Gone) => lease.lock().unwrap().gone = Some(micros()),
            Err(_) => {}
        }
        if now() >= silent {
            sleep(TTL + KEEP_ALIVE_INTERVAL).await;
            silent = Now::MAX;
        }
        sleep(KEEP_ALIVE_INTERVAL).await;
    }
}

/// The outcome of an attempt for the lease that was due to expire.
enum ExpiryOutcome {
    /// The expiry was committed at once: the followers' disks still had room.
    Ended,
    /// The leader already knew that the disks were full, and didn't propose the expiry.
    KeptAlive,
    /// The expiry was in the log, but it was open whether it would be committed.
    Open(Lease),
}

fn scenario(filling: Duration) -> Result<ExpiryOutcome, String> {
    let mut world = World::begin(7);
    world.bootstrap()?;
    let leader = world.leader().ok_or("there is no leader")?;
    let cluster = world.hosts[leader].cluster().cloned().ok_or("the leader does not run")?;
    let ttl = u64::try_from(TTL.as_micros()).unwrap();
    let lease = Lease { name: "it".to_owned(), ttl, ..Lease::default() };
    let lease = Arc::new(Mutex::new(lease));
    let (keeper, kept) = (cluster.clone(), lease.clone());
    world.hosts[leader].spawn(async move {
        let grant = Command::LeaseGrant { id: LEASE, ttl: TTL };
        assert_eq!(keeper.propose(grant).await, Ok(Outcome::Done));
        keep_alive(keeper, kept, filling).await;
    });
    let full = Fault::FullDisk(faults::followers(&world));
    world.pass(KEEP_ALIVE_INTERVAL)?;
    faults::inject(&mut world, full, filling);
    world.pass(filling + TTL)?;
    let renewed = lease.lock().unwrap().renewed.len();
    world.pass(PROPOSAL)?;
    assert_eq!(world.leader(), Some(leader));
    if lease.lock().unwrap().renewed.len() > renewed {
        return Ok(ExpiryOutcome::KeptAlive);
    }
    if cluster.snapshot().lease(LEASE).is_none() {
        return Ok(ExpiryOutcome::Ended);
    }
    faults::heal(&mut world);
    world.until("it ends", |_| lease.lock().unwrap().gone.is_some())?;
    let lease = lease.lock().unwrap();
    Ok(ExpiryOutcome::Open(lease.clone()))
}

/// Searches for the moment when the disks have just filled up and the leader doesn't know it yet.
/// Returns the lease whose expiry was proposed then.
fn find_open_expiry() -> Lease {
    let (mut early, mut late) = FILLING;
    let mut filling = FIRST_GUESS;
    while late - early > PRECISION {
        println!("the disks fill for {filling:?}");
        let fate = std::thread::spawn(move || scenario(filling)).join().unwrap().unwrap();
        match fate {
            ExpiryOutcome::Ended => early = filling,
            ExpiryOutcome::KeptAlive => late = filling,
            ExpiryOutcome::Open(lease) => return lease,
        }
        filling = (early + late) / 2;
    }
    panic!("at {late:?} no expiry was in the log")
}

#[test]
fn a_lease_is_not_renewed_while_its_expiry_may_be_in_the_log() {
    let history = History { leases: vec![find_open_expiry()], ..History::default() };
    assert_eq!(history.check(), Vec::<String>::new());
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
    world.pass(FILLING.1)?;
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
