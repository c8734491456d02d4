//! A drill: an earlier backup is restored. No revision, index or fencing token may repeat or fall,
//! and no watcher may be left behind.

use std::time::Duration;

use remora_model::Role;

use super::api::{CALL_TIMEOUT, Call, Reply};
use super::clock::micros;
use super::drills::{settle, sidecars};
use super::faults::{self, Fault, millis};
use super::net::Block;
use super::run::World;
use super::tasks::sleep;

/// Attempts of each request. A new cluster may not accept the backup at once.
const ATTEMPTS: usize = 20;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The circumstances of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restore {
    /// Nothing else is written, so a disconnected watcher has seen the last revision before it.
    Idle,
    /// Clients hold locks and wait for them, and one agent is isolated.
    Busy,
    /// A server is cut off from the others. Afterwards, it is all that relays and edges reach.
    Missed,
    /// All hosts are installed again, and know nothing of the numbers that clients have seen.
    NewCluster,
}

pub fn play(world: &mut World, restore: Restore) -> Result<(), String> {
    if restore == Restore::Missed {
        for role in [Role::Relay, Role::Edge] {
            let host = world.add_host(role);
            world.hosts[host].has_data_dir = true;
            world.boot(host);
            settle(world)?;
        }
    }
    let server = settle(world)?;
    world.start_lockers();
    send(world, server, "a put", Call::etcd_put("k-changed", "before the backup"))?;
    send(world, server, "a put", Call::etcd_put("k-deleted", "before the backup"))?;
    world.pass(millis(500..1000))?;
    let backup = back_up(world)?;

    await_locks(world)?;
    if restore != Restore::Busy {
        world.stop_lockers()?;
    }
    send(world, server, "a registration", Call::register_node("after-the-backup"))?;
    send(world, server, "a put", Call::etcd_put("k-changed", "after the backup"))?;
    send(world, server, "a deletion", Call::etcd_delete("k-deleted"))?;
    let before = write_and_read_numbers(world, server, "k-added")?;
    world.await_watchers()?;

    world.trace.note(format!("fault: restore, {restore:?}"));
    world.watchers.disconnect_one();
    match restore {
        Restore::Idle => {}
        Restore::Busy => {
            let other = (server + 1) % world.hosts.len();
            faults::inject(world, Fault::Isolate(other), Duration::ZERO);
        }
        Restore::Missed => cut_off_a_follower(world),
        Restore::NewCluster => reinstall(world)?,
    }
    world.lockers.restore_begins();
    send(world, server, "the restore", Call::consul_put("snapshot", backup))?;
    world.lockers.restore_has_ended();
    world.watchers.reconnect();
    world.pass(millis(50..500))?;
    if restore == Restore::Missed {
        send_sidecars_to_the_follower(world)?;
    }
    faults::heal(world);

    let after = write_and_read_numbers(world, server, "k-restored")?;
    if after.revision <= before.revision || after.catalog_index <= before.catalog_index {
        return Err(format!("a number repeats after a restore: {before:?}, then {after:?}"));
    }
    if world.leader_state().is_some_and(|state| state.keys_with_prefix(b"k-added").count() > 0) {
        return Err("the restore has not replaced the keys".to_owned());
    }
    world.await_watchers()?;
    if restore != Restore::Busy {
        world.start_lockers();
    }
    await_locks(world)?;
    world.stop_lockers()
}

/// Returns a backup of the leader's state. The API would write it on a real thread, which a seed
/// does not control.
pub fn back_up(world: &World) -> Result<Vec<u8>, String> {
    let state = world.leader_state().ok_or("there is no leader")?;
    let mut backup = Vec::new();
    state.back_up(&mut backup).map_err(|error| error.to_string())?;
    Ok(backup)
}

/// Waits until each lock has a new holder, whose fencing token the final check compares.
fn await_locks(world: &mut World) -> Result<(), String> {
    let since = micros();
    world.until("each lock is granted again", |world| world.lockers.have_progressed(since))
}

