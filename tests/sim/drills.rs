//! The last phase of a run: one fault in an otherwise healthy cluster, whose effect is bounded by a
//! promise. Among random faults, no such bound holds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;

use remora_access::{AclCommand, DefaultPolicy, READ_ONLY};
use remora_identity::JoinToken;
use remora_lifecycle::rng::Rng;
use remora_model::Role;
use remora_state::{Command, Outcome, PRESENCE_CHECK, TokenDef, TokenPut};

use super::agent::PRESENCE_TTL;
use super::api::{Api, CALL_TIMEOUT, Call};
use super::delays::Delays;
use super::faults::{self, Fault, millis};
use super::host::Host;
use super::liveness;
use super::restores::{self, Restore};
use super::run::{TICK, World};
use super::tasks::sleep;

/// Time in which writes succeed again if the leader is unreachable, or its disk hangs.
const FAILOVER_BOUND: Duration = Duration::from_secs(15);
/// Time by which a node may be marked as failed later than its TTL.
const EXPIRY_SLACK: Duration = Duration::from_secs(2);
/// Number of lock calls in a burst, and the time between them. The burst lasts longer than a call,
/// so at its end there is a call in each stage.
const BURST_CALLS: usize = 30;
const BURST_SPACING: Duration = Duration::from_millis(2);

/// Plays the drills of a seed. Seeds take turns, so any 20 consecutive ones have them all.
pub fn play(world: &mut World, seed: u64) -> Result<(), String> {
    world.set_delays(Delays::FAST);
    settle(world)?;
    liveness::play(world)?;
    settle(world)?;
    // Only odd seeds have had fast delays so far. In the others, Raft may still use the longer
    // timeouts that it has adapted to, so they get the drills without a bound on time.
    match seed % 12 {
        1 => disable_leader(world, Fault::Unreachable)?,
        3 => restart_cleanly(world)?,
        5 => disable_leader(world, Fault::HungDisk)?,
        7 => move_servers(world)?,
        9 => cut_off_most_agents(world)?,
        11 => kill_one_edge(world)?,
        2 => restores::play(world, Restore::Idle)?,
        8 => restores::play(world, Restore::Missed)?,
        4 | 10 => restores::play(world, Restore::Busy)?,
        _ => restores::play(world, Restore::NewCluster)?,
    }
    if seed % 4 == 1 {
        kill_leader_during_lock_calls(world)?;
        isolate_agent_during_lock_calls(world)?;
    }
    Ok(())
}

/// Waits until the cluster is complete, and every replica has every node as alive. Returns the
/// leader.
pub fn settle(world: &mut World) -> Result<usize, String> {
    world.until("all agents are synced and their nodes alive", |world| {
        world.is_complete()
            && world.leader().is_some()
            && world.hosts.iter().all(|host| is_alive_everywhere(world, host))
    })?;
    world.leader().ok_or_else(|| "there is no leader".to_owned())
}

fn is_alive_everywhere(world: &World, host: &Host) -> bool {
    let node = host.name().folded();
    world.hosts.iter().filter_map(Host::cluster).all(|cluster| {
        let state = cluster.snapshot();
        state.check(&node, PRESENCE_CHECK).is_some() && !state.is_failed(&node)
    })
}

/// Adds a relay, then edges, which prefer it as their source. Returns the relay.
pub fn add_relay_and_edges(world: &mut World, edges: usize) -> Result<usize, String> {
    let relay = world.add_host(Role::Relay);
    world.boot(relay);
    settle(world)?;
    for _ in 0..edges {
        let edge = world.add_host(Role::Edge);
        world.boot(edge);
    }
    settle(world)?;
    Ok(relay)
}

/// Starts an edge that holds only the keys that it uses, and forwards the other requests.
pub fn add_edge_with_policies(world: &mut World) -> Result<usize, String> {
    let root = world.leader_state().ok_or("there is no leader")?.identity().root.unwrap();
    let token = JoinToken::generate(Role::Edge, root).unwrap();
    let public = token.key().unwrap().public().to_vec().into();
    let def = TokenDef { id: token.id(), role: Role::Edge, public };
    let commands = [
        Command::Acl(AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 }),
        Command::PolicyTokenPut(TokenPut { def, ttl: None, uses: None }, [READ_ONLY].into()),
    ];
    world.perform_on(0, "the token is stored", |cluster| async move {
        for command in commands {
            let outcome = cluster.propose(command).await.unwrap();
            assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        }
    })?;
    let edge = world.add_host(Role::Edge);
    world.hosts[edge].token = token;
    world.boot(edge);
    Ok(edge)
}

