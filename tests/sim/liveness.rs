//! Liveness: while a majority of the voters is connected both ways, the cluster keeps one leader and
//! serves requests, whatever the others do. Faults that heal cannot show that, so these stay.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;

use remora_cluster::RaftRole;
use remora_lifecycle::rng::Rng;

use super::drills::send_requests;
use super::faults::{self, Fault, draw_block};
use super::run::World;
use super::tasks::{sleep, timeout};

/// How long the cluster must be stable. It exceeds the first pauses between transfers of the
/// leadership, and the TTL of a node.
pub const WINDOW: Duration = Duration::from_secs(11);
/// Time for one write and one read through each API.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(3);
const REQUESTS_PAUSE: Duration = Duration::from_secs(1);
/// Time in which the cluster must adapt to faults outside its majority.
const ADAPTATION: Duration = Duration::from_secs(25);

/// What clients at every agent saw.
pub struct Observation {
    /// Terms that began with a leader meanwhile.
    pub elections: u64,
    /// The first failed request at each host that had one.
    pub failures: BTreeMap<usize, String>,
}

/// Sends requests to every agent for [`WINDOW`], or until the first election.
pub fn observe(world: &mut World) -> Result<Observation, String> {
    let failures = Rc::new(RefCell::new(BTreeMap::new()));
    for host in 0..world.hosts.len() {
        let (api, failures) = (world.api.clone(), Rc::downgrade(&failures));
        world.tasks.spawn(async move {
            while failures.strong_count() > 0 {
                let result = timeout(REQUESTS_TIMEOUT, send_requests(&api, host)).await;
                if let Err(why) = result.unwrap_or(Err("the requests time out".to_owned())) {
                    failures.upgrade().inspect(|all| drop(all.borrow_mut().insert(host, why)));
                    return;
                }
                sleep(REQUESTS_PAUSE).await;
            }
        });
    }
    let (before, end) = (world.watchdog.elections, world.now + WINDOW);
    world.until("the end of the observation", |world| {
        world.now >= end || world.watchdog.elections > before
    })?;
    Ok(Observation { elections: world.watchdog.elections - before, failures: failures.take() })
}

impl Observation {
    /// Returns an error unless the leader stayed, and a majority of the voters served all requests.
    pub fn require_progress(&self, voters: &[usize]) -> Result<(), String> {
        let serving = voters.iter().filter(|host| !self.failures.contains_key(host)).count();
        if self.elections > 0 {
            Err("the leader keeps changing".to_owned())
        } else if serving <= voters.len() / 2 {
            Err(format!("only {serving} of the voters serve requests: {:?}", self.failures))
        } else {
            Ok(())
        }
    }
}

/// Keeps random faults outside a random majority of the voters, and demands progress.
pub fn play(world: &mut World) -> Result<(), String> {
    let role = |host: &usize| world.hosts[*host].cluster_status().and_then(|status| status.raft);
    let mut voters = faults::servers(world);
    voters.retain(|host| role(host) != Some(RaftRole::Learner));
    voters.shuffle(&mut Rng);
    let core: BTreeSet<usize> = voters[..=voters.len() / 2].iter().copied().collect();
    world.trace.note(format!("liveness: {core:?} stay connected"));
    for host in faults::servers(world).into_iter().filter(|host| !core.contains(host)) {
        let fault = draw_outside(world, host);
        faults::inject(world, fault, Duration::ZERO);
    }
    let deadline = world.now + ADAPTATION;
    // Most faults take effect within this time, and an earlier observation would be wasted.
    world.pass(Duration::from_secs(5))?;
    loop {
        let is_last = world.now >= deadline;
        match observe(world)?.require_progress(&voters) {
            Ok(()) => break,
            Err(why) if is_last => return Err(format!("{core:?} are connected, but {why}")),
            Err(_) => {}
        }
    }
    faults::heal(world);
    Ok(())
}

/// Draws a fault that concerns no two other hosts.
fn draw_outside(world: &World, host: usize) -> Fault {
    match Rng.random_range(0..12) {
        0 => Fault::Pause(host),
        1 => Fault::Kill(host),
        2 => Fault::DropInbound(host),
        3 => Fault::DropOutbound(host),
        4 => Fault::Unreachable(host),
        5..8 => Fault::NoEgress(host, draw_block()),
        _ => {
            let others = (0..world.hosts.len()).filter(|other| *other != host);
            let links = others.flat_map(|other| [(host, other), (other, host)]);
            Fault::Blocked(links.filter(|_| Rng.random_bool(0.5)).collect(), draw_block())
        }
    }
}
