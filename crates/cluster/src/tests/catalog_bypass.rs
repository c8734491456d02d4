//! Lookups stay current while writes of keys congest the link of an edge, or that of its relay.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_model::Folded;
use remora_replica::Fetch;
use remora_state::{CatalogOp, Command, Extent, Outcome, Topic};

use super::edge_policies::{self, POLICY, edge_with, set_rules};
use super::extents::{node_with, put_large_keys, register};
use super::network::TestNetwork;
use super::world::{Agent, World, until};
use crate::{CatalogAge, Config};

/// 1 Mbit/s, at which the 6 MiB of these tests take 50 s.
const SLOW: u32 = 125_000;
const KEYS: usize = 24;
const CONGESTED: &str = "by a second stream";

/// Returns whether DNS and upstreams, templates and HTTP lookups all find the service.
fn resolves(agent: &Agent, service: &str) -> bool {
    let cluster = &agent.cluster;
    let states = [cluster.lookup_snapshot(), cluster.template_snapshot(), cluster.snapshot()];
    states.iter().all(|state| state.healthy(service, None).count() == 1)
}

async fn start(config: Config) -> Agent {
    let agent = Agent::start(config).await;
    agent.synced().await;
    agent
}

/// Returns an edge, and its relay if it has one. The link from the server is slow once they have synced.
async fn start_on_slow_link(
    world: &World,
    network: &TestNetwork,
    server: &Agent,
    has_relay: bool,
    max_extent: Extent,
) -> (Agent, Option<Agent>) {
    let mut relay = None;
    if has_relay {
        relay = Some(start(world.relay("r1", &[server.addr()])).await);
    }
    let join = [relay.as_ref().unwrap_or(server).addr()];
    let edge = start(Config { max_extent, ..world.edge("e1", &join) }).await;
    if has_relay {
        network.block("e1", server.name());
    }
    network.throttle(server.name(), if has_relay { "r1" } else { "e1" }, SLOW);
    (edge, relay)
}

