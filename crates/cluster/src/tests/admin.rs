//! Operators' requests to a running cluster.

use std::time::Duration;

use tokio::time::sleep;

use remora_model::NodeId;
use remora_state::{Command, Outcome, Settings};

use super::world::{Agent, World, until};
use crate::{AdminError, AdminRequest, RaftRole};

fn leader(agents: &[Agent]) -> usize {
    agents.iter().position(Agent::leads).expect("one leads")
}

fn id(agent: &Agent) -> NodeId {
    agent.cluster.cluster_status().id
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_on_request() {
    let world = World::new();
    let agents = world.servers(3).await;
    // Any server accepts the request: each in turn transfers the leadership to the next one.
    for at in [0, 1, 2] {
        let to = (leader(&agents) + 1) % 3;
        let operation = AdminRequest::TransferLeader(Some(id(&agents[to])));
        agents[at].cluster.admin_request(operation).await.unwrap();
        until("it leads", || agents[to].leads()).await;
        agents[at].cluster.admin_request(operation).await.unwrap();
        assert!(agents[to].leads(), "asked again, nothing happens");
    }
    let before = leader(&agents);
    let any = AdminRequest::TransferLeader(None);
    agents[(before + 1) % 3].cluster.admin_request(any).await.unwrap();
    until("another leads", || !agents[before].leads()).await;
    until("one leads", || agents.iter().any(Agent::leads)).await;
    let stranger = AdminRequest::TransferLeader(Some(NodeId(77)));
    let refused = agents[0].cluster.admin_request(stranger).await.unwrap_err();
    assert!(refused.to_string().contains("77"), "{refused}");
    assert!(matches!(refused, AdminError::Refused(_)), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn servers_are_removed_down_to_the_last() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    // Removes the leader, through another server.
    let gone = agents.remove(leader(&agents));
    let operation = AdminRequest::RemoveServer(id(&gone));
    agents[0].cluster.admin_request(operation).await.unwrap();
    until("two vote", || agents.iter().all(|a| a.cluster.cluster_status().voters.len() == 2)).await;
    until("it is no member", || agents[0].cluster.snapshot().member(id(&gone)).is_none()).await;
    let again = agents[0].cluster.admin_request(operation).await.unwrap_err();
    assert!(again.to_string().contains("there is no server"), "{again}");
    drop(gone.stop().await);
    assert!(matches!(agents[0].put("two", "x").await, Outcome::Kv(true)));
    // One of two servers leads, which needs both votes.
    until("one leads", || agents.iter().any(Agent::leads)).await;
    let gone = agents.remove(1 - leader(&agents));
    agents[0].cluster.admin_request(AdminRequest::RemoveServer(id(&gone))).await.unwrap();
    until("one votes", || agents[0].cluster.cluster_status().voters.len() == 1).await;
    drop(gone.stop().await);
    assert!(matches!(agents[0].put("one", "x").await, Outcome::Kv(true)));
    let last = AdminRequest::RemoveServer(id(&agents[0]));
    let refused = agents[0].cluster.admin_request(last).await.unwrap_err();
    assert!(refused.to_string().contains("the only one that votes"), "{refused}");
    assert!(matches!(agents[0].put("still", "x").await, Outcome::Kv(true)));
}

/// Only one membership change can be in flight. The second request waits, and is not rejected.
#[tokio::test(start_paused = true)]
async fn two_servers_can_be_removed_at_once() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    let left = agents.remove(leader(&agents));
    let [one, two] = [0, 1].map(|at| AdminRequest::RemoveServer(id(&agents[at])));
    let (one, two) = tokio::join!(left.cluster.admin_request(one), left.cluster.admin_request(two));
    assert_eq!((one, two), (Ok(()), Ok(())));
    until("one votes", || left.cluster.cluster_status().voters == [id(&left)]).await;
    assert!(matches!(left.put("alone", "x").await, Outcome::Kv(true)));
}

#[tokio::test(start_paused = true)]
async fn surplus_voters_become_learners() {
    let world = World::new();
    let agents = world.servers(3).await;
    let wanted = async |voters| {
        let settings = agents[0].cluster.snapshot().identity().settings.clone();
        let command = Command::Settings(Settings { voters, ..settings });
        agents[1].cluster.decide(command).await.unwrap();
    };
    wanted(1).await;
    until("one votes", || agents.iter().all(|a| a.cluster.cluster_status().voters.len() == 1))
        .await;
    until("one leads", || agents.iter().any(Agent::leads)).await;
    let at = leader(&agents);
    assert_eq!(agents[at].cluster.cluster_status().voters, [id(&agents[at])], "the leader remains");
    agents[at].put("k", "v").await;
    for agent in agents.iter().filter(|agent| !agent.leads()) {
        until("it stands by", || agent.cluster.cluster_status().raft == Some(RaftRole::Learner))
            .await;
        until("it has everything", || agent.has("k")).await;
    }
    wanted(3).await;
    until("all vote again", || agents.iter().all(|a| a.cluster.cluster_status().voters.len() == 3))
        .await;
}

/// A promotion raises the number of voters, which makes the leader choose a learner too.
#[tokio::test(start_paused = true)]
async fn the_requested_learner_is_promoted_and_no_other() {
    for position in [0, 1] {
        let world = World::new();
        let mut learners = world.servers(3).await;
        let leader = learners.remove(leader(&learners));
        let settings = leader.cluster.snapshot().identity().settings.clone();
        leader.cluster.decide(Command::Settings(Settings { voters: 1, ..settings })).await.unwrap();
        until("one votes", || leader.cluster.cluster_status().voters.len() == 1).await;
        // Both learners are stable after this.
        sleep(Duration::from_secs(5)).await;

        let requested = id(&learners[position]);
        leader.cluster.admin_request(AdminRequest::Promote(requested)).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(leader.cluster.cluster_status().voters, [id(&leader), requested]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_refers_operators_to_a_server_and_can_be_removed() {
    let world = World::new();
    let servers = world.servers(1).await;
    let edge = Agent::start(world.edge("e1", &[servers[0].addr()])).await;
    edge.synced().await;
    let error = edge.cluster.admin_request(AdminRequest::TransferLeader(None)).await.unwrap_err();
    assert!(matches!(error, AdminError::NotServer(_)), "{error:?}");
    assert!(error.to_string().contains("s1"), "{error}");
    assert!(edge.cluster.revoke("e1").await.is_err());
    let known = id(&edge);
    assert_eq!(servers[0].cluster.revoke("E1").await, Ok(Some(known)));
    assert!(servers[0].cluster.snapshot().member(known).is_none());
    let by_host = servers[0].cluster.revoke("s1.example").await;
    assert!(matches!(by_host, Err(AdminError::Refused(_))), "{by_host:?}");
    let nobody = servers[0].cluster.revoke("99").await;
    assert_eq!(nobody, Err(AdminError::NoAgent("99".to_owned())));
    let alone =
        servers[0].cluster.admin_request(AdminRequest::TransferLeader(None)).await.unwrap_err();
    assert!(matches!(alone, AdminError::Refused(_)), "{alone:?}");
}
