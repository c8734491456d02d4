//! Edges and relays that hold less than the whole state, in a cluster without ACLs.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use remora_lifecycle::memory;
use remora_model::{Folded, KeyRange, NodeId, ServiceDef, Source};
use remora_replica::Watch;
use remora_state::{CatalogOp, Command, Extent, NodeDef, NotHeld, Outcome, Topic};

use super::network::TestNetwork;
use super::world::{Agent, SOON, World, until};
use crate::peer::delivery::Recipient;
use crate::{Config, Consistency, KeepAlive, ReadError, TtlStatus};

/// Returns a node that no agent runs on.
pub(crate) fn external_node(name: &str) -> NodeDef {
    NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "127.0.0.9".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: SOON,
    }
}

/// Returns the operations that register a node with an instance of `service`.
pub(super) fn node_with(service: &str, name: &str, agent: Option<NodeId>) -> Vec<CatalogOp> {
    let (node, def) = (Folded::new(name), ServiceDef::new(service, service));
    let source = if agent.is_some() { Source::Api } else { Source::Catalog };
    let put_node = CatalogOp::PutNode(NodeDef { agent, ..external_node(name) });
    vec![put_node, CatalogOp::PutInstance { node, def, source }]
}

/// Registers an instance on an external node with the name of its service.
pub(super) async fn register(server: &Agent, service: &str) {
    let command = Command::Catalog(node_with(service, service, None));
    assert_eq!(server.cluster.propose(command).await, Ok(Outcome::Done));
}

/// Registers an instance on the agent's own node.
async fn register_own(agent: &Agent, service: &str) {
    let ops = node_with(service, agent.name(), Some(agent.cluster.cluster_status().id));
    assert_eq!(agent.cluster.wait_for_name().await, Ok(Outcome::Done));
    assert_eq!(agent.cluster.update_node(ops, false).await, Ok(Outcome::Done));
}

async fn start(config: Config, max_extent: Extent) -> Agent {
    let agent = Agent::start(Config { max_extent, ..config }).await;
    agent.synced().await;
    agent
}

/// Writes `count` keys of 256 KiB below `large/`.
pub(super) async fn put_large_keys(server: &Agent, count: usize) {
    for number in 0..count {
        server.put(&format!("large/{number}"), &"x".repeat(256 * 1024)).await;
    }
}

fn watch_prefix(agent: &Agent, prefix: &str) -> Watch {
    agent.cluster.watch([Topic::Prefix(Bytes::from(prefix.to_owned()))])
}

fn lists(agent: &Agent, service: &str) -> bool {
    agent.cluster.snapshot().healthy(service, None).count() == 1
}

