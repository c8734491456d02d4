//! Edges: they replicate, forward writes, fail over to another upstream, and are noticed when gone.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;

use remora_access::Caller;
use remora_lifecycle::Gate;
use remora_model::{Health, NodeName, Role, SessionId, Source};
use remora_state::{
    Behavior, CatalogOp, Command, KvCommand, NodeDef, Outcome, PRESENT, SessionDef, presence_check,
};

use super::world::{Agent, World, until};
use crate::{Cluster, Config, ConfiguredRole, Consistency, KeepAlive, ReadError, TtlStatus};

/// Registers an agent's own node, which fails after `ttl` without a heartbeat.
pub(super) async fn register_node(agent: &Agent, ttl: Duration) {
    let def = NodeDef {
        name: agent.name().into(),
        agent: Some(agent.cluster.cluster_status().id),
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: ttl,
    };
    let check = CatalogOp::PutCheck {
        node: agent.cluster.name().folded(),
        def: presence_check(),
        status: Health::Passing,
        output: PRESENT.to_owned(),
        source: Source::System,
    };
    let ops = vec![CatalogOp::PutNode(def), check];
    assert_eq!(agent.cluster.propose(Command::Catalog(ops)).await, Ok(Outcome::Done));
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_is_about_to_sync_is_waited_for() {
    let world = World::new();
    let outside = Cluster::outside(NodeName::new("n1").unwrap());
    assert_eq!(outside.synced().await.err(), Some(ReadError::NotSynced));
    let server = Agent::start(world.server("s1", &[])).await;
    assert!(server.cluster.synced().await.unwrap().is_bootstrapped());
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    until("it has joined", || edge.cluster.cluster_status().id.0 != 0).await;
    assert!(edge.cluster.synced().await.unwrap().is_bootstrapped());
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_replicates_forwards_writes_and_survives_its_upstream() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    servers[0].put("old", "v").await;
    let edge = Agent::start(world.edge("e1", &[servers[0].addr(), servers[1].addr()])).await;
    edge.context.readiness_gates.wait(Gate::Synced).await;
    assert!(edge.has("old"));
    let cluster_status = edge.cluster.cluster_status();
    assert_eq!((cluster_status.role, cluster_status.raft), (Role::Edge, None));
    let is_recent = || edge.cluster.cluster_status().last_contact < Duration::from_secs(1);
    until("its last contact is recent", is_recent).await;
    assert_eq!(cluster_status.voters.len(), 3);
    assert_eq!(edge.put("mine", "v").await, Outcome::Kv(true));
    assert!(edge.has("mine"), "read your writes");
    servers[1].put("theirs", "v").await;
    let read = edge.cluster.read(Consistency::Linearizable).await.unwrap();
    assert!(read.key(b"theirs").is_some());

    let upstream = edge.cluster.cluster_status().upstream.unwrap();
    let at = servers.iter().position(|server| server.addr() == upstream).unwrap();
    let lost = servers.remove(at);
    let stopping = tokio::spawn(lost.stop());
    until("it moves", || edge.cluster.cluster_status().upstream.is_some_and(|now| now != upstream))
        .await;
    assert!(edge.cluster.read(Consistency::Local).await.is_ok());
    assert_eq!(edge.put("after", "v").await, Outcome::Kv(true));
    assert!(servers[0].cluster.read(Consistency::Linearizable).await.is_ok());
    assert!(servers[0].has("after"));
    stopping.await.unwrap();
    edge.stop().await;
    for server in servers {
        server.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_ends_the_pause_of_its_own_edges_stream_only() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let replica = server.cluster.replica.clone();
    let [own, other] = [&edge, &server].map(|agent| {
        let id = agent.cluster.cluster_status().id;
        replica.feed().add_receiver(Some(id), replica.snapshot().applied())
    });
    edge.put("mine", "v").await;
    assert!(own.is_awaited().now_or_never().is_some());
    assert!(other.is_awaited().now_or_never().is_none());
    drop((own, other));
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_agent_is_marked_failed_after_its_ttl() {
    let ttl = Duration::from_secs(4);
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    assert_eq!(
        edge.cluster.keep_alive(KeepAlive::Presence).await,
        Ok(TtlStatus::Gone),
        "no node yet"
    );
    let node = edge.cluster.name().folded();
    register_node(&edge, ttl).await;
    let mut beaten = Instant::now();
    for _ in 0..6 {
        // Taken first, as the TTL starts before the response arrives.
        beaten = Instant::now();
        assert_eq!(edge.cluster.keep_alive(KeepAlive::Presence).await, Ok(TtlStatus::For(ttl)));
        tokio::time::sleep(ttl / 4).await;
    }
    edge.stop().await;
    let silent = || server.cluster.snapshot().is_failed(&node);
    until("missed", silent).await;
    let after = beaten.elapsed();
    assert!(after >= ttl, "never early: {after:?}");
    assert!(after < ttl * 2, "nor late: {after:?}");
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_the_client_urls_of_servers_are_replicated() {
    let world = World::new();
    let with_url = |config| Config { client_urls: vec!["http://host:2379".to_owned()], ..config };
    let server = Agent::start(with_url(world.server("s1", &[]))).await;
    let edge = Agent::start(with_url(world.edge("e1", &[server.addr()]))).await;
    edge.synced().await;
    let state = edge.cluster.read(Consistency::Linearizable).await.unwrap();
    let urls = ["s1", "e1"].map(|name| state.member_named(name).unwrap().client_urls.len());
    assert_eq!(urls, [1, 0]);
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_session_is_made_renewed_and_ended_from_an_edge() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let node = CatalogOp::PutNode(NodeDef {
        name: "n".into(),
        agent: None,
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    });
    let (id, ttl) = (SessionId(7), Duration::from_secs(10));
    let session = SessionDef {
        id,
        name: String::new(),
        node: "n".into(),
        behavior: Behavior::Release,
        ttl: Some(ttl),
        ttl_text: "10s".to_owned(),
        lock_delay: 0,
        node_checks: Vec::new(),
        service_checks: None,
        checks: Vec::new(),
    };
    let propose = async |command| edge.cluster.propose(command).await;
    // Without a caller, an edge may only change its own node.
    let node = Command::Catalog(vec![node]).by(Caller::Nobody);
    assert_eq!(propose(node).await, Ok(Outcome::Done));
    assert_eq!(edge.cluster.keep_alive(KeepAlive::Session(id)).await, Ok(TtlStatus::Gone));
    assert_eq!(propose(Command::SessionCreate(session)).await, Ok(Outcome::Done));
    assert_eq!(edge.cluster.keep_alive(KeepAlive::Session(id)).await, Ok(TtlStatus::For(ttl * 2)));
    let (key, value) = (bytes::Bytes::from("k"), bytes::Bytes::from("v"));
    let acquire = KvCommand::Acquire { key, value, flags: 0, session: id };
    assert_eq!(propose(Command::Kv(acquire)).await, Ok(Outcome::Kv(true)));
    let holder = |agent: &Agent| agent.cluster.snapshot().key(b"k").and_then(|row| row.holder());
    assert_eq!((holder(&edge), holder(&server)), (Some(id), Some(id)));
    assert_eq!(propose(Command::SessionDestroy(id)).await, Ok(Outcome::Done));
    assert_eq!((holder(&edge), edge.cluster.snapshot().sessions().count()), (None, 0));
    // Only the leader may expire a session.
    let expire = Command::SessionExpire { ids: vec![id], term: 1 };
    assert!(propose(expire).await.is_err());
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn role_auto_becomes_a_server_only_if_one_is_needed() {
    let world = World::new();
    let mut first = world.server("s1", &[]);
    (first.settings.voters, first.settings.standbys) = (1, 1);
    let first = Agent::start(first).await;
    let join = [first.addr()];
    // All agents have one config, like machines made from one image.
    let auto = |name: &str| {
        let mut config = world.server(name, &join);
        (config.role, config.expect) = (ConfiguredRole::Auto, 3);
        config
    };
    let spare = Agent::start(auto("s2")).await;
    spare.synced().await;
    assert_eq!(spare.cluster.cluster_status().role, Role::Server);
    let surplus = Agent::start(auto("s3")).await;
    surplus.synced().await;
    assert_eq!(surplus.cluster.cluster_status().role, Role::Edge);
    assert_eq!(first.cluster.cluster_status().voters.len(), 1, "one voter was asked for");
    for agent in [surplus, spare, first] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_restarted_under_its_name_replaces_its_old_member() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let config = world.edge("e1", &[server.addr()]);
    let old = Agent::start(config.clone()).await;
    old.synced().await;
    let id = old.cluster.cluster_status().id;
    old.stop().await;
    let new = Agent::start(config).await;
    new.synced().await;
    assert!(new.cluster.cluster_status().id > id, "ids are never used again");
    let state = server.cluster.snapshot();
    assert_eq!(
        state.member_named("e1").map(|member| member.id),
        Some(new.cluster.cluster_status().id)
    );
    new.stop().await;
    server.stop().await;
}
