//! Replicas that diverge: checksums find them, they stop, and they are rebuilt.

use std::time::Duration;

use remora_lifecycle::Level;

use super::world::{Agent, World, until};
use crate::Config;
use crate::backend::Backend;

fn frequent_checksums(mut config: Config) -> Config {
    config.timings.compare_entries = 20;
    config
}

async fn corrupt(agent: &Agent, key: &'static [u8]) {
    match agent.cluster.backend_slot.backend() {
        Some(Backend::Server(server)) => server.raft.corrupt(key).await,
        Some(Backend::Edge(edge)) => edge.corrupt(key),
        Some(Backend::Relay(relay)) => relay.edge.corrupt(key),
        _ => panic!("it has not joined yet"),
    }
}

fn level(agent: &Agent) -> Option<Level> {
    let entries = agent.context.status_board.entries().into_iter();
    entries.filter(|(subject, _)| subject == "cluster/replicas").map(|(_, at)| at.level).next()
}

async fn servers(world: &World, count: usize) -> Vec<Agent> {
    let first = Agent::start(frequent_checksums(world.server("s1", &[]))).await;
    let join = [first.addr()];
    let mut agents = vec![first];
    for n in 2..=count {
        agents.push(Agent::start(frequent_checksums(world.server(&format!("s{n}"), &join))).await);
    }
    let agents_ref = &agents;
    let wanted = if count == 2 { 1 } else { count };
    until("they vote", || {
        agents_ref.iter().all(|agent| agent.cluster.cluster_status().voters.len() >= wanted)
    })
    .await;
    agents
}

#[tokio::test(start_paused = true)]
async fn a_diverged_server_stops_and_rejoins_as_a_new_one() {
    let world = World::new();
    let mut agents = servers(&world, 3).await;
    agents[0].put("k", "v").await;
    until("all have it", || agents.iter().all(|agent| agent.has("k"))).await;
    let victim = agents.remove(1);
    let id = victim.cluster.cluster_status().id;
    corrupt(&victim, b"k").await;
    let mut n = 0;
    while !victim.context.shutdown.has_begun() {
        agents[0].put(&format!("more-{n}"), "v").await;
        n += 1;
        assert!(n < 3000, "nobody notices");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(level(&victim), Some(Level::Failed));
    assert!(agents.iter().all(|agent| !agent.context.shutdown.has_begun()));
    let config = victim.stop().await;
    let again = Agent::start(config).await;
    until("it has everything", || again.has("k") && again.has(&format!("more-{}", n - 1))).await;
    assert!(again.cluster.cluster_status().id > id, "it is another server");
    let flags = again.cluster.snapshot().key(b"k").map(|row| row.flags);
    assert_eq!(flags, Some(0), "what was wrong is gone");
    agents.push(again);
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_servers_that_differ_report_it_and_keep_running() {
    let world = World::new();
    let agents = servers(&world, 2).await;
    agents[0].put("k", "v").await;
    until("both have it", || agents.iter().all(|agent| agent.has("k"))).await;
    corrupt(&agents[1], b"k").await;
    let mut n = 0;
    while !agents.iter().all(|agent| level(agent) == Some(Level::Failed)) {
        agents[0].put(&format!("more-{n}"), "v").await;
        n += 1;
        assert!(n < 3000, "nobody notices");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(agents.iter().all(|agent| !agent.context.shutdown.has_begun()));
    for agent in agents {
        agent.stop().await;
    }
}

fn flags(agent: &Agent) -> Option<u64> {
    agent.cluster.snapshot().key(b"k").map(|row| row.flags)
}

fn differed(agent: &Agent) -> u64 {
    agent.metric("cluster_edge_differed_total")
}

#[tokio::test(start_paused = true)]
async fn a_diverged_edge_or_relay_fetches_a_new_snapshot() {
    let world = World::new();
    let server = Agent::start(frequent_checksums(world.server("s1", &[]))).await;
    let [relay, edge] = world.start_chain(&server).await;
    server.put("k", "v").await;
    for (victim, other) in [(&edge, &relay), (&relay, &edge)] {
        until("both have it", || flags(&edge) == Some(0) && flags(&relay) == Some(0)).await;
        let (before, well) = (differed(victim), differed(other));
        corrupt(victim, b"k").await;
        until("its state is corrupt", || flags(victim) == Some(1)).await;
        let mut n = 0;
        while differed(victim) == before {
            server.put(&format!("more-{n}"), "v").await;
            n += 1;
            assert!(n < 3000, "nobody notices");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        until("what was wrong is gone", || flags(victim) == Some(0)).await;
        server.put("last", "v").await;
        until("it goes on", || victim.has("last")).await;
        assert_eq!(differed(victim), before + 1, "once is enough");
        assert_eq!(differed(other), well, "the other one was well all along");
    }
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}
