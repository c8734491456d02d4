//! Cut links between servers, one by one and one way: a leader is elected and no request hangs.

use std::time::Duration;

use tokio::time::Instant;

use remora_model::{LeaseId, limits};
use remora_state::{Command, KvCommand, Outcome};

use super::network::TestNetwork;
use super::world::{Agent, ELECTION_MAX, World, until};
use crate::{Consistency, KeepAlive, ProposeError, ReadError};

/// Longest time that a request waits for a leader, with a margin.
const BOUND: Duration = limits::LEADER_TIMEOUT.saturating_add(Duration::from_secs(3));
/// Time within which another server leads, whatever was cut: the old leader's lease, the election
/// timeout and an election.
const ELECTED: Duration = Duration::from_secs(60);

fn set(key: &'static str) -> Command {
    let (key, value) = (key.into(), "v".into());
    Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None })
}

fn leader(servers: &[Agent]) -> usize {
    servers.iter().position(Agent::leads).unwrap()
}

/// Starts three servers, and returns the leader first.
async fn three(world: &World) -> Vec<Agent> {
    let mut servers = world.servers(3).await;
    until("a leader is known", || servers.iter().any(Agent::leads)).await;
    settled(&servers).await;
    let at = leader(&servers);
    servers.swap(0, at);
    servers
}

/// Waits until no entry is written any more. A change of voters takes two steps, and between them
/// every commit also needs a majority of the old voters.
async fn settled(servers: &[Agent]) {
    let applied = || -> Vec<u64> {
        servers.iter().map(|server| server.cluster.snapshot().applied().index).collect()
    };
    let begun = Instant::now();
    loop {
        let before = applied();
        tokio::time::sleep(Duration::from_secs(1)).await;
        if applied() == before && before.iter().all(|index| *index == before[0]) {
            return;
        }
        assert!(begun.elapsed() < ELECTED, "{before:?}");
    }
}

/// Writes through `agent`, and retries until it succeeds.
async fn writes(agent: &Agent, key: &'static str) {
    let begun = Instant::now();
    loop {
        match agent.cluster.propose(set(key)).await {
            Ok(outcome) => return assert_eq!(outcome, Outcome::Kv(true)),
            Err(error) => assert!(begun.elapsed() < ELECTED, "{key}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn stop(servers: Vec<Agent>, test_network: &TestNetwork) {
    test_network.heal();
    for server in servers {
        server.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_reports_no_quorum_in_time_and_another_leads() {
    let (world, test_network) = World::with_test_network();
    let servers = three(&world).await;
    let old = &servers[0];
    let lease = LeaseId(7);
    let ttl = Duration::from_secs(60);
    assert_eq!(
        old.cluster.propose(Command::LeaseGrant { id: lease, ttl }).await,
        Ok(Outcome::Done)
    );
    assert!(old.cluster.keep_alive(KeepAlive::Lease(lease)).await.is_ok());
    for other in &servers[1..] {
        test_network.cut_both_ways(old.name(), other.name());
    }
    let cut = Instant::now();
    let (write, read, beat) = tokio::join!(
        old.cluster.propose(set("appended")),
        old.cluster.read(Consistency::Linearizable),
        old.cluster.keep_alive(KeepAlive::Lease(lease)),
    );
    assert!(cut.elapsed() < BOUND, "{:?}", cut.elapsed());
    let unknown = write.unwrap_err();
    assert!(matches!(unknown, ProposeError::Unknown(_)), "it was appended: {unknown}");
    assert_eq!(read.err(), Some(ReadError::NoQuorum));
    assert_eq!(beat.err(), Some(ReadError::NoQuorum), "a deposed leader acknowledges nothing");

    let later = Instant::now();
    let (write, read) = tokio::join!(
        old.cluster.propose(set("refused")),
        old.cluster.read(Consistency::Linearizable),
    );
    assert_eq!((write, read.err()), (Err(ProposeError::NoQuorum), Some(ReadError::NoQuorum)));
    assert!(later.elapsed() < BOUND, "{:?}", later.elapsed());
    assert!(old.cluster.read(Consistency::Local).await.is_ok());
    until("it shows no leader", || old.cluster.cluster_status().leader.is_none()).await;

    writes(&servers[1], "without it").await;
    test_network.heal();
    until("it follows the new leader", || !old.leads() && old.has("without it")).await;
    assert!(!old.has("refused"));
    writes(old, "with it").await;
    stop(servers, &test_network).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_can_only_send_does_not_stall_the_others() {
    let (world, test_network) = World::with_test_network();
    let servers = three(&world).await;
    let old = &servers[0];
    for other in &servers[1..] {
        test_network.cut(other.name(), old.name());
    }
    let beat = old.cluster.keep_alive(KeepAlive::Presence).await;
    assert!(beat.is_err(), "{beat:?}");
    writes(&servers[1], "deaf").await;
    assert!(!old.leads());
    stop(servers, &test_network).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_can_only_receive_does_not_stall_the_others() {
    let (world, test_network) = World::with_test_network();
    let servers = three(&world).await;
    for other in &servers[1..] {
        test_network.cut(servers[0].name(), other.name());
    }
    writes(&servers[2], "mute").await;
    stop(servers, &test_network).await;
}

#[tokio::test(start_paused = true)]
async fn one_lost_link_deposes_no_leader_and_a_second_moves_it() {
    let (world, test_network) = World::with_test_network();
    let servers = three(&world).await;
    let [old, second, third] = &servers[..] else { panic!("three") };
    let term = old.cluster.cluster_status().term;
    test_network.cut_both_ways(old.name(), second.name());
    // Far longer than the second server's election timeout: the third one would not vote for it.
    let cut = Instant::now();
    while cut.elapsed() < ELECTION_MAX * 3 {
        assert_eq!(old.cluster.propose(set("on")).await, Ok(Outcome::Kv(true)));
        assert_eq!(third.cluster.propose(set("on")).await, Ok(Outcome::Kv(true)));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!((old.leads(), old.cluster.cluster_status().term), (true, term));
    test_network.cut_both_ways(old.name(), third.name());
    writes(third, "moved").await;
    writes(second, "both").await;
    test_network.heal();
    until("all are one again", || old.has("both")).await;
    stop(servers, &test_network).await;
}

#[tokio::test(start_paused = true)]
async fn an_isolated_follower_returns_without_disturbing_the_leader() {
    let (world, test_network) = World::with_test_network();
    let servers = three(&world).await;
    let [old, second, third] = &servers[..] else { panic!("three") };
    let term = old.cluster.cluster_status().term;
    test_network.cut_both_ways(second.name(), old.name());
    test_network.cut_both_ways(second.name(), third.name());
    writes(old, "meanwhile").await;
    // Longer than the leader's lease and the follower's election timeout together.
    tokio::time::sleep(ELECTION_MAX * 3).await;
    test_network.heal();
    until("it has caught up", || second.has("meanwhile")).await;
    until("it knows the leader", || second.cluster.cluster_status().leader.is_some()).await;
    assert_eq!((old.leads(), old.cluster.cluster_status().term), (true, term));
    stop(servers, &test_network).await;
}
