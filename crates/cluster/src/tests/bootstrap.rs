//! Bootstrap: which server bootstraps the cluster, and what a lone server does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use remora_lifecycle::{Gate, TaskContext};
use remora_model::{LeaseId, NodeId, NodeName};
use remora_raft::Status;
use remora_state::{Command, Outcome};
use remora_telemetry::Metrics;

use super::world::{Agent, World, until};
use crate::membership::bootstrap_expect::{BootstrapDecision, Discovered, decide};
use crate::peer::messages::PeerInfo;
use crate::server::backend::reported_silence;
use crate::{Cluster, ClusterError, Consistency, KeepAlive, RaftRole, TtlStatus, start};

fn addr(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

pub(super) fn peer_info(port: u16) -> PeerInfo {
    PeerInfo {
        run: 7,
        cluster: 9,
        id: NodeId(1),
        addr: addr(port),
        wants_servers: true,
        others: vec![],
        candidate: None,
    }
}

fn member(port: u16) -> Discovered {
    Discovered::Member(addr(port), peer_info(port))
}

#[test]
fn an_agent_bootstraps_only_if_it_discovers_no_other() {
    assert_eq!(decide(None, vec![]), BootstrapDecision::Bootstrap);
    assert_eq!(
        decide(None, vec![Discovered::Myself, Discovered::Myself]),
        BootstrapDecision::Bootstrap
    );
    let nobody = || Discovered::Unreachable("refused".to_owned());
    assert!(matches!(decide(None, vec![Discovered::Myself, nobody()]), BootstrapDecision::Wait(_)));
    assert!(matches!(
        decide(None, vec![Discovered::NonMember(addr(1), None)]),
        BootstrapDecision::Wait(_)
    ));
    let joins = decide(None, vec![nobody(), Discovered::NonMember(addr(1), None), member(2)]);
    assert_eq!(joins, BootstrapDecision::Join { addrs: vec![addr(2)], wants_servers: true });
}

#[test]
fn an_agent_asks_each_member_of_the_first_cluster_once() {
    let others = vec![(NodeId(2), addr(1)), (NodeId(3), addr(5))];
    let relay = Discovered::Member(addr(3), PeerInfo { others, ..peer_info(3) });
    let foreign = Discovered::Member(addr(2), PeerInfo { cluster: 10, ..peer_info(2) });
    let addrs = [1, 3, 5, 4].map(addr).into();
    let decision = decide(None, vec![member(1), foreign, relay, member(4)]);
    assert_eq!(decision, BootstrapDecision::Join { addrs, wants_servers: true });
}

/// Returns addresses on which nothing listens right now.
fn free(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| remora_net::reserve_port().unwrap()).collect()
}

/// Returns the configs of `count` servers that each expect `count` servers and name all of them.
fn expecting(world: &World, count: usize) -> Vec<crate::Config> {
    let places = free(count);
    let config = |n: usize| {
        let mut config = world.server(&format!("s{n}"), &places);
        (config.bind, config.advertise) = (places[n], places[n]);
        config.expect = u32::try_from(count).unwrap();
        config
    };
    (0..count).map(config).collect()
}

fn cluster_ids(agents: &[Agent]) -> Vec<u128> {
    let clusters = agents.iter().map(|agent| agent.cluster.snapshot().identity().cluster);
    clusters.filter(|cluster| *cluster != 0).collect()
}

