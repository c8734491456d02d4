//! Servers that lost all or part of their log rejoin as new servers under their old name.

use std::sync::Arc;
use std::time::Duration;

use remora_identity::{DataDir, Identity, JoinToken};
use remora_lifecycle::Level;
use remora_lifecycle::disk::RealDisk;
use remora_model::{LogMark, NodeId, NodeName, Role};
use remora_state::{Command, TokenDef, TokenPut};

use super::world::{Agent, World, until};
use crate::backend::Backend;

fn files(world: &World, name: &str) -> DataDir {
    DataDir::new(Arc::new(RealDisk), world.path(name))
}

fn identity(world: &World, name: &str) -> Identity {
    files(world, name).load_identity(&NodeName::new(name).unwrap()).unwrap().unwrap()
}

/// Restarts a server whose log is missing. It gets another id, receives everything, and votes.
async fn rejoins_as_new(world: &World, agents: &mut Vec<Agent>, config: crate::Config) {
    let old = identity(world, config.name.as_str()).admitted.unwrap().node;
    let again = Agent::start(config).await;
    // The leader finds that no server answers as the old one, and removes it.
    until("it is admitted", || again.cluster.cluster_status().id > NodeId(3)).await;
    until("the old one is gone", || agents[0].cluster.snapshot().member(old).is_none()).await;
    until("it votes", || {
        let cluster_status = agents[0].cluster.cluster_status();
        cluster_status.voters.contains(&again.cluster.cluster_status().id)
            && !cluster_status.voters.contains(&old)
    })
    .await;
    until("it knows everything", || again.has("kept")).await;
    assert!(identity(world, again.config.name.as_str()).lost.is_none());
    agents.push(again);
}

