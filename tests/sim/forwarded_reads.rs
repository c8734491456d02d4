//! Scenarios: an edge with policies forwards reads, and a server is cut off from the others. Its
//! clients must keep their watches, and must not return to the history before a restore.

use std::time::Duration;

use serde_json::{Value, json};

use remora_state::{Command, Outcome, Topic};

use super::api::{CALL_TIMEOUT, Call, Part, encode};
use super::drills::{add_edge_with_policies, add_relay_and_edges, settle};
use super::faults::{self, Fault};
use super::net::{Block, Link};
use super::restores::back_up;
use super::run::World;

/// The hosts of a scenario.
struct Cast {
    leader: usize,
    follower: usize,
    /// The server that misses the restore.
    stale: usize,
    relay: usize,
    edge: usize,
}

fn play(scenario: fn(&mut World, &Cast) -> Result<(), String>) {
    let run = move || {
        let mut world = World::with_servers(1, 3);
        world.clients.open = false;
        world.bootstrap()?;
        let relay = add_relay_and_edges(&mut world, 0)?;
        let edge = add_edge_with_policies(&mut world)?;
        let leader = settle(&mut world)?;
        let [follower, stale] = faults::followers(&world)[..] else { panic!("two followers") };
        switch_source(&mut world, edge, relay, [leader, follower, stale])?;
        scenario(&mut world, &Cast { leader, follower, stale, relay, edge })
    };
    std::thread::spawn(run).join().unwrap().unwrap();
}

fn block(world: &mut World, links: &[Link], block: Block) {
    faults::inject(world, Fault::Blocked(links.into(), block), Duration::ZERO);
}

/// Makes an edge replicate from `source`, and not from one of the `others`.
fn switch_source(
    world: &mut World,
    edge: usize,
    source: usize,
    others: [usize; 3],
) -> Result<(), String> {
    let links = others.map(|other| (edge, other));
    block(world, &links, Block::Refuse);
    let source = Some(world.net.address(source));
    world.until("the edge has that source", |world| {
        world.hosts[edge].cluster_status().is_some_and(|status| status.upstream == source)
    })?;
    faults::heal(world);
    Ok(())
}

fn cut_off_stale_server(world: &mut World, cast: &Cast, how: Block) {
    let Cast { leader, follower, stale, .. } = *cast;
    block(world, &[(stale, leader), (leader, stale), (stale, follower), (follower, stale)], how);
}

/// Restores a backup while a server is cut off. Returns the first revision of the new history.
fn restore(world: &mut World, cast: &Cast, backup: Vec<u8>) -> Result<u64, String> {
    let leader = cast.leader;
    cut_off_stale_server(world, cast, Block::Refuse);
    // The API would need a management token.
    let stage = Command::Stage { id: 1, offset: 0, bytes: backup.into() };
    world.perform_on(leader, "the restore", |cluster| async move {
        cluster.propose(stage).await.unwrap();
        let outcome = cluster.propose(Command::Restore { id: 1, lineage: 1 }).await.unwrap();
        assert!(matches!(outcome, Outcome::Restored { .. }), "{outcome:?}");
    })?;
    Ok(own_revision(world, leader))
}

fn own_revision(world: &World, host: usize) -> u64 {
    world.hosts[host].cluster().unwrap().snapshot().revision().unsigned_abs()
}

fn range() -> Value {
    json!({ "key": encode("key"), "serializable": true })
}

/// Returns the revision of a response, or `None` if the call fails.
fn call(world: &mut World, host: usize, call: Call) -> Result<Option<u64>, String> {
    let api = world.api.clone();
    let reply =
        world.perform("a call", async move { api.send(host, &call, CALL_TIMEOUT).await })?;
    Ok(reply.ok().map(|reply| reply.revision()))
}

#[test]
fn an_edge_forwards_no_read_into_the_history_before_a_restore() {
    play(|world, cast| read_after_a_missed_restore(world, cast, "kv/range", &range()));
}

#[test]
fn an_edge_forwards_no_transaction_into_the_history_before_a_restore() {
    play(|world, cast| {
        let txn = json!({ "success": [{ "request_range": range() }] });
        read_after_a_missed_restore(world, cast, "kv/txn", &txn)
    });
}