/// Returns the relays and edges.
pub fn sidecars(world: &World) -> Vec<usize> {
    world.hosts.iter().filter(|host| !host.is_server()).map(|host| host.index).collect()
}

fn all_except(world: &World, host: usize) -> Vec<usize> {
    (0..world.hosts.len()).filter(|other| *other != host).collect()
}

/// The leader keeps running, but cannot do its work. Another server must take over, and no other
/// agent's node may fail.
fn disable_leader(world: &mut World, fault: fn(usize) -> Fault) -> Result<(), String> {
    add_relay_and_edges(world, 1)?;
    let leader = settle(world)?;
    let others = all_except(world, leader);
    let during = format!("the leader has the fault {:?}", fault(leader));
    world.watchdog.protect_nodes(&world.hosts, &others, &during);
    let (began, hold) = (world.now, FAILOVER_BOUND + Duration::from_secs(1));
    faults::inject(world, fault(leader), hold);
    let pending = Rc::new(RefCell::new(others.iter().copied().collect::<BTreeSet<usize>>()));
    for host in others {
        let (api, pending) = (world.api.clone(), pending.clone());
        world.tasks.spawn(async move {
            let write = Call::etcd_put(&format!("probe/{host}"), "");
            while api.send(host, &write, Duration::from_secs(1)).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
            pending.borrow_mut().remove(&host);
        });
    }
    world.pass(FAILOVER_BOUND)?;
    if !pending.borrow().is_empty() {
        let hosts = pending.take();
        return Err(format!("no write succeeds for {FAILOVER_BOUND:?} at {hosts:?}: {during}"));
    }
    world.pass((began + hold).saturating_sub(world.now))?;
    faults::heal(world);
    settle(world)?;
    world.watchdog.release_nodes();
    Ok(())
}

/// Restarts the leader, another server and a relay, one after the other. No request at another
/// agent may fail.
fn restart_cleanly(world: &mut World) -> Result<(), String> {
    let relay = add_relay_and_edges(world, 1)?;
    world.start_lockers();
    let leader = settle(world)?;
    restart_under_load(world, leader)?;
    let followers = faults::followers(world);
    restart_under_load(world, followers[Rng.random_range(0..followers.len())])?;
    restart_under_load(world, relay)?;
    world.stop_lockers()
}

fn restart_under_load(world: &mut World, target: usize) -> Result<(), String> {
    let role = world.hosts[target].role.as_str();
    let role = if world.leader() == Some(target) { "leader" } else { role };
    let is_running = Rc::new(Cell::new(true));
    for host in all_except(world, target) {
        let (api, journal) = (world.api.clone(), world.journal.clone());
        let is_running = is_running.clone();
        world.tasks.spawn(async move {
            while is_running.get() {
                if let Err(why) = send_requests(&api, host).await {
                    let during = format!("the clean restart of the {role} h{target}");
                    journal.violation(format!("a request at h{host} fails during {during}: {why}"));
                    return;
                }
            }
        });
    }
    world.pass(millis(100..300))?;
    faults::inject(world, Fault::Restart(target), Duration::ZERO);
    world.until("the agent exits", |world| !world.hosts[target].is_running())?;
    world.pass(millis(50..1000))?;
    faults::heal(world);
    settle(world)?;
    is_running.set(false);
    world.until("the requests end", |_| Rc::strong_count(&is_running) == 1)
}

/// Writes and reads through both APIs, without retries.
pub async fn send_requests(api: &Api, host: usize) -> Result<(), String> {
    let key = format!("probe/{host}");
    let calls = [
        ("etcd's put", Call::etcd_put(&key, "etcd")),
        ("etcd's range", Call::etcd_get(&key)),
        ("Consul's put", Call::consul_put(&format!("kv/{key}"), "consul")),
        ("Consul's get", Call::consul_get(&format!("kv/{key}?consistent"))),
    ];
    for (name, call) in &calls {
        let result = api.send(host, call, CALL_TIMEOUT).await;
        result.map_err(|failure| format!("{name}: {failure:?}"))?;
    }
    Ok(())
}

