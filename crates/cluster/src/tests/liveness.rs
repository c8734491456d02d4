//! Liveness and readiness, with a quorum and without one.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use remora_model::{Member, NodeId, NodeName, Role};

use super::world::{Agent, SOON, World};
use crate::Cluster;
use crate::server::liveness::{Contact, LivenessCheck, SILENCE};

#[test]
fn a_server_is_silent_once_calls_have_failed_for_some_time() {
    let cluster = Cluster::solo(NodeName::new("s1").unwrap());
    let state = cluster.snapshot();
    let other = Member { id: NodeId(2), ..Member::clone(state.member(NodeId(1)).unwrap()) };
    let start = Instant::now();
    let answers = |silence, missed: Option<&str>| {
        let look =
            LivenessCheck { me: NodeId(1), state: &state, undecided: None, now: start + silence };
        let contact = Contact { last: start, missed: missed.map(str::to_owned) };
        look.answers(&other, Some(&contact))
    };
    assert!(answers(SILENCE * 2, None), "nobody has called it meanwhile");
    assert!(answers(SILENCE / 2, Some("refused")));
    assert!(!answers(SILENCE, Some("refused")));
}

#[test]
fn without_a_quorum_an_edge_is_alive_only_by_local_heartbeats() {
    let cluster = Cluster::solo(NodeName::new("s1").unwrap());
    let state = cluster.snapshot();
    let server = Member::clone(state.member(NodeId(1)).unwrap());
    let edge = Member { id: NodeId(2), role: Role::Edge, ..server };
    let start = Instant::now();
    let answers = |undecided, heard: bool| {
        let look =
            LivenessCheck { me: NodeId(1), state: &state, undecided, now: start + SILENCE / 2 };
        let contact = Contact { last: start, missed: None };
        look.answers(&edge, heard.then_some(&contact))
    };
    // The edge has no node, so the state does not show it as alive.
    assert!(!answers(None, true), "with a quorum the replicated state decides");
    assert!(answers(Some(SILENCE), true));
    assert!(!answers(Some(SILENCE), false));
}

/// Waits until `agent` reports exactly these servers as silent.
async fn until_silent(agent: &Agent, expected: &BTreeSet<NodeId>) {
    let servers = async || {
        let (silent, state) = (agent.cluster.silent().await, agent.cluster.snapshot());
        let is_server =
            |id: &NodeId| state.member(*id).is_some_and(|member| member.role == Role::Server);
        silent.into_iter().filter(is_server).collect::<BTreeSet<NodeId>>()
    };
    let look = async {
        while servers().await != *expected {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let silent = timeout(SOON, look).await;
    assert!(silent.is_ok(), "{}: {:?}", agent.name(), servers().await);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_liveness_is_known_and_agents_count_as_cut_off() {
    let world = World::new();
    let mut agents = world.servers(3).await;
    let edge = Agent::start(world.edge("e1", &[agents[0].addr()])).await;
    edge.synced().await;
    for agent in agents.iter().chain([&edge]) {
        until_silent(agent, &BTreeSet::new()).await;
    }
    let cut_off = timeout(Duration::from_millis(500), agents[0].cluster.until_cut_off()).await;
    assert!(cut_off.is_err(), "with a quorum the agent is not cut off");
    let last = agents.remove(0);
    let gone: BTreeSet<NodeId> =
        agents.iter().map(|agent| agent.cluster.cluster_status().id).collect();
    for agent in agents {
        agent.stop().await;
    }
    timeout(SOON, last.cluster.until_cut_off()).await.expect("it is alone");
    until_silent(&last, &gone).await;
    until_silent(&edge, &gone).await;
    last.stop().await;
    timeout(SOON, edge.cluster.until_cut_off()).await.expect("it follows nobody");
}