#[tokio::test(start_paused = true)]
async fn servers_with_expect_bootstrap_one_cluster_although_one_restarts() {
    let world = World::new();
    let configs = expecting(&world, 3);
    let mut agents = Vec::new();
    for config in configs.iter().take(2).rev() {
        agents.push(Agent::start(config.clone()).await);
    }
    until("they know of each other", || {
        agents.iter().all(|agent| {
            let status_board = agent.context.status_board.entries();
            status_board.iter().any(|(_, entry)| entry.text.contains("met 2 of 3 agents: s0, s1"))
        })
    })
    .await;
    assert!(cluster_ids(&agents).is_empty(), "two of three do not bootstrap");
    let restarted = agents.remove(0).stop().await;
    agents.push(Agent::start(configs[2].clone()).await);
    agents.push(Agent::start(restarted).await);
    until("all vote", || {
        agents.iter().all(|agent| agent.cluster.cluster_status().voters.len() == 3)
    })
    .await;
    let clusters = cluster_ids(&agents);
    assert_eq!(clusters.len(), 3);
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");
    // A promise has no effect after the bootstrap: a member stays one.
    let last = agents.remove(1).stop().await;
    agents.push(Agent::start(last).await);
    until("it is back", || agents[2].cluster.cluster_status().synced).await;
    assert_eq!(cluster_ids(&agents), clusters);
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_expect_survives_its_first_server_as_soon_as_it_serves() {
    let (world, test_network) = World::with_test_network();
    let mut agents = Vec::new();
    for config in expecting(&world, 3) {
        agents.push(Agent::start(config).await);
    }
    until("one serves", || agents.iter().any(|agent| agent.cluster.cluster_status().synced)).await;
    let is_first = |agent: &Agent| agent.cluster.cluster_status().id == NodeId(1);
    let founder = agents.remove(agents.iter().position(is_first).unwrap());
    for other in &agents {
        test_network.cut_both_ways(founder.name(), other.name());
    }
    until("another leads", || agents.iter().any(Agent::leads)).await;
    for other in &agents {
        assert_eq!(other.put(other.name(), "1").await, Outcome::Kv(true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_first_server_still_waits_for_the_others() {
    let world = World::new();
    let mut config = world.server("s1", &[]);
    let join = free(1);
    (config.bind, config.advertise) = (join[0], join[0]);
    let config = Agent::start(config).await.stop().await;
    // As on disk if the founder fails before the others vote.
    let path = world.path("s1").join("identity");
    let identity = || std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, identity().trim_end().replacen('{', "{\"expects\":3,", 1)).unwrap();
    let first = Agent::start(config).await;
    until("it says what it waits for", || {
        first.status_board().contains("serves once 3 servers vote")
    })
    .await;
    let cluster_status = first.cluster.cluster_status();
    assert_eq!(
        (cluster_status.id, cluster_status.leader, cluster_status.synced),
        (NodeId(1), None, false)
    );
    assert!(first.cluster.read(Consistency::Local).await.is_err());
    let second = Agent::start(world.server("s2", &join)).await;
    until("two vote", || first.status_board().contains("vote: 2 do")).await;
    until("joins need a claim", || second.cluster.snapshot().has_claims()).await;
    // A follower has to pass the join on to a leader that serves nothing else yet.
    let _third = Agent::start(world.server("s3", &[second.addr()])).await;
    first.synced().await;
    assert_eq!(first.cluster.cluster_status().voters.len(), 3);
    until("it has forgotten that it waited", || !identity().contains("expects")).await;
    assert!(!first.status_board().contains("vote"), "{}", first.status_board());
}

#[tokio::test(start_paused = true)]
async fn servers_that_name_each_other_without_expect_give_advice() {
    let world = World::new();
    let mut configs = expecting(&world, 2);
    configs.iter_mut().for_each(|config| config.expect = 1);
    let mut agents = Vec::new();
    for config in configs {
        agents.push(Agent::start(config).await);
    }
    until("both wait and say why", || {
        agents.iter().all(|agent| {
            let status_board = agent.context.status_board.entries();
            status_board.iter().any(|(_, entry)| entry.text.contains("set cluster.expect"))
        })
    })
    .await;
    assert!(cluster_ids(&agents).is_empty());
    for agent in agents {
        agent.stop().await;
    }
}

async fn begin(config: crate::Config) -> Result<Cluster, ClusterError> {
    start(config, TaskContext::default(), &Metrics::default()).await
}

#[tokio::test(start_paused = true)]
async fn a_lone_server_bootstraps_serves_and_restarts_with_its_data() {
    let world = World::new();
    let agent = Agent::start(world.server("s1", &[])).await;
    let cluster_status = agent.cluster.cluster_status();
    assert_eq!((cluster_status.id, cluster_status.leader), (NodeId(1), Some(NodeId(1))));
    assert_eq!(cluster_status.raft, Some(RaftRole::Leader));
    assert!(cluster_status.synced && agent.leads());
    assert_eq!(agent.put("a", "1").await, Outcome::Kv(true));
    assert!(agent.has("a"), "what was acknowledged is visible here");
    let read = agent.cluster.read(Consistency::Linearizable).await.unwrap();
    assert!(read.key(b"a").is_some());
    let cluster = read.identity().cluster;
    agent.context.readiness_gates.wait(Gate::Synced).await;

    let config = agent.stop().await;
    let agent = Agent::start(config).await;
    assert!(agent.has("a"), "before anything else is heard of");
    assert_eq!(agent.cluster.snapshot().identity().cluster, cluster);
    agent.put("b", "2").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_lives_while_it_is_kept_alive() {
    let world = World::new();
    let agent = Agent::start(world.server("s1", &[])).await;
    let (id, ttl) = (LeaseId(7), Duration::from_secs(4));
    agent.cluster.propose(Command::LeaseGrant { id, ttl }).await.unwrap();
    for _ in 0..6 {
        assert_eq!(agent.cluster.keep_alive(KeepAlive::Lease(id)).await, Ok(TtlStatus::For(ttl)));
        tokio::time::sleep(ttl / 4).await;
    }
    until("expired", || agent.cluster.snapshot().lease(id).is_none()).await;
    assert_eq!(agent.cluster.keep_alive(KeepAlive::Lease(id)).await, Ok(TtlStatus::Gone));
    agent.stop().await;
}

fn on_real_sockets(config: crate::Config) -> crate::Config {
    crate::Config { environment: crate::Environment::default(), ..config }
}

#[tokio::test]
async fn a_server_whose_join_names_only_itself_bootstraps() {
    let world = World::on_real_clock();
    let mut config = on_real_sockets(world.server("s1", &[]));
    let free = remora_net::bind_tcp("test", addr(0), &[]).unwrap().local_addr().unwrap();
    (config.bind, config.advertise) = (free, free);
    config.join = vec![free.to_string(), format!("localhost:{}", free.port())];
    let agent = Agent::start(config).await;
    agent.synced().await;
    assert_eq!(agent.cluster.cluster_status().id, NodeId(1));
    agent.stop().await;
}

#[tokio::test]
async fn an_invalid_config_fails_the_start() {
    let world = World::on_real_clock();
    let mut bare = world.server("s1", &[([127, 0, 0, 1], 1).into()]);
    bare.token = None;
    let error = begin(bare).await.err().unwrap().to_string();
    assert!(error.contains("cluster.token_file") && error.contains("join-token"), "{error}");

    let mut diskless = world.server("s1", &[]);
    diskless.data_dir = None;
    assert!(begin(diskless).await.err().unwrap().to_string().contains("data_dir"));

    let mut nobody = world.server("s1", &[]);
    nobody.expect = 3;
    assert!(begin(nobody).await.err().unwrap().to_string().contains("cluster.expect"));

    let lost = world.edge("e1", &[]);
    assert!(begin(lost).await.err().unwrap().to_string().contains("cluster.join"));

    let agent = Agent::start(on_real_sockets(world.server("s1", &[]))).await;
    let mut taken = on_real_sockets(world.server("s2", &[]));
    taken.bind = agent.addr();
    assert!(begin(taken).await.err().unwrap().to_string().contains("in use"));
    let config = agent.stop().await;

    let mut renamed = config;
    renamed.name = NodeName::new("other").unwrap();
    let error = begin(renamed.clone()).await.err().unwrap().to_string();
    assert!(error.contains("identity") && error.contains("s1"), "{error}");
    std::fs::write(world.path("s1").join("identity"), "{").unwrap();
    let error = begin(renamed).await.err().unwrap().to_string();
    assert!(error.contains("identity"), "{error}");
}

#[test]
fn the_only_voter_reports_no_silence_of_its_quorum() {
    let now = Instant::now() + Duration::from_secs(60);
    let silence = |voters: u64, acked: Duration| {
        let status = Status {
            id: NodeId(1),
            term: 1,
            leader: Some(NodeId(1)),
            role: remora_raft::Role::Leader,
            voters: (1..=voters).map(NodeId).collect(),
            settled_voters: Vec::new(),
            learners: Vec::new(),
            last_log: None,
            committed: None,
            applied: None,
            synced: true,
            matched: BTreeMap::new(),
            has_followed: false,
            quorum_acked: Some(now - acked),
        };
        reported_silence(status.quorum_silence(now))
    };
    let long = Duration::from_secs(50);
    assert_eq!(silence(1, long), Duration::ZERO);
    assert_eq!(silence(3, long), long);
    assert_eq!(silence(3, Duration::from_millis(300)), Duration::ZERO);
}