/// All servers restart at new addresses, which some of the other agents learn late.
fn move_servers(world: &mut World) -> Result<(), String> {
    let relay = add_relay_and_edges(world, 2)?;
    let (servers, sidecars) = (faults::servers(world), sidecars(world));
    // If the relay knew the addresses, the edges would learn them from it.
    let late: Vec<usize> =
        sidecars.iter().copied().filter(|host| *host == relay || Rng.random_bool(0.5)).collect();
    let delay = millis(8_000..30_000);
    let during = format!("the servers have moved, and {late:?} learn it after {delay:?}");
    world.trace.note(format!("fault: {during}"));
    world.watchdog.protect_nodes(&world.hosts, &sidecars, &during);
    servers.iter().for_each(|host| world.crash(*host, false));
    world.net.move_hosts(&servers, &late);
    servers.iter().for_each(|host| world.boot(*host));
    world.pass(delay)?;
    world.net.refresh_names();
    recover_with_live_nodes(world)
}

/// More than half of the agents lose the servers together, for less than a minute.
fn cut_off_most_agents(world: &mut World) -> Result<(), String> {
    let missing = faults::servers(world).len() - sidecars(world).len();
    add_relay_and_edges(world, missing)?;
    let sidecars = sidecars(world);
    let hold = if Rng.random_bool(0.1) { millis(15_000..55_000) } else { millis(8_000..15_000) };
    let during = format!("{sidecars:?} are cut off together for {hold:?}");
    world.watchdog.protect_nodes(&world.hosts, &sidecars, &during);
    faults::inject(world, Fault::Split(sidecars), hold);
    world.pass(hold)?;
    faults::heal(world);
    recover_with_live_nodes(world)
}

/// The agents come back one by one, and the last ones must not expire because the first are back.
fn recover_with_live_nodes(world: &mut World) -> Result<(), String> {
    settle(world)?;
    world.pass(PRESENCE_TTL + EXPIRY_SLACK)?;
    world.watchdog.release_nodes();
    Ok(())
}

/// One agent dies. Its node must fail within its TTL, and no other.
fn kill_one_edge(world: &mut World) -> Result<(), String> {
    add_relay_and_edges(world, 1)?;
    let edge = world.hosts.len() - 1;
    let (node, others) = (world.hosts[edge].name().folded(), all_except(world, edge));
    world.watchdog.protect_nodes(&world.hosts, &others, &format!("h{edge} has died"));
    let bound = PRESENCE_TTL + EXPIRY_SLACK;
    faults::inject(world, Fault::PowerLoss(edge), bound);
    world.pass(bound)?;
    for host in others {
        let state = world.hosts[host].cluster().ok_or("an agent has stopped")?.snapshot();
        if state.check(&node, PRESENCE_CHECK).is_some() && !state.is_failed(&node) {
            return Err(format!("h{edge} has been dead for {bound:?}, but is alive on h{host}"));
        }
    }
    world.watchdog.release_nodes();
    faults::heal(world);
    Ok(())
}

/// The leader is killed with lock calls in flight. They fail, and are retried at once.
fn kill_leader_during_lock_calls(world: &mut World) -> Result<(), String> {
    let leader = settle(world)?;
    let others = all_except(world, leader);
    interrupt_lock_calls(world, &others, Fault::Kill(leader), CALL_TIMEOUT)
}

/// An agent is isolated with lock calls in flight. Their clients give up, and get the locks at
/// other agents. Only then does the first agent's clean-up reach the leader.
fn isolate_agent_during_lock_calls(world: &mut World) -> Result<(), String> {
    let leader = settle(world)?;
    let others = all_except(world, leader);
    let host = others[Rng.random_range(0..others.len())];
    interrupt_lock_calls(world, &[host], Fault::Isolate(host), Duration::from_millis(200))
}

/// Injects a fault at the end of a burst of lock calls at these hosts.
fn interrupt_lock_calls(
    world: &mut World,
    hosts: &[usize],
    fault: Fault,
    call_timeout: Duration,
) -> Result<(), String> {
    // The clients need the time before for their leases.
    let mut at = world.now + Duration::from_millis(300);
    for host in hosts.iter().cycle().take(BURST_CALLS) {
        world.lockers.start_one(&mut world.tasks, *host, at, call_timeout);
        at += BURST_SPACING;
    }
    while world.now < at {
        world.pass(TICK)?;
    }
    let hold = millis(700..1200);
    faults::inject(world, fault, hold);
    world.pass(hold)?;
    faults::heal(world);
    world.until("all clients have held their lock", |world| world.lockers.have_ended())
}