fn read_after_a_missed_restore(
    world: &mut World,
    cast: &Cast,
    path: &str,
    body: &Value,
) -> Result<(), String> {
    let Cast { leader, follower, stale, relay, edge } = *cast;
    // The relay replicates from a good server, and the edge forwards to the stale one.
    block(world, &[(relay, stale)], Block::Refuse);
    world.pass(Duration::from_secs(2))?;
    let links = [(relay, leader), (relay, follower), (edge, leader), (edge, follower)];
    block(world, &links, Block::DropNew);
    assert!(call(world, edge, Call::etcd(path, body))?.is_some());
    links.into_iter().for_each(|link| world.net.unblock(link));

    let backup = back_up(world)?;
    let restored = restore(world, cast, backup)?;
    world.until("the edge follows", |world| own_revision(world, edge) >= restored)?;
    for _ in 0..5 {
        if let Some(revision) = call(world, edge, Call::etcd(path, body))? {
            assert!(revision >= restored, "{revision}");
            return Ok(());
        }
    }
    Err("the edge does not find a good server".to_owned())
}

#[test]
fn an_edge_that_lacks_a_restore_keeps_to_its_own_keys_and_takes_writes() {
    play(|world, cast| {
        let Cast { leader, follower, stale, relay, edge } = *cast;
        block(world, &[(relay, leader), (relay, follower)], Block::Refuse);
        world.pass(Duration::from_secs(2))?;
        let relay_addr = world.net.address(relay);
        assert_eq!(world.hosts[edge].cluster_status().unwrap().upstream, Some(relay_addr));
        block(world, &[(edge, stale)], Block::Refuse);
        // From now on, the edge cannot reach the stale server through the relay either.
        block(world, &[(relay, stale)], Block::KeepOldest);
        call(world, leader, Call::etcd_put("key", "before the backup"))?;
        let backup = back_up(world)?;
        call(world, leader, Call::etcd_put("key", "after the backup"))?;
        let cluster = world.hosts[edge].cluster().unwrap().clone();
        let _follows_the_key = cluster.watch([Topic::Key("key".into())]);
        // The write opens a connection for requests. No stream can follow it, however long the rest takes.
        assert!(call(world, edge, Call::etcd_put("other", ""))?.is_some());
        world.pass(Duration::from_secs(2))?;
        block(world, &[(edge, leader), (edge, follower)], Block::DropNew);
        let restored = restore(world, cast, backup)?;
        assert!(call(world, edge, Call::etcd_put("other", ""))? > Some(restored));
        let revision = call(world, edge, Call::etcd("kv/range", &range()))?;
        assert!(
            own_revision(world, edge) < restored,
            "the edge has followed too early for this test"
        );
        assert!(revision.is_some_and(|it| it < restored), "its own keys are older: {revision:?}");
        Ok(())
    });
}

#[test]
fn a_watch_that_requires_a_leader_survives_the_isolation_of_its_server() {
    play(|world, cast| {
        let Cast { leader, follower, stale, relay, edge } = *cast;
        switch_source(world, edge, stale, [relay, leader, follower])?;
        let mut watch = Call::etcd("watch", &json!({ "create_request": { "key": encode("key") } }));
        // The first is the gateway's, and the second that of gRPC, which the edge speaks to its server.
        watch.headers = vec![("grpc-metadata-hasleader", "true"), ("hasleader", "true")];
        let mut parts = world.api.open(edge, &watch).unwrap();
        world.pass(Duration::from_secs(1))?;
        cut_off_stale_server(world, cast, Block::Drop);
        world.pass(Duration::from_secs(10))?;
        call(world, leader, Call::etcd_put("key", "value"))?;
        world.pass(Duration::from_secs(5))?;
        let mut received = String::new();
        while let Ok(part) = parts.try_recv() {
            if let Part::Data(data) = part {
                received += &String::from_utf8_lossy(&data);
            }
        }
        assert!(received.contains(&encode("value")), "{received}");
        Ok(())
    });
}
