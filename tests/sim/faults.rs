//! Injects faults into a cluster, and heals them.

use std::time::Duration;

use rand::RngExt;

use remora_lifecycle::rng::Rng;
use remora_raft::DiskFault;

use super::clock::Now;
use super::net::{Block, Link};
use super::run::World;

/// A fault of a host, or of the network between hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The host loses power, and with it unsynced data. Its peers are not notified.
    PowerLoss(usize),
    /// The host loses power after this many more changes of its disk.
    PowerLossAfter(usize, u64),
    /// All servers lose power at once.
    Blackout,
    /// All servers lose power at once, during writes that take this long.
    BlackoutDuringWrites(Duration),
    /// The host restarts with an empty disk, but the same name and token.
    Wipe(usize),
    /// The process is killed, but the machine keeps running.
    Kill(usize),
    /// All parts of the agent shut down at once, as they do after an error.
    Stop(usize),
    /// The agent stops cleanly, as for an upgrade.
    Restart(usize),
    Pause(usize),
    /// Drops all traffic to and from the host.
    Isolate(usize),
    /// Drops all traffic to the host.
    DropInbound(usize),
    /// Drops all traffic from the host.
    DropOutbound(usize),
    /// Nobody can connect to the host. Its own connections work in both directions.
    Unreachable(usize),
    /// The host can connect to nobody. Connections to it work in both directions.
    NoEgress(usize, Block),
    /// The callers cannot connect to their listeners.
    Blocked(Vec<Link>, Block),
    /// Cuts one link in one direction.
    OneWay(usize, usize),
    /// Cuts one link in both directions. The other hosts still reach both ends.
    Link(usize, usize),
    /// Separates these hosts from the others.
    Split(Vec<usize>),
    SlowNetwork(usize, Duration),
    /// Resets the host's connections.
    ResetConnections(usize),
    SlowDisk(Vec<usize>, Duration),
    /// The next sync returns only when the fault is over.
    HungDisk(usize),
    FullDisk(Vec<usize>),
    /// Syncs fail. Later the disk works again, and the process restarts.
    FailingDisk(usize),
    /// The host's wall clock is off by this many hours.
    Clock(usize, i64),
    /// The host restarts with its wall clock off by this many hours.
    WrongBoot(usize, i64),
}

/// The active faults, and the time of the next one.
#[derive(Default)]
pub struct Faults {
    active: Vec<(Now, Fault)>,
    next: Now,
    pub injected: u64,
    /// The host whose disk was wiped. This happens once in a run at most: of three voters, the
    /// other two then have everything that was acknowledged.
    pub wiped: Option<usize>,
}

/// Maximum number of concurrent faults.
const AT_ONCE: usize = 2;

impl Faults {
    pub fn begin(&mut self, now: Now) {
        self.next = now + Duration::from_millis(Rng.random_range(50..400));
    }

    /// Returns the hosts that have an active fault.
    fn touched(&self) -> Vec<usize> {
        self.active.iter().flat_map(|(_, fault)| fault.hosts()).collect()
    }
}

impl Fault {
    fn hosts(&self) -> Vec<usize> {
        match self {
            Fault::PowerLoss(host)
            | Fault::PowerLossAfter(host, _)
            | Fault::Kill(host)
            | Fault::Stop(host)
            | Fault::Restart(host)
            | Fault::Unreachable(host)
            | Fault::NoEgress(host, _)
            | Fault::HungDisk(host)
            | Fault::Pause(host)
            | Fault::Isolate(host)
            | Fault::DropInbound(host)
            | Fault::DropOutbound(host)
            | Fault::SlowNetwork(host, _)
            | Fault::ResetConnections(host)
            | Fault::Wipe(host)
            | Fault::FailingDisk(host)
            | Fault::Clock(host, _)
            | Fault::WrongBoot(host, _) => vec![*host],
            Fault::OneWay(one, other) | Fault::Link(one, other) => vec![*one, *other],
            Fault::Split(hosts) | Fault::SlowDisk(hosts, _) | Fault::FullDisk(hosts) => {
                hosts.clone()
            }
            Fault::Blocked(links, _) => links.iter().flat_map(|(from, to)| [*from, *to]).collect(),
            Fault::Blackout | Fault::BlackoutDuringWrites(_) => Vec::new(),
        }
    }