fn cut_off_a_follower(world: &mut World) {
    let follower = faults::followers(world)[0];
    let others = faults::servers(world).into_iter().filter(|host| *host != follower);
    let links = others.flat_map(|other| [(follower, other), (other, follower)]);
    faults::inject(world, Fault::Blocked(links.collect(), Block::Refuse), Duration::ZERO);
}

/// Leaves the relays and edges only the servers that have missed the restore. The watchdog checks
/// that they keep the restored state. After a restart, they must wait for it.
fn send_sidecars_to_the_follower(world: &mut World) -> Result<(), String> {
    let lineage = world.leader_state().ok_or("there is no leader")?.identity().lineage;
    let is_restored = |world: &World, host: usize| {
        let cluster = world.hosts[host].cluster();
        cluster.is_some_and(|cluster| cluster.snapshot().identity().lineage == lineage)
    };
    let sidecars = sidecars(world);
    world.until("the restore reaches relays and edges", |world| {
        sidecars.iter().all(|host| is_restored(world, *host))
    })?;
    let restored = (0..world.hosts.len()).filter(|host| is_restored(world, *host));
    let links = restored.flat_map(|to| sidecars.iter().map(move |from| (*from, to))).collect();
    faults::inject(world, Fault::Blocked(links, Block::Refuse), Duration::ZERO);
    world.pass(Duration::from_secs(3))?;
    for host in &sidecars {
        world.crash(*host, true);
        world.boot(*host);
    }
    world.pass(Duration::from_secs(3))?;
    for host in sidecars {
        let state = world.hosts[host].cluster().ok_or("an agent does not start")?.snapshot();
        if state.is_bootstrapped() && !is_restored(world, host) {
            return Err(format!("h{host} returns to the history before the restore"));
        }
    }
    Ok(())
}

fn reinstall(world: &mut World) -> Result<(), String> {
    // As an operator would, this keeps clients away until the restore.
    world.watchers.disconnect_all();
    for host in 0..world.hosts.len() {
        world.crash(host, false);
        world.hosts[host].reinstall();
    }
    world.watchdog.forget_cluster();
    world.bootstrap()
}

#[derive(Debug)]
struct Numbers {
    revision: u64,
    catalog_index: u64,
}

/// Writes a key. Returns its revision, and the index of the list of nodes.
fn write_and_read_numbers(world: &mut World, host: usize, key: &str) -> Result<Numbers, String> {
    let nodes = send(world, host, "a list of nodes", Call::consul_get("catalog/nodes?consistent"))?;
    let written = send(world, host, "a put", Call::etcd_put(key, "value"))?;
    Ok(Numbers { revision: written.revision(), catalog_index: nodes.index })
}

/// Sends a request to a server until it succeeds.
fn send(world: &mut World, host: usize, what: &str, call: Call) -> Result<Reply, String> {
    let api = world.api.clone();
    let result = world.perform(what, async move {
        for _ in 1..ATTEMPTS {
            if let Ok(reply) = api.send(host, &call, CALL_TIMEOUT).await {
                return Ok(reply);
            }
            sleep(RETRY_DELAY).await;
        }
        api.send(host, &call, CALL_TIMEOUT).await
    })?;
    result.map_err(|failure| format!("{what} fails at h{host}: {failure:?}"))
}

#[test]
fn no_agent_returns_to_the_history_before_a_restore() {
    let scenario = || {
        let mut world = World::with_voters(1, 3);
        world.bootstrap()?;
        world.clients.open = false;
        world.watchers.start(&mut world.tasks, &world.api, &world.journal);
        let played = play(&mut world, Restore::Missed);
        assert_eq!(world.watchdog.violations, Vec::<String>::new());
        played
    };
    std::thread::spawn(scenario).join().unwrap().unwrap();
}
