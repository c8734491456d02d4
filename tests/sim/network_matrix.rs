//! The network matrix: every set of connections that cannot be opened, blocked in every way, for
//! good. One rule judges all cells: the leader stays, every agent that has a path works, and
//! the servers report what is broken.
//!
//! Each cell has a relay, and behind it an edge with policies and one without. A test run plays a
//! seeded sample. `tests/sim/network-matrix` plays all cells, or those whose name contains a text.

use std::sync::Mutex;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use remora_cluster::ClusterHealth;

use super::drills::{add_edge_with_policies, add_relay_and_edges, settle};
use super::faults::{self, Fault};
use super::liveness::observe;
use super::net::{Block, Link};
use super::run::World;
use super::transfers::transfer;

/// The cells whose name contains this text are played instead of the sample.
const FILTER: &str = "REMORA_MATRIX";
/// Cells of each part in a test run.
const SAMPLE: usize = 4;
/// Random patterns of five servers. There are a million.
const PATTERNS_OF_FIVE: usize = 10;
/// Time in which the cluster must adapt to the fault.
const ADAPTATION: Duration = Duration::from_secs(12);
/// An election, and transfers toward the best-connected server.
const MAX_ELECTIONS: u64 = 3;

/// The hosts after three servers.
const RELAY: usize = 3;
const EDGES: [usize; 2] = [4, 5];

#[derive(Clone)]
struct Cell {
    servers: usize,
    leader: usize,
    blocked: Vec<Link>,
    block: Block,
}

impl Cell {
    fn name(&self) -> String {
        let links: Vec<_> = self.blocked.iter().map(|(from, to)| format!("{from}>{to}")).collect();
        let Cell { servers, leader, block, .. } = self;
        format!("servers={servers}/leader={leader}/{block:?}/{}/", links.join(","))
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.blocked.contains(&(from, to))
    }

    /// Returns whether some majority of the servers is connected both ways.
    fn has_quorum(&self) -> bool {
        let servers: Vec<usize> = (0..self.servers).collect();
        let is_connected = |group: &[usize]| {
            group.iter().all(|from| group.iter().all(|to| self.reaches(*from, *to)))
        };
        subsets(&servers).any(|group| group.len() > self.servers / 2 && is_connected(&group))
    }

    /// Returns whether a relay or an edge reaches a server, directly or through the relay.
    fn has_path(&self, host: usize) -> bool {
        let relay = self.servers;
        let is_direct = |host| (0..self.servers).any(|server| self.reaches(host, server));
        is_direct(host) || self.reaches(host, relay) && is_direct(relay)
    }
}

fn subsets<T: Copy>(all: &[T]) -> impl Iterator<Item = Vec<T>> {
    (0..1_u32 << all.len()).map(|set| {
        let members = all.iter().enumerate().filter(|(at, _)| set & 1 << at != 0);
        members.map(|(_, member)| *member).collect()
    })
}

fn links_among(servers: usize) -> Vec<Link> {
    let pairs = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to).collect()
}

fn between_three_servers() -> Vec<Cell> {
    let mut cells = Vec::new();
    for blocked in subsets(&links_among(3)) {
        for (leader, block) in (0..3).flat_map(|leader| Block::ALL.map(|block| (leader, block))) {
            cells.push(Cell { servers: 3, leader, blocked: blocked.clone(), block });
        }
    }
    cells.retain(Cell::has_quorum);
    cells
}

fn between_five_servers() -> Vec<Cell> {
    let mut random = StdRng::seed_from_u64(1);
    let mut cells = Vec::new();
    while cells.len() < PATTERNS_OF_FIVE * Block::ALL.len() {
        let mut blocked = links_among(5);
        blocked.retain(|_| random.random_bool(0.4));
        let cell =
            Cell { servers: 5, leader: random.random_range(0..5), blocked, block: Block::Drop };
        if cell.has_quorum() {
            cells.extend(Block::ALL.map(|block| Cell { block, ..cell.clone() }));
        }
    }
    cells
}

/// Servers never connect to edges, and both edges get the same rules.
fn from_edges_and_the_relay() -> Vec<Cell> {
    let mut cells = Vec::new();
    for of_edges in subsets(&[0, 1, 2, RELAY]) {
        for of_relay in subsets(&[0, 1, 2]) {
            let edges = of_edges.iter().flat_map(|to| EDGES.map(|from| (from, *to)));
            let blocked: Vec<Link> = edges.chain(of_relay.iter().map(|to| (RELAY, *to))).collect();
            for block in Block::ALL {
                cells.push(Cell { servers: 3, leader: 0, blocked: blocked.clone(), block });
            }
        }
    }
    cells.retain(|cell| cell.has_path(EDGES[0]));
    cells
}

