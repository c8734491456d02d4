//! Edges that replicate from other edges: chains, and upstreams that stop answering.

use std::time::Duration;

use tokio::time::Instant;

use remora_model::{Applied, LeaseId, Role};
use remora_state::{Command, Outcome};

use super::network::TestNetwork;
use super::world::{Agent, World, until};
use crate::{Consistency, KeepAlive, TtlStatus};

/// Removes an agent's routes to others, after a server has admitted it.
fn block_routes(test_network: &TestNetwork, name: &str, others: &[&str]) {
    for other in others {
        test_network.block(name, other);
    }
}

/// Like a container with a volume that is restarted on another host.
#[tokio::test(start_paused = true)]
async fn a_relay_with_a_disk_updates_its_address() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let mut config = world.relay("r1", &[server.addr()]);
    config.data_dir = Some(world.path("r1"));
    let relay = Agent::start(config).await;
    relay.synced().await;
    let (id, was) = (relay.cluster.cluster_status().id, relay.addr());
    let mut config = relay.stop().await;
    let elsewhere = remora_net::bind_tcp("test", ([127, 0, 0, 1], 0).into(), &[]).unwrap();
    config.advertise = elsewhere.local_addr().unwrap();
    assert_ne!(config.advertise, was);
    let relay = Agent::start(config).await;
    let row = || server.cluster.snapshot().member(id).cloned().unwrap();
    until("the table has it", || row().peer_addr == relay.config.advertise).await;
    relay.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_is_known_to_have_reached_all_agents() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    server.synced().await;
    let relay = Agent::start(world.relay("r1", &[server.addr()])).await;
    relay.synced().await;
    let edge = Agent::start(world.edge("e1", &[relay.addr()])).await;
    edge.synced().await;
    for agent in [&server, &relay, &edge] {
        assert_eq!(agent.put(agent.config.name.as_str(), "v").await, Outcome::Kv(true));
        assert!(agent.cluster.reached_all().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_of_relays_carries_changes_down_and_everything_else_up() {
    let (world, test_network) = World::with_test_network();
    let server = Agent::start(world.server("s1", &[])).await;
    server.synced().await;
    let mut relays: Vec<Agent> = Vec::new();
    let mut above = server.addr();
    let chain = ["s1", "r1", "r2", "r3"];
    for (at, name) in chain.into_iter().enumerate().skip(1) {
        // The relay only knows its upstream, which tells it where the server is.
        let relay = Agent::start(world.relay(name, &[above])).await;
        relay.synced().await;
        block_routes(&test_network, name, &chain[..at - 1]);
        let cluster_status = relay.cluster.cluster_status();
        assert_eq!((cluster_status.role, cluster_status.upstream), (Role::Relay, Some(above)));
        above = relay.addr();
        relays.push(relay);
    }
    let edge = Agent::start(world.edge("e1", &[above])).await;
    edge.synced().await;
    block_routes(&test_network, "e1", &chain[..3]);
    assert_eq!(edge.cluster.cluster_status().upstream, Some(above));
    assert_eq!(edge.cluster.cluster_status().leader, server.cluster.cluster_status().leader);

    server.put("down", "v").await;
    until("changes come down", || edge.has("down")).await;
    assert_eq!(edge.put("up", "v").await, Outcome::Kv(true));
    assert!(server.has("up"));
    server.put("later", "v").await;
    let read = edge.cluster.read(Consistency::Linearizable).await.unwrap();
    assert!(read.key(b"later").is_some());
    let (id, ttl) = (LeaseId(3), Duration::from_secs(4));
    let grant = Command::LeaseGrant { id, ttl };
    assert_eq!(edge.cluster.propose(grant).await, Ok(Outcome::Done));
    let begun = Instant::now();
    while begun.elapsed() < ttl * 2 {
        assert_eq!(edge.cluster.keep_alive(KeepAlive::Lease(id)).await, Ok(TtlStatus::For(ttl)));
        tokio::time::sleep(ttl / 4).await;
    }

    // A fourth relay would be too far from the servers, and it knows no other upstream.
    let fourth = Agent::start(world.relay("r4", &[above])).await;
    let declined = || {
        let status_board = fourth.context.status_board.entries();
        status_board.iter().any(|(_, entry)| entry.text.contains("3 relays away"))
    };
    until("it is told so", declined).await;
    assert!(!fourth.cluster.cluster_status().synced);
    fourth.stop().await;

    // The second relay stops. The third one finds the first, and the edge is not affected.
    test_network.open("r1", "r3");
    let second = relays.remove(1);
    let gone = second.addr();
    second.stop().await;
    assert!(edge.cluster.read(Consistency::Local).await.is_ok());
    let first = relays[0].addr();
    until("it moves", || relays[1].cluster.cluster_status().upstream == Some(first)).await;
    assert_ne!(gone, first);
    server.put("after", "v").await;
    until("changes come down again", || edge.has("after")).await;
    assert_eq!(edge.put("up again", "v").await, Outcome::Kv(true));
    edge.stop().await;
    for agent in relays.into_iter().rev().chain([server]) {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn edges_prefer_relays_and_do_without_them_when_they_are_gone() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let relay = Agent::start(world.relay("r1", &[server.addr()])).await;
    relay.synced().await;
    // The edge learns of the relay from the server.
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let wakes = Agent::start(world.edge("e2", &[relay.addr()])).await;
    wakes.synced().await;
    assert_eq!(wakes.cluster.cluster_status().upstream, Some(relay.addr()));
    assert!(relay.metric("cluster_followers") >= 1);
    relay.stop().await;
    let direct = Some(server.addr());
    until("it follows the server", || wakes.cluster.cluster_status().upstream == direct).await;
    assert_eq!(wakes.put("still", "v").await, Outcome::Kv(true));
    for agent in [wakes, edge, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_leaves_an_upstream_that_goes_silent_and_never_goes_back() {
    let (world, test_network) = World::with_test_network();
    let servers = world.servers(3).await;
    let join: Vec<_> = servers.iter().map(Agent::addr).collect();
    let edge = Agent::start(world.edge("e1", &join)).await;
    edge.synced().await;
    let cluster_status = edge.cluster.cluster_status();
    let leader = servers.iter().find(|server| server.leads()).unwrap();
    assert_ne!(cluster_status.upstream, Some(leader.addr()), "the leader has enough to do");
    // The next request uses an open connection.
    assert_eq!(edge.put("before", "v").await, Outcome::Kv(true));
    let mut applied = Applied::default();
    for round in 0..2 {
        let upstream = edge.cluster.cluster_status().upstream.unwrap();
        let silent = servers.iter().find(|server| server.addr() == upstream).unwrap();
        test_network.cut_both_ways("e1", silent.name());
        let cut = Instant::now();
        let write = edge
            .cluster
            .propose(Command::LeaseGrant { id: LeaseId(round + 1), ttl: Duration::from_secs(60) });
        // The outcome is unknown, and the client is told so soon.
        assert!(write.await.is_err());
        assert!(cut.elapsed() < Duration::from_secs(5), "{:?}", cut.elapsed());
        let elsewhere = |now| now != upstream;
        while !edge.cluster.cluster_status().upstream.is_some_and(elsewhere) {
            assert!(edge.cluster.read(Consistency::Local).await.is_ok());
            assert!(cut.elapsed() < Duration::from_secs(30));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let now = edge.cluster.snapshot().applied();
        assert!(now >= applied);
        applied = now;
        assert_eq!(edge.put("through another", "v").await, Outcome::Kv(true));
        assert!(edge.cluster.read(Consistency::Linearizable).await.is_ok());
        test_network.heal();
    }
    edge.stop().await;
    for server in servers {
        server.stop().await;
    }
}