#[tokio::test(start_paused = true)]
async fn an_edge_holds_the_keys_in_use_whatever_its_relay_holds() {
    for relay_extent in [None, Some(Extent::All), Some(Extent::Catalog)] {
        let world = World::new();
        let server = world.servers(1).await.remove(0);
        server.put("used/a", "1").await;
        server.put("unused/a", "2").await;
        let mut relays = Vec::new();
        if let Some(extent) = relay_extent {
            relays.push(start(world.relay("r1", &[server.addr()]), extent).await);
        }
        let join = [relays.first().unwrap_or(&server).addr()];
        let edge = start(world.edge("e1", &join), Extent::Catalog).await;
        let key_count = || edge.cluster.snapshot().key_count();
        assert_eq!(key_count(), 0, "{relay_extent:?}");

        let watch = edge.cluster.watch([Topic::Prefix(Bytes::from_static(b"used/"))]);
        until("the keys in use arrive", || edge.has("used/a")).await;
        server.put("used/b", "3").await;
        register(&server, "db").await;
        until("changes arrive", || edge.has("used/b") && lists(&edge, "db")).await;
        assert_eq!(key_count(), 2, "{relay_extent:?}");
        drop(watch);
        until("unused keys are dropped", || key_count() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_starting_edge_follows_the_catalog_and_registers_while_many_keys_arrive() {
    let world = World::new();
    let servers = world.servers(3).await;
    // An edge soon leaves the leader for a follower.
    let server = servers.iter().find(|it| it.cluster.leader_term().is_some()).unwrap();
    put_large_keys(server, 8).await;
    // The source cannot encode the keys while all of its memory for that is taken.
    let snapshots = &memory::budget().edge_snapshots;
    let taken = snapshots.acquire(u64::MAX).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    until("the catalog arrives", || edge.cluster.knows_own_node()).await;
    assert!(edge.cluster.synced_own_node().await.is_ok());
    register_own(&edge, "web").await;
    register(server, "db").await;
    let lookups = || edge.cluster.lookup_snapshot();
    until("the catalog is current", || lookups().healthy("db", None).count() == 1).await;
    assert!(!edge.has("large/0") && !edge.cluster.cluster_status().synced);

    drop(taken);
    edge.synced().await;
    assert!(edge.cluster.snapshot().holds_all_keys() && edge.has("large/0"));
    server.put("later", "1").await;
    until("changes arrive", || edge.has("later") && lists(&edge, "web")).await;
}

#[tokio::test(start_paused = true)]
async fn a_starting_edge_gets_few_keys_with_the_catalog() {
    let world = World::new();
    let server = world.servers(1).await.remove(0);
    put_large_keys(&server, 1).await;
    register(&server, "db").await;
    // This delays the whole state, but would not delay a stream of the catalog.
    let snapshots = &memory::budget().edge_snapshots;
    let taken = snapshots.acquire(u64::MAX).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    sleep(Duration::from_secs(2)).await;
    assert!(!edge.cluster.knows_own_node());

    drop(taken);
    until("the catalog arrives", || edge.cluster.knows_own_node()).await;
    assert!(lists(&edge, "db") && edge.has("large/0") && edge.cluster.cluster_status().synced);
}

/// Cuts the source of an edge off from the leader, before or after the edge has got its keys.
async fn leave_leaderless_source(has_keys: bool) {
    let (world, network) = World::with_test_network();
    let servers = world.servers(3).await;
    let leader = servers.iter().find(|it| it.leads()).unwrap();
    let source = servers.iter().find(|it| !it.leads()).unwrap();
    put_large_keys(leader, 8).await;
    until("the source has the keys", || source.has("large/7")).await;
    let snapshots = &memory::budget().edge_snapshots;
    let mut taken = Some(snapshots.acquire(u64::MAX).await);
    let edge = Agent::start(world.edge("e1", &[source.addr()])).await;
    until("the catalog arrives", || edge.cluster.knows_own_node()).await;
    if has_keys {
        drop(taken.take());
        edge.synced().await;
    }
    assert_eq!(edge.cluster.cluster_status().upstream, Some(source.addr()));

    for other in servers.iter().filter(|it| it.name() != source.name()) {
        network.cut_both_ways(source.name(), other.name());
    }
    register(leader, "db").await;
    until("the edge follows the catalog at another source", || {
        assert_eq!(edge.has("large/0"), has_keys);
        lists(&edge, "db")
    })
    .await;
    drop(taken);
    until("the keys arrive", || edge.has("large/0")).await;
}

#[tokio::test(start_paused = true)]
async fn a_switch_of_the_source_during_the_key_transfer_keeps_the_catalog_current() {
    leave_leaderless_source(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_switch_of_the_source_after_the_key_transfer_keeps_the_keys() {
    leave_leaderless_source(true).await;
}

/// Starts the edge `e1` with 1 Mbit/s from each server, and returns once it has the catalog of `source`.
async fn start_on_slow_links(
    world: &World,
    network: &TestNetwork,
    servers: &[Agent],
    source: &Agent,
) -> Agent {
    for server in servers {
        network.throttle(server.name(), "e1", 125_000);
    }
    let edge = Agent::start(world.edge("e1", &[source.addr()])).await;
    until("the catalog arrives", || edge.cluster.knows_own_node()).await;
    edge
}

#[tokio::test(start_paused = true)]
async fn the_key_transfer_outlasts_a_break_of_the_link_but_not_its_source() {
    for is_source_lost in [false, true] {
        let (world, network) = World::with_test_network();
        let servers = world.servers(3).await;
        let source = servers.iter().find(|it| !it.leads()).unwrap();
        put_large_keys(source, 8).await;
        let edge = start_on_slow_links(&world, &network, &servers, source).await;
        let duration = Duration::from_secs(source.cluster.snapshot().usage().shared() / 125_000);
        sleep(duration * 3 / 4).await;
        assert!(!edge.has("large/0"));

        servers.iter().for_each(|server| network.cut_both_ways(server.name(), "e1"));
        sleep(Duration::from_secs(3)).await;
        network.heal();
        if is_source_lost {
            network.cut_both_ways(source.name(), "e1");
        }
        register(source, "db").await;
        sleep(duration / 2).await;
        assert!(lists(&edge, "db"));
        assert_eq!(edge.has("large/0"), !is_source_lost);
        edge.cluster.until_synced().await;
        source.put("later", "1").await;
        until("changes arrive", || edge.has("later")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn breaks_during_the_key_transfer_do_not_delay_the_catalog_ever_longer() {
    let (world, network) = World::with_test_network();
    let servers = world.servers(1).await;
    let source = &servers[0];
    put_large_keys(source, 32).await;
    let edge = start_on_slow_links(&world, &network, &servers, source).await;
    for number in 0..8 {
        network.cut_both_ways(source.name(), "e1");
        sleep(Duration::from_secs(3)).await;
        network.heal();
        let service = format!("db{number}");
        register(source, &service).await;
        sleep(Duration::from_secs(3)).await;
        assert!(lists(&edge, &service) && !edge.has("large/0"), "{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_snapshot_of_a_former_source_is_continued_at_the_current_one() {
    let (world, network) = World::with_test_network();
    let servers = world.servers(3).await;
    let leader = servers.iter().find(|it| it.leads()).unwrap();
    let source = servers.iter().find(|it| !it.leads()).unwrap();
    put_large_keys(source, 16).await;
    let edge = start_on_slow_links(&world, &network, &servers, source).await;
    // 4 MiB take 34 s, so the keys cannot be sent twice within this test.
    sleep(Duration::from_secs(15)).await;
    for other in servers.iter().filter(|it| it.name() != source.name()) {
        network.cut_both_ways(source.name(), other.name());
    }
    register(leader, "db").await;
    sleep(Duration::from_secs(25)).await;
    assert!(lists(&edge, "db") && edge.has("large/15"));
    assert_ne!(edge.cluster.cluster_status().upstream, Some(source.addr()));
}

#[tokio::test(start_paused = true)]
async fn keys_in_use_cross_a_slow_link_once_while_more_subscriptions_begin() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    put_large_keys(&server, 16).await;
    server.put("small/3/a", "1").await;
    server.put("later/a", "1").await;
    let edge = start(world.edge("e1", &[server.addr()]), Extent::Catalog).await;
    // 4 MiB take 34 s at 1 Mbit/s.
    network.throttle(server.name(), "e1", 125_000);
    let mut watches = vec![watch_prefix(&edge, "large/")];
    for number in 0..4 {
        sleep(Duration::from_secs(1)).await;
        watches.push(watch_prefix(&edge, &format!("small/{number}/")));
    }
    sleep(Duration::from_secs(40)).await;
    assert!(edge.has("large/15") && edge.has("small/3/a"));

    // A new subscription does not wait for the end of an idle poll.
    watches.push(watch_prefix(&edge, "later/"));
    sleep(Duration::from_secs(1)).await;
    assert!(edge.has("later/a"));
    drop(watches);
}

#[tokio::test(start_paused = true)]
async fn an_edge_leaves_a_server_that_falls_silent_while_it_sends_keys() {
    let (world, network) = World::with_test_network();
    let servers = world.servers(3).await;
    put_large_keys(&servers[0], 4).await;
    let relay = start(world.relay("r1", &[servers[0].addr()]), Extent::All).await;
    let edge = start(world.edge("e1", &[relay.addr()]), Extent::Catalog).await;
    until("it follows the relay", || edge.cluster.cluster_status().upstream == Some(relay.addr()))
        .await;
    let selector = edge.cluster.backend_slot.edge().unwrap().selector.clone();
    let chosen = selector.choose(Recipient::Server);
    let server = servers.iter().find(|it| Some(it.addr()) == chosen).unwrap();
    network.throttle(server.name(), "e1", 125_000);
    network.throttle(server.name(), "r1", 125_000);
    let _watch = watch_prefix(&edge, "large/");
    sleep(Duration::from_secs(2)).await;
    assert!(!edge.has("large/0"));
    network.cut_both_ways(server.name(), "e1");
    network.cut_both_ways(server.name(), "r1");
    until("another server sends the keys", || edge.has("large/0")).await;
}

#[tokio::test(start_paused = true)]
async fn a_starting_edge_serves_its_catalog_as_a_view_whose_keys_are_pending() {
    let world = World::new();
    let server = world.servers(1).await.remove(0);
    put_large_keys(&server, 8).await;
    let snapshots = &memory::budget().edge_snapshots;
    let taken = snapshots.acquire(u64::MAX).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    until("the catalog arrives", || edge.cluster.awaits_keys()).await;
    let _watch = watch_prefix(&edge, "large/");
    assert_eq!(edge.cluster.wait_for_keys().await, Err(ReadError::NotSynced));

    // The frontends forward requests about keys, leases and sessions because it is a view.
    let state = edge.cluster.synced().await.unwrap();
    assert!(state.view().is_some() && state.holds_catalog());
    // The subscription has not fetched the keys a second time.
    let range = KeyRange::prefix(&Bytes::from_static(b"large/"));
    assert!(matches!(state.holds_range(&range), Err(NotHeld::Pending(_))));
    assert_eq!(edge.cluster.read_keys(Consistency::Local).await.err(), Some(ReadError::NotSynced));

    drop(taken);
    edge.synced().await;
    assert_eq!(edge.cluster.wait_for_keys().await, Ok(()));
    assert!(!edge.cluster.awaits_keys() && edge.has("large/0"));
}

#[tokio::test(start_paused = true)]
async fn an_edge_stays_with_a_relay_that_lacks_the_keys() {
    let world = World::new();
    let server = world.servers(1).await.remove(0);
    let relay = start(world.relay("r1", &[server.addr()]), Extent::Catalog).await;
    let edge = start(world.edge("e1", &[relay.addr()]), Extent::All).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(edge.cluster.cluster_status().upstream, Some(relay.addr()));
    assert_eq!(edge.cluster.snapshot().extent(), Extent::Catalog);
}

#[tokio::test(start_paused = true)]
async fn an_edge_that_reaches_only_a_relay_without_the_catalog_replicates_through_it() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    let relay = start(world.relay("r1", &[server.addr()]), Extent::OwnNode).await;
    // Only a server admits an agent, so the edge joins before the firewall is closed.
    let config = start(world.edge_with_disk("e1", &[relay.addr()]), Extent::All).await.stop().await;
    network.cut_both_ways("e1", server.name());
    let edge = start(config, Extent::All).await;
    register(&server, "db").await;
    until("it follows the catalog", || lists(&edge, "db")).await;
    register_own(&edge, "web").await;
    assert!(lists(&server, "web"));
    assert!(matches!(edge.cluster.keep_alive(KeepAlive::Presence).await, Ok(TtlStatus::For(_))));
}

#[tokio::test(start_paused = true)]
async fn an_edge_without_the_catalog_keeps_its_own_node_current() {
    let world = World::new();
    let server = world.servers(1).await.remove(0);
    register(&server, "db").await;
    let edge = start(world.edge("e1", &[server.addr()]), Extent::OwnNode).await;
    register_own(&edge, "web").await;
    assert!(lists(&server, "web"));
    assert!(edge.cluster.snapshot().instance(&Folded::new("e1"), "web").is_some());
    assert!(matches!(edge.cluster.keep_alive(KeepAlive::Presence).await, Ok(TtlStatus::For(_))));
    // An empty catalog must not pass for the cluster's.
    assert_eq!(edge.cluster.catalog_age(), None);
    assert!(edge.status_board().contains("the catalog does not fit"), "{}", edge.status_board());
}
