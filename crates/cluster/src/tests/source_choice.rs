//! How soon an edge has a source again when most candidates drop its packets.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::world::{Agent, World, until};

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
    server.put("after", "1").await;
    until("the edge is current", || edge.has("after")).await;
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