    /// Returns the connections that a firewall blocks.
    fn blocks(&self, hosts: usize) -> Vec<(Link, Block)> {
        let others = |host: usize| (0..hosts).filter(move |other| *other != host);
        match self {
            Fault::Unreachable(to) => others(*to).map(|from| ((from, *to), Block::Drop)).collect(),
            Fault::NoEgress(from, block) => others(*from).map(|to| ((*from, to), *block)).collect(),
            Fault::Blocked(links, block) => links.iter().map(|link| (*link, *block)).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the links that are cut, as pairs of sender and receiver.
    fn cuts(&self, hosts: usize) -> Vec<(usize, usize)> {
        let others = |host: usize| (0..hosts).filter(move |other| *other != host);
        match self {
            Fault::Isolate(host) => {
                others(*host).flat_map(|other| [(*host, other), (other, *host)]).collect()
            }
            Fault::DropInbound(host) => others(*host).map(|other| (other, *host)).collect(),
            Fault::DropOutbound(host) => others(*host).map(|other| (*host, other)).collect(),
            Fault::OneWay(from, to) => vec![(*from, *to)],
            Fault::Link(one, other) => vec![(*one, *other), (*other, *one)],
            Fault::Split(side) => {
                let apart = |a: &usize, b: &usize| side.contains(a) != side.contains(b);
                let all = (0..hosts).flat_map(|a| (0..hosts).map(move |b| (a, b)));
                all.filter(|(a, b)| apart(a, b)).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Returns the host for the next fault. Half of the faults hit the leader.
fn target(world: &World) -> usize {
    match world.leader() {
        Some(leader) if Rng.random_bool(0.5) => leader,
        _ => Rng.random_range(0..world.hosts.len()),
    }
}

fn draw(world: &World) -> Fault {
    let host = target(world);
    let other = (host + Rng.random_range(1..world.hosts.len())) % world.hosts.len();
    match Rng.random_range(0..133) {
        0..8 => Fault::PowerLoss(host),
        8..18 => Fault::PowerLossAfter(host, Rng.random_range(1..40)),
        18..22 => Fault::Blackout,
        22..27 => Fault::BlackoutDuringWrites(millis(50..500)),
        27..32 => Fault::Kill(host),
        32..35 => Fault::Stop(host),
        35..47 => Fault::Pause(host),
        47..59 => Fault::Isolate(host),
        59..64 => Fault::DropInbound(host),
        64..69 => Fault::DropOutbound(host),
        69..74 => Fault::OneWay(host, other),
        74..79 => Fault::Link(host, other),
        79..85 => Fault::Split(vec![host, other]),
        85..88 => Fault::SlowNetwork(host, millis(20..150)),
        88..90 => Fault::ResetConnections(host),
        90..94 => Fault::SlowDisk(vec![host], millis(30..400)),
        94..96 => Fault::SlowDisk(followers(world), millis(1000..3000)),
        96..98 => Fault::FullDisk(vec![host]),
        98..99 => Fault::FullDisk(followers(world)),
        99..102 => Fault::FailingDisk(host),
        102..105 => Fault::Clock(host, Rng.random_range(-40..80)),
        105..108 => Fault::WrongBoot(host, Rng.random_range(-40..80)),
        108..112 => Fault::Restart(host),
        112..117 => Fault::Unreachable(host),
        117..120 => Fault::HungDisk(host),
        120..125 => Fault::NoEgress(host, draw_block()),
        _ if world.faults.wiped.is_none() && world.hosts[host].is_server() => Fault::Wipe(host),
        _ => Fault::PowerLoss(host),
    }
}

pub fn draw_block() -> Block {
    Block::ALL[Rng.random_range(0..Block::ALL.len())]
}

/// Draws a duration from a range of milliseconds.
pub fn millis(range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(Rng.random_range(range))
}

/// Draws the duration of a fault. Some cuts last longer than the other servers need to elect a
/// leader and to expire leases, while clients on both sides go on.
fn hold(fault: &Fault) -> Duration {
    let parts = matches!(
        fault,
        Fault::Pause(_)
            | Fault::Isolate(_)
            | Fault::DropInbound(_)
            | Fault::DropOutbound(_)
            | Fault::Unreachable(_)
            | Fault::NoEgress(..)
            | Fault::HungDisk(_)
            | Fault::Split(_)
    );
    if parts && Rng.random_bool(0.4) { millis(3000..5500) } else { millis(200..3500) }
}

/// Returns the servers that are not the leader.
pub fn followers(world: &World) -> Vec<usize> {
    let leader = world.leader();
    servers(world).into_iter().filter(|host| Some(*host) != leader).collect()
}

pub fn servers(world: &World) -> Vec<usize> {
    let servers = world.hosts.iter().filter(|host| host.is_server());
    servers.map(|host| host.index).collect()
}

/// Ends the process of an agent whose clean stop is complete. Restarts agents that have stopped by
/// themselves, once their host has no active fault.
pub fn supervise(world: &mut World) {
    let touched = world.faults.touched();
    for host in 0..world.hosts.len() {
        if world.hosts[host].has_exited() {
            world.trace.note(format!("h{host} exits"));
            world.crash(host, false);
        } else if world.hosts[host].ends() && !touched.contains(&host) {
            world.trace.note(format!("h{host} has stopped by itself"));
            world.crash(host, false);
            world.boot(host);
        }
    }
}

/// Heals faults whose time is over, and injects a new one now and then.
pub fn step(world: &mut World) {
    let now = world.now;
    let (over, active): (Vec<_>, Vec<_>) =
        std::mem::take(&mut world.faults.active).into_iter().partition(|(until, _)| *until <= now);
    world.faults.active = active;
    over.into_iter().for_each(|(_, fault)| undo(world, fault));
    if world.faults.next <= now && world.faults.active.len() < AT_ONCE {
        world.faults.next = now + Duration::from_millis(Rng.random_range(100..1200));
        let fault = draw(world);
        let touched = world.faults.touched();
        if fault.hosts().iter().any(|host| touched.contains(host)) {
            return;
        }
        let hold = hold(&fault);
        inject(world, fault, hold);
    }
}

pub fn inject(world: &mut World, fault: Fault, hold: Duration) {
    world.faults.injected += 1;
    world.trace.note(format!("fault: {fault:?} for {hold:?}"));
    for (from, to) in fault.cuts(world.hosts.len()) {
        world.net.cut(from, to);
    }
    for (link, block) in fault.blocks(world.hosts.len()) {
        world.net.block(link, block);
    }
    match &fault {
        Fault::PowerLoss(host) => world.crash(*host, true),
        Fault::PowerLossAfter(host, changes) => {
            world.hosts[*host].disk.inject(DiskFault::PowerLossAfter(*changes));
        }
        Fault::Blackout => {
            servers(world).into_iter().for_each(|host| world.crash(host, true));
        }
        Fault::BlackoutDuringWrites(by) => slow(world, &servers(world), *by),
        Fault::Wipe(host) => {
            world.crash(*host, true);
            world.hosts[*host].wipe();
            world.faults.wiped = Some(*host);
        }
        Fault::Kill(host) => world.crash(*host, false),
        Fault::Stop(host) => world.hosts[*host].begin_stop(),
        Fault::Restart(host) => world.hosts[*host].begin_clean_stop(),
        Fault::HungDisk(host) => slow(world, &[*host], hold),
        Fault::Pause(host) => world.hosts[*host].paused = true,
        Fault::SlowNetwork(host, by) => {
            for other in (0..world.hosts.len()).filter(|other| other != host) {
                world.net.slow(*host, other, *by);
                world.net.slow(other, *host, *by);
            }
        }
        Fault::ResetConnections(host) => {
            (0..world.hosts.len()).for_each(|other| world.net.reset_connections(*host, other));
        }
        Fault::SlowDisk(hosts, by) => slow(world, hosts, *by),
        Fault::FullDisk(hosts) => {
            hosts.iter().for_each(|host| world.hosts[*host].disk.inject(DiskFault::Full));
        }
        Fault::FailingDisk(host) => world.hosts[*host].disk.inject(DiskFault::Failing),
        Fault::Clock(host, hours) => world.hosts[*host].wall.jump(*hours),
        Fault::WrongBoot(host, hours) => {
            world.hosts[*host].wall.jump(*hours);
            world.crash(*host, false);
            world.boot(*host);
        }
        _ => {}
    }
    world.faults.active.push((world.now + hold, fault));
}

fn slow(world: &World, hosts: &[usize], by: Duration) {
    hosts.iter().for_each(|host| world.hosts[*host].disk.inject(DiskFault::Slow(by)));
}

fn undo(world: &mut World, fault: Fault) {
    world.trace.note(format!("over: {fault:?}"));
    for (from, to) in fault.cuts(world.hosts.len()) {
        world.net.repair(from, to);
    }
    for (link, _) in fault.blocks(world.hosts.len()) {
        world.net.unblock(link);
    }
    match fault {
        Fault::PowerLoss(host) | Fault::Kill(host) | Fault::Wipe(host) => world.boot(host),
        Fault::PowerLossAfter(host, _) | Fault::FailingDisk(host) => {
            world.crash(host, !matches!(fault, Fault::FailingDisk(_)));
            world.hosts[host].disk.repair();
            world.boot(host);
        }
        Fault::HungDisk(host) => world.hosts[host].disk.repair(),
        Fault::Stop(host) | Fault::Restart(host) => {
            world.crash(host, false);
            world.boot(host);
        }
        Fault::Blackout => {
            (0..world.hosts.len()).for_each(|host| world.boot(host));
        }
        Fault::BlackoutDuringWrites(_) => {
            for host in servers(world) {
                world.crash(host, true);
                world.hosts[host].disk.repair();
            }
            (0..world.hosts.len()).for_each(|host| world.boot(host));
        }
        Fault::Pause(host) => world.hosts[host].paused = false,
        Fault::SlowNetwork(host, _) => {
            for other in (0..world.hosts.len()).filter(|other| *other != host) {
                world.net.repair(host, other);
                world.net.repair(other, host);
            }
        }
        Fault::SlowDisk(hosts, _) | Fault::FullDisk(hosts) => {
            hosts.into_iter().for_each(|host| world.hosts[host].disk.repair());
        }
        Fault::Clock(host, _) | Fault::WrongBoot(host, _) => world.hosts[host].wall.jump(0),
        _ => {}
    }
}

/// Heals all faults and starts all hosts that don't run.
pub fn heal(world: &mut World) {
    for (_, fault) in std::mem::take(&mut world.faults.active) {
        undo(world, fault);
    }
    (0..world.hosts.len()).for_each(|host| world.boot(host));
    world.trace.note("healed");
}