fn set_up(world: &mut World, cell: &Cell) -> Result<(), String> {
    world.clients.open = false;
    world.bootstrap()?;
    add_relay_and_edges(world, 1)?;
    add_edge_with_policies(world)?;
    let leader = settle(world)?;
    transfer(world, leader, cell.leader)?;
    // The servers trust each other's reports only after some seconds.
    world.pass(Duration::from_secs(4))
}

fn play(world: &mut World, cell: &Cell) -> Result<(), String> {
    set_up(world, cell)?;
    let servers = faults::servers(world);
    let mut sidecars: Vec<usize> = (cell.servers..world.hosts.len()).collect();
    sidecars.retain(|host| cell.has_path(*host));
    world.watchdog.protect_nodes(&world.hosts, &sidecars, "it has a path to the servers");
    let before = world.watchdog.elections;
    faults::inject(world, Fault::Blocked(cell.blocked.clone(), cell.block), Duration::ZERO);
    world.pass(ADAPTATION)?;
    let elections = world.watchdog.elections - before;
    let is_between_servers = cell.blocked.iter().any(|(from, _)| servers.contains(from));
    if elections > if is_between_servers { MAX_ELECTIONS } else { 0 } {
        return Err(format!("there were {elections} elections"));
    }
    world.watchdog.protect_nodes(&world.hosts, &sidecars, "it has had time to find its path");
    let observed = observe(world)?;
    observed.require_progress(&servers)?;
    if let Some((host, why)) = observed.failures.iter().find(|(host, _)| sidecars.contains(host)) {
        return Err(format!("h{host} has a path to the servers, but fails: {why}"));
    }
    for host in servers.into_iter().filter(|host| !observed.failures.contains_key(host)) {
        check_status(world, cell, host)?;
    }
    Ok(())
}

/// A server that works must report each broken link that begins at it or at a server that it
/// reaches, or else the link's end as unreachable. It must report no other link.
fn check_status(world: &mut World, cell: &Cell, host: usize) -> Result<(), String> {
    let liveness = world.perform_on(host, "a status", |it| async move { it.liveness().await })?;
    let id = |host: usize| world.hosts[host].cluster_status().unwrap().id;
    for (from, to) in links_among(cell.servers) {
        let is_reported = liveness.health.broken_links.contains(&(id(from), id(to)));
        let is_visible = cell.reaches(host, from) && !liveness.unreachable.contains(&id(to));
        let is_broken = !cell.reaches(from, to);
        if is_reported != is_broken && (is_reported || is_visible) {
            return Err(format!("h{host} is wrong about {from}>{to}: {liveness:?}"));
        }
    }
    let is_healthy = links_among(cell.servers).iter().all(|(from, to)| cell.reaches(*from, *to));
    if is_healthy && liveness.health != ClusterHealth::default() {
        return Err(format!("the servers are healthy, but h{host} reports {liveness:?}"));
    }
    Ok(())
}

/// Plays a cell on a new thread, whose random numbers depend only on the cell.
fn judge(cell: &Cell, play: fn(&mut World, &Cell) -> Result<(), String>) -> Result<(), String> {
    let cell = cell.clone();
    let played = std::thread::spawn(move || {
        let seed =
            cell.name().bytes().fold(0, |seed: u64, byte| seed.rotate_left(5) ^ u64::from(byte));
        let mut world = World::with_servers(seed, u8::try_from(cell.servers).unwrap());
        let result = play(&mut world, &cell);
        result.map_err(|why| world.watchdog.violations.first().cloned().unwrap_or(why))
    });
    played.join().unwrap_or_else(|_| Err("it panicked".to_owned()))
}

fn assert_all_hold(mut cells: Vec<Cell>) {
    match std::env::var(FILTER) {
        Ok(filter) => cells.retain(|cell| cell.name().contains(&filter)),
        Err(_) => {
            cells.shuffle(&mut StdRng::seed_from_u64(1));
            cells.truncate(SAMPLE);
        }
    }
    assert_cells_hold(&cells);
}