#[tokio::test(start_paused = true)]
async fn the_catalog_overtakes_the_keys_on_a_slow_link() {
    for (has_relay, max_extent) in
        [(false, Extent::All), (true, Extent::All), (true, Extent::Catalog)]
    {
        let (world, network) = World::with_test_network();
        let server = world.servers(1).await.remove(0);
        let (edge, _relay) =
            start_on_slow_link(&world, &network, &server, has_relay, max_extent).await;

        put_large_keys(&server, KEYS).await;
        register(&server, "db").await;
        sleep(Duration::from_secs(4)).await;
        assert!(resolves(&edge, "db"), "{has_relay} {max_extent:?}");
        assert!(edge.status_board().contains(CONGESTED), "{}", edge.status_board());
        assert_eq!(edge.cluster.replica.snapshot().healthy("db", None).count(), 0);

        // Upstreams are woken, and DNS does not take its catalog for stale.
        sleep(Duration::from_secs(20)).await;
        let mut upstream = edge.cluster.watch([Topic::Service(Folded::new("web"))]);
        register(&server, "web").await;
        timeout(Duration::from_secs(1), upstream.changed()).await.unwrap();
        assert!(resolves(&edge, "web"));
        let age = edge.cluster.catalog_age();
        assert!(matches!(age, Some(CatalogAge::Replicated(age)) if age.as_secs() < 2), "{age:?}");

        for _ in 0..400 {
            sleep(Duration::from_millis(100)).await;
            assert!(resolves(&edge, "db") && resolves(&edge, "web"), "lookups never go back");
        }
        assert_eq!(edge.cluster.lookup_snapshot().extent(), max_extent);
        assert_eq!(edge.cluster.replica.newer_catalog_age(), None);
        assert!(!edge.status_board().contains(CONGESTED));
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_catalog_is_continued_although_the_keys_have_overrun_the_feed() {
    for (has_relay, max_extent) in
        [(false, Extent::All), (true, Extent::All), (true, Extent::Catalog)]
    {
        let (world, network) = World::with_test_network();
        let server = world.servers(1).await.remove(0);
        let propose = async |ops| {
            assert_eq!(server.cluster.propose(Command::Catalog(ops)).await, Ok(Outcome::Done));
        };
        // Its snapshot would take 20 s on the link.
        let names: Vec<_> = (0..4000).map(|number| format!("{number:x<60}")).collect();
        for names in names.chunks(50) {
            propose(names.iter().flat_map(|name| node_with(name, name, None)).collect()).await;
        }
        let (edge, _relay) =
            start_on_slow_link(&world, &network, &server, has_relay, max_extent).await;

        put_large_keys(&server, KEYS).await;
        register(&server, "db").await;
        propose(vec![CatalogOp::RemoveNode(Folded::new(&names[0]))]).await;
        let position = server.cluster.snapshot().applied();
        put_large_keys(&server, 4 * KEYS).await;
        assert!(matches!(server.cluster.replica.feed().after(position, 0), Fetch::Snapshot));
        register(&server, "web").await;
        sleep(Duration::from_secs(4)).await;
        for (service, expected) in
            [("db", true), ("web", true), (&names[0], false), (&names[1], true)]
        {
            assert_eq!(resolves(&edge, service), expected, "{has_relay} {max_extent:?} {service}");
        }
        assert_eq!(edge.cluster.lookup_snapshot().key_count(), 0, "it keeps no old keys in memory");
    }
}

#[tokio::test(start_paused = true)]
async fn the_catalog_of_a_restore_overtakes_its_keys() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    register(&server, "db").await;
    put_large_keys(&server, KEYS).await;
    let mut backup = Vec::new();
    server.cluster.snapshot().back_up(&mut backup).unwrap();
    let delete = Command::Catalog(vec![CatalogOp::RemoveNode(Folded::new("db"))]);
    server.cluster.propose(delete).await.unwrap();
    let edge = start(world.edge("e1", &[server.addr()])).await;
    network.throttle(server.name(), "e1", SLOW);
    for (number, piece) in backup.chunks(1 << 20).enumerate() {
        let (offset, bytes) = ((number as u64) << 20, piece.to_vec().into());
        server.cluster.propose(Command::Stage { id: 1, offset, bytes }).await.unwrap();
    }
    server.cluster.propose(Command::Restore { id: 1, lineage: 77 }).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(resolves(&edge, "db"));
    assert_ne!(edge.cluster.replica.snapshot().identity().lineage, 77);
}

#[tokio::test(start_paused = true)]
async fn new_policies_arrive_with_the_newer_catalog_and_take_nothing_else_back() {
    let (world, network) = World::with_test_network();
    let server = Agent::start(edge_policies::server(&world)).await;
    let db = r#"service "db" { policy = "read" }"#;
    set_rules(&server, &format!(r#"{db} service "web" {{ policy = "read" }}"#)).await;
    let relay = start(edge_with(&server, &[], world.relay("r1", &[server.addr()])).await).await;
    let edge = start(edge_with(&server, &[POLICY], world.edge("e1", &[relay.addr()])).await).await;
    network.block("e1", server.name());
    network.throttle(server.name(), "r1", SLOW);
    put_large_keys(&server, KEYS).await;
    register(&server, "db").await;
    register(&server, "web").await;
    sleep(Duration::from_secs(5)).await;
    assert!(resolves(&edge, "db") && resolves(&edge, "web"));

    set_rules(&server, db).await;
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        assert!(resolves(&edge, "db"));
        assert_eq!(edge.cluster.snapshot().holds_service("web"), resolves(&edge, "web"));
    }
    assert!(!edge.cluster.snapshot().holds_service("web"));
    assert!(edge.cluster.replica.snapshot().holds_service("web"), "the main stream is behind");
}

#[tokio::test(start_paused = true)]
async fn the_newer_catalog_stays_and_ages_when_the_servers_are_lost() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    let relay = start(world.relay("r1", &[server.addr()])).await;
    let edge = start(world.edge("e1", &[relay.addr()])).await;
    network.block("e1", server.name());
    network.throttle(server.name(), "r1", SLOW);
    put_large_keys(&server, KEYS).await;
    register(&server, "db").await;
    sleep(Duration::from_secs(5)).await;
    network.cut_both_ways(server.name(), "r1");
    sleep(Duration::from_secs(30)).await;
    for agent in [&relay, &edge] {
        assert!(resolves(agent, "db"));
        assert!(agent.cluster.catalog_age().unwrap().duration() >= Duration::from_secs(29));
        assert!(!agent.status_board().contains(CONGESTED), "{}", agent.name());
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_burst_on_a_fast_link_nor_an_outage_opens_a_bypass() {
    let (world, network) = World::with_test_network();
    let mut servers = world.servers(3).await;
    let edge = start(world.edge("e1", &[servers[0].addr()])).await;
    // 100 Mbit/s.
    servers.iter().for_each(|server| network.throttle(server.name(), "e1", 100 * SLOW));
    let stays_closed = async || {
        for _ in 0..100 {
            sleep(Duration::from_millis(100)).await;
            assert_eq!(edge.cluster.replica.newer_catalog_age(), None);
        }
    };
    tokio::join!(put_large_keys(&servers[0], KEYS), stays_closed());
    until("the keys arrive", || edge.has("large/23")).await;
    while let Some(server) = servers.pop() {
        server.stop().await;
        stays_closed().await;
    }
}
