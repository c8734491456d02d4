//! Two releases in one cluster: the feature level rises once the last agent supports it.

use remora_lifecycle::TaskContext;
use remora_state::{LEVEL, Outcome};
use remora_telemetry::Metrics;

use super::world::{Agent, World, until};
use crate::{Config, Consistency, ReadError, start};

const NEWER: u32 = LEVEL + 1;

fn newer(config: Config) -> Config {
    Config { level: NEWER, ..config }
}

fn level(agent: &Agent) -> u32 {
    agent.cluster.snapshot().identity().level
}

fn says(agent: &Agent, words: &str) -> bool {
    agent.context.status_board.entries().iter().any(|(_, entry)| entry.text.contains(words))
}

#[tokio::test(start_paused = true)]
async fn the_last_agent_raises_the_cluster_and_older_ones_are_refused_from_then_on() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let join = [servers[1].addr(), servers[2].addr()];
    let edge = Agent::start(world.edge("e1", &join)).await;
    edge.synced().await;
    assert_eq!(edge.put("before", "v").await, Outcome::Kv(true));

    let mut last = None;
    for _ in 0..3 {
        let config = servers.remove(0).stop().await;
        last = Some(config.clone());
        let again = Agent::start(newer(config)).await;
        until("its row says so", || {
            let id = again.cluster.cluster_status().id;
            again.cluster.snapshot().member(id).is_some_and(|member| member.level == NEWER)
        })
        .await;
        servers.push(again);
    }
    // The leader has checked the level more than once since.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert!(servers.iter().all(|server| level(server) == LEVEL), "the edge does not speak it yet");
    assert_eq!(edge.put("meanwhile", "v").await, Outcome::Kv(true));
    edge.stop().await;
    let join: Vec<_> = servers.iter().map(Agent::addr).collect();
    let edge = Agent::start(newer(world.edge("e1", &join))).await;
    until("all are raised", || servers.iter().all(|server| level(server) == NEWER)).await;
    edge.stop().await;

    // Agents of an older release are told why they cannot join or return.
    let outdated = "install a newer release";
    let edge = Agent::start(world.edge("e2", &join)).await;
    let stranger = Agent::start(world.server("s4", &join)).await;
    for agent in [&edge, &stranger] {
        until("it is refused", || says(agent, outdated)).await;
        assert!(!agent.cluster.cluster_status().synced);
        let read = agent.cluster.read(Consistency::Local).await;
        assert_eq!(read.err(), Some(ReadError::NotSynced));
    }
    let _ = servers.pop().unwrap().stop().await;
    let context = TaskContext::default();
    match start(last.unwrap(), context.clone(), &Metrics::default()).await {
        Err(error) => assert!(error.to_string().contains(outdated), "{error}"),
        Ok(_) => until("it stops", || context.shutdown.has_begun()).await,
    }
    context.shutdown.begin();
    stranger.stop().await;
    edge.stop().await;
    for server in servers {
        server.stop().await;
    }
}