fn assert_cells_hold(cells: &[Cell]) {
    let (pending, failed) = (Mutex::new(cells.iter()), Mutex::new(0));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let Some(cell) = pending.lock().unwrap().next() else { break };
                    if let Err(why) = judge(cell, play) {
                        println!("{}: {why}", cell.name());
                        *failed.lock().unwrap() += 1;
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    println!("{} of {} cells hold", cells.len() - failed, cells.len());
    assert_eq!(failed, 0, "`tests/sim/network-matrix NAME` plays one cell again");
}

#[test]
#[ignore = "computes for up to a minute"]
fn three_servers_keep_a_leader_in_every_network_with_a_quorum() {
    let cells = between_three_servers();
    // Of the 64 patterns, 27 leave no two servers connected.
    assert_eq!(cells.len(), (64 - 27) * 3 * Block::ALL.len());
    assert_all_hold(cells);
}

#[test]
#[ignore = "computes for up to a minute"]
fn five_servers_keep_a_leader_in_random_networks_with_a_quorum() {
    assert_all_hold(between_five_servers());
}

#[test]
#[ignore = "computes for up to a minute"]
fn an_edge_works_in_every_network_in_which_it_has_a_path() {
    assert_all_hold(from_edges_and_the_relay());
}

/// A sample could miss these, which are what one wrong rule of a firewall causes.
#[test]
#[ignore = "computes for up to a minute"]
fn one_agent_without_egress_or_ingress_harms_no_other() {
    let cell =
        |blocked: &[Link], block| Cell { servers: 3, leader: 0, blocked: blocked.into(), block };
    assert_cells_hold(&[
        cell(&[(1, 0), (1, 2)], Block::Refuse),
        cell(&[(0, 1), (0, 2)], Block::Drop),
        cell(&[(1, 0), (2, 0)], Block::Drop),
        cell(&[(4, RELAY), (5, RELAY)], Block::KeepOldest),
        cell(
            &[(4, 0), (5, 0), (4, 1), (5, 1), (4, 2), (5, 2), (RELAY, 0), (RELAY, 2)],
            Block::DropNew,
        ),
        cell(&[(RELAY, 0), (RELAY, 1), (RELAY, 2)], Block::KeepOldest),
    ]);
}

/// Behind a stateful firewall, a restart ends connections that cannot be opened again. The leader
/// must then give way, so that the server with the fault suffers, and not the one that restarted.
#[test]
#[ignore = "computes for up to a minute"]
fn a_follower_can_restart_while_the_leader_has_only_old_connections() {
    let (egress, ingress) = ([(0, 1), (0, 2)], [(1, 0), (2, 0)]);
    for blocked in [egress.to_vec(), ingress.to_vec(), [egress, ingress].concat()] {
        let cell = Cell { servers: 3, leader: 0, blocked, block: Block::DropNew };
        assert_eq!(judge(&cell, play_with_restart), Ok(()), "{}", cell.name());
    }
}

fn play_with_restart(world: &mut World, cell: &Cell) -> Result<(), String> {
    set_up(world, cell)?;
    faults::inject(world, Fault::Blocked(cell.blocked.clone(), cell.block), Duration::ZERO);
    world.pass(ADAPTATION)?;
    world.crash(1, false);
    world.pass(Duration::from_secs(1))?;
    world.boot(1);
    world.pass(ADAPTATION)?;
    let mut observed = observe(world)?;
    observed.require_progress(&faults::servers(world))?;
    observed.failures.remove(&cell.leader);
    if let Some((host, why)) = observed.failures.first_key_value() {
        return Err(format!("h{host} has no fault, but fails: {why}"));
    }
    check_status(world, cell, 2)
}

/// A new leader must not make a server without egress look healthy to the edges.
#[test]
#[ignore = "computes for up to a minute"]
fn a_server_without_egress_reports_no_leader_after_an_election() {
    let cell = Cell { servers: 3, leader: 0, blocked: vec![(1, 0), (1, 2)], block: Block::Drop };
    assert_eq!(judge(&cell, play_with_transfer), Ok(()));
}

fn play_with_transfer(world: &mut World, cell: &Cell) -> Result<(), String> {
    set_up(world, cell)?;
    faults::inject(world, Fault::Blocked(cell.blocked.clone(), cell.block), Duration::ZERO);
    world.pass(ADAPTATION)?;
    transfer(world, cell.leader, 2)?;
    for _ in 0..50 {
        if let Some(leader) = world.hosts[1].cluster_status().and_then(|status| status.leader) {
            return Err(format!("h1 reports the leader {leader}, which it cannot reach"));
        }
        world.pass(Duration::from_millis(100))?;
    }
    Ok(())
}
