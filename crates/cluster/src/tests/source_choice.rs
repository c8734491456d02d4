//! How soon an edge has a source again when most candidates drop its packets.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_state::Extent;

use super::world::{Agent, World, until};
use crate::Config;

/// Well below the TTL of a node. Trying the candidates in turn takes a second for each.
const MAX_GAP: Duration = Duration::from_secs(2);
const OTHER_RELAYS: usize = 6;

async fn start_other_relays(world: &World, server: &Agent) -> Vec<Agent> {
    let mut relays = Vec::new();
    for n in 0..OTHER_RELAYS {
        let relay = Agent::start(world.relay(&format!("far{n}"), &[server.addr()])).await;
        relay.synced().await;
        relays.push(relay);
    }
    relays
}

/// Returns how long a new key takes to reach the edge.
async fn time_until_current(server: &Agent, edge: &Agent) -> Duration {
    let start = Instant::now();
    let key = format!("after/{}", server.cluster.snapshot().key_count());
    server.put(&key, "1").await;
    until("the edge is current", || edge.has(&key)).await;
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_restarted_relay_is_used_again_at_once_behind_a_firewall() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    let [relay, edge] = world.start_chain(&server).await;
    let others = start_other_relays(&world, &server).await;
    for unreachable in others.iter().chain([&server]) {
        network.cut_both_ways("e1", unreachable.name());
    }
    sleep(Duration::from_secs(1)).await;
    let (addr, mut config) = (relay.addr(), relay.stop().await);
    config.bind = addr;
    sleep(Duration::from_millis(500)).await;
    let relay = Agent::start(config).await;
    relay.synced().await;
    assert!(time_until_current(&server, &edge).await < MAX_GAP);
}

#[tokio::test(start_paused = true)]
async fn relays_whose_hosts_are_gone_do_not_delay_the_next_source() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    let [relay, edge] = world.start_chain(&server).await;
    let others = start_other_relays(&world, &server).await;
    for gone in &others {
        network.cut_both_ways("e1", gone.name());
    }
    sleep(Duration::from_secs(1)).await;
    relay.stop().await;
    assert!(time_until_current(&server, &edge).await < MAX_GAP);
}

#[tokio::test(start_paused = true)]
async fn relays_that_only_pass_the_stream_on_can_restart_in_turn() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    let mut relays = VecDeque::new();
    for name in ["r1", "r2"] {
        let config = Config { max_extent: Extent::OwnNode, ..world.relay(name, &[server.addr()]) };
        relays.push_back(Agent::start(config).await);
    }
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    sleep(Duration::from_secs(5)).await;
    network.cut_both_ways("e1", server.name());
    for round in 0..8 {
        sleep(Duration::from_secs(10)).await;
        let relay = relays.pop_front().unwrap();
        let (addr, config) = (relay.addr(), relay.stop().await);
        assert!(time_until_current(&server, &edge).await < MAX_GAP, "{round}");
        relays.push_back(Agent::start(Config { bind: addr, ..config }).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_edge_remembers_the_relays_that_it_has_discovered() {
    let (world, network) = World::with_test_network();
    let server = world.servers(1).await.remove(0);
    let relay = Agent::start(world.relay("r1", &[server.addr()])).await;
    relay.synced().await;
    let edge = Agent::start(world.edge_with_disk("e1", &[server.addr()])).await;
    edge.synced().await;
    let config = edge.stop().await;
    network.cut_both_ways("e1", server.name());
    let edge = Agent::start(config).await;
    assert!(time_until_current(&server, &edge).await < MAX_GAP);
}