#[tokio::test(start_paused = true)]
async fn a_server_without_its_log_joins_again_as_a_new_one() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    agents[0].put("kept", "v").await;
    until("everybody has it", || agents.iter().all(|agent| agent.has("kept"))).await;
    let config = agents.remove(2).stop().await;
    let mark = identity(&world, "s3").log.unwrap();
    assert!(mark.floor > 0, "{mark:?}");
    std::fs::remove_dir_all(world.path("s3").join("wal")).unwrap();
    rejoins_as_new(&world, &mut agents, config).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_without_its_log_joins_again_with_its_used_up_token() {
    let world = World::new();
    let mut agents = world.servers(2).await;
    let root = agents[0].cluster.snapshot().identity().root.unwrap();
    let token = JoinToken::generate(Role::Server, root).unwrap();
    let public = token.key().unwrap().public().to_vec().into();
    let def = TokenDef { id: token.id(), role: Role::Server, public };
    let put = Command::TokenPut(TokenPut { def, ttl: None, uses: Some(1) });
    agents[0].cluster.decide(put).await.unwrap();
    agents[0].put("kept", "v").await;
    let config = crate::Config { token: Some(token), ..world.server("s3", &[agents[0].addr()]) };
    let third = Agent::start(config).await;
    until("it votes", || third.cluster.cluster_status().voters.len() == 3).await;
    let config = third.stop().await;
    std::fs::remove_dir_all(world.path("s3").join("wal")).unwrap();
    rejoins_as_new(&world, &mut agents, config).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_server_that_lost_its_log_rejoins_and_never_bootstraps_again() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    agents[0].put("kept", "v").await;
    let others = [agents[1].addr(), agents[2].addr()];
    until("it has written down where they are", || {
        let peers = identity(&world, "s1").peers;
        others.iter().all(|addr| peers.contains(addr))
    })
    .await;
    let config = agents.remove(0).stop().await;
    assert!(config.join.is_empty());
    // The log exists, but ends before an index that was already durable.
    let mut shortened = identity(&world, "s1");
    shortened.log = shortened.log.map(|mark| LogMark { floor: 100_000, ..mark });
    files(&world, "s1").store_identity(&shortened).unwrap();
    rejoins_as_new(&world, &mut agents, config).await;
    let log_dir = world.path("s1").join("lost").join("wal");
    assert!(std::fs::read_dir(log_dir).unwrap().next().is_some(), "the remains are kept");
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_learns_of_its_lost_log_stops_and_resets_its_identity() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    agents[0].put("kept", "v").await;
    until("everybody has it", || agents.iter().all(|agent| agent.has("kept"))).await;
    let at = (1..3).find(|at| !agents[*at].leads()).unwrap();
    let leader = agents.iter().position(Agent::leads).unwrap();
    let config = agents.remove(at).stop().await;
    let name = config.name.as_str().to_owned();
    // Another log under the same id. Only the leader can know that it is not the one it replicated
    // to.
    let mut swapped = identity(&world, &name);
    swapped.log = swapped.log.map(|mark| LogMark { incarnation: 1, ..mark });
    files(&world, &name).store_identity(&swapped).unwrap();
    let again = Agent::start(config).await;
    until("it stops", || again.context.shutdown.has_begun()).await;
    let status_board = again.context.status_board.entries();
    let failure = status_board.iter().find(|(_, entry)| entry.level == Level::Failed).unwrap();
    assert!(failure.1.text.contains("lost acknowledged entries"), "{failure:?}");
    let config = again.stop().await;
    let now = identity(&world, &name);
    assert!(now.admitted.is_none() && now.lost.is_some(), "{now:?}");
    let still = agents.iter().position(Agent::leads);
    assert!(still.is_some() && leader < 3, "the others go on");
    agents[0].put("meanwhile", "v").await;
    tokio::time::timeout(Duration::from_secs(60), async {
        rejoins_after(&world, &mut agents, config, now.lost.unwrap().node).await;
    })
    .await
    .unwrap();
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_stops_if_raft_fails_and_resumes_after_a_restart() {
    let world = World::new();
    let agent = Agent::start(world.server("s1", &[])).await;
    agent.put("kept", "v").await;
    let Some(Backend::Server(server)) = agent.cluster.backend_slot.backend() else {
        panic!("it is a server");
    };
    assert!(!agent.context.shutdown.has_begun());
    // Raft also stops after a failed fsync.
    server.raft.shutdown().await;
    until("it stops", || agent.context.shutdown.has_begun()).await;
    assert!(
        agent.status_board().contains("cannot be written any more"),
        "{}",
        agent.status_board()
    );
    let again = Agent::start(agent.stop().await).await;
    until("it has everything", || again.has("kept")).await;
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_was_removed_while_it_had_no_log_joins_again() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    agents[0].put("kept", "v").await;
    // It will ask both servers, and so hear from a quorum that its former member was removed.
    until("it has saved their addresses", || identity(&world, "s3").peers.len() >= 2).await;
    let config = agents.remove(2).stop().await;
    agents[0].put("meanwhile", "v").await;
    std::fs::remove_dir_all(world.path("s3").join("wal")).unwrap();
    let old = identity(&world, "s3").admitted.unwrap().node;
    rejoins_after(&world, &mut agents, config, old).await;
    for agent in agents {
        agent.stop().await;
    }
}

async fn rejoins_after(world: &World, agents: &mut Vec<Agent>, config: crate::Config, old: NodeId) {
    agents[0].cluster.propose(Command::RemoveMember(old)).await.unwrap();
    let again = Agent::start(config).await;
    until("it is admitted", || again.cluster.cluster_status().id > NodeId(3)).await;
    until("it knows everything", || again.has("kept") && again.has("meanwhile")).await;
    let id = again.cluster.cluster_status().id;
    until("it votes", || agents[0].cluster.cluster_status().voters.contains(&id)).await;
    assert!(!again.context.shutdown.has_begun(), "{}", again.status_board());
    assert!(identity(world, again.config.name.as_str()).admitted.is_some());
    agents.push(again);
}
