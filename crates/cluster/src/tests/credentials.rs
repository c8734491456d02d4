//! Join tokens, revoked agents, and certificates that renew while connections stay up.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use remora_identity::{JoinToken, Key, Lifetimes, OfflineTokens, prove};
use remora_lifecycle::{Shutdown, TaskContext, Tasks};
use remora_model::{NodeId, NodeName, Role};
use remora_rpc::{
    ConnectionPool, LocalCertificate, Peer, PeerAuthenticator, PeerRejected, PeerTls, RpcChannel,
    VerifiedPeer,
};
use remora_state::{Admission, Command, Outcome, Settings, TokenDef, TokenPut};
use remora_telemetry::Metrics;

use super::world::{Agent, SOON, World, until, wall_time};
use crate::membership::join_client::request_renewal;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::join::JoinRequest;
use crate::peer::messages::{PeerRequest, PeerResponse, decode, encode};
use crate::{Clock, ConfiguredRole, start};

/// Returns a new join token, which the cluster of `agent` knows.
async fn make_token(agent: &Agent, role: Role, ttl: Option<u64>, uses: Option<u64>) -> JoinToken {
    let root = agent.cluster.snapshot().identity().root.expect("a cluster with certificates");
    let token = JoinToken::generate(role, root).unwrap();
    let public = Bytes::copy_from_slice(token.key().unwrap().public());
    let def = TokenDef { id: token.id(), role, public };
    let ttl = ttl.map(Duration::from_secs);
    let put = Command::TokenPut(TokenPut { def, ttl, uses });
    assert_eq!(agent.cluster.propose(put).await.unwrap(), Outcome::Done);
    token
}

async fn denied(agent: &Agent, why: &str) {
    until(why, || agent.status_board().contains(why)).await;
    assert!(!agent.cluster.cluster_status().synced);
}

#[tokio::test(start_paused = true)]
async fn join_tokens_admit_only_the_agents_that_they_are_for() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let join = [server.addr()];
    // A token of another cluster: the joining agent finds out before it sends anything.
    let mut config = world.edge("stranger", &join);
    config.token = Some(OfflineTokens::generate().unwrap().edge);
    let stranger = Agent::start(config).await;
    denied(&stranger, "do not chain to the trusted CA").await;
    // A token with the right digest that the cluster does not know.
    let root = server.cluster.snapshot().identity().root.unwrap();
    let mut config = world.edge("guesser", &join);
    config.token = Some(JoinToken::generate(Role::Edge, root).unwrap());
    let guesser = Agent::start(config).await;
    denied(&guesser, "wrong token").await;
    let mut config = world.server("climber", &join);
    config.token = Some(world.tokens.edge.clone());
    let climber = start(config, TaskContext::default(), &Metrics::default()).await;
    let why = climber.err().expect("it is not even tried").to_string();
    assert!(why.contains("cluster.token_file") && why.contains("edge"), "{why}");

    let once = make_token(&server, Role::Edge, None, Some(1)).await;
    let mut config = world.edge("once", &join);
    config.token = Some(once.clone());
    let first = Agent::start(config.clone()).await;
    first.synced().await;
    config.name = NodeName::new("twice").unwrap();
    let second = Agent::start(config.clone()).await;
    denied(&second, "used up").await;
    // A known agent may join again, without a disk and with a new nonce.
    config = first.stop().await;
    let back = Agent::start(config).await;
    back.synced().await;
    let short = make_token(&server, Role::Edge, Some(0), None).await;
    let mut config = world.edge("late", &join);
    config.token = Some(short);
    let late = Agent::start(config).await;
    denied(&late, "expired").await;
    // An agent with a server's token may also be an edge.
    let mut config = world.edge("modest", &join);
    config.token = Some(world.tokens.server.clone());
    config.role = ConfiguredRole::Edge;
    let modest = Agent::start(config).await;
    modest.synced().await;
    for agent in [stranger, guesser, second, back, late, modest, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_that_may_serve_comes_back_although_its_token_is_used_up() {
    let world = World::new();
    let mut first = world.server("s1", &[]);
    (first.settings.voters, first.settings.standbys) = (1, 0);
    let server = Agent::start(first).await;
    let once = make_token(&server, Role::Server, None, Some(1)).await;
    let mut config = world.server("surplus", &[server.addr()]);
    (config.role, config.token) = (ConfiguredRole::Auto, Some(once));
    for _ in 0..2 {
        let surplus = Agent::start(config).await;
        surplus.synced().await;
        assert_eq!(surplus.cluster.cluster_status().role, Role::Edge);
        config = surplus.stop().await;
    }
    // The cluster now needs another server, but for that the token would have to be valid once
    // more.
    let settings = Settings { voters: 3, ..server.cluster.snapshot().identity().settings.clone() };
    server.cluster.propose(Command::Settings(settings)).await.unwrap();
    let was = server.addr();
    let server = Agent::start(server.stop().await).await;
    until("it has said where it is now", || server.addr() != was).await;
    config.join = vec![server.addr().to_string()];
    let surplus = Agent::start(config).await;
    surplus.synced().await;
    assert_eq!(surplus.cluster.cluster_status().role, Role::Edge);
    surplus.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_agent_is_disconnected_promptly_and_needs_a_token() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let id = edge.cluster.cluster_status().id;
    let founding = world.tokens.server.id();
    let retired = server.cluster.propose(Command::TokenRetire(founding)).await.unwrap();
    assert_eq!(retired, Outcome::Done);
    assert!(server.cluster.propose(Command::RemoveMember(id)).await.unwrap() == Outcome::Done);
    let begun = Instant::now();
    until("it is cut off", || edge.cluster.cluster_status().upstream.is_none()).await;
    assert!(begun.elapsed() < Duration::from_secs(4), "{:?}", begun.elapsed());
    until("its token is gone", || edge.status_board().contains("not rejoined the cluster")).await;
    // An agent that knows only the bootstrap key does not recognise this cluster any more.
    let late = Agent::start(world.edge("e2", &[server.addr()])).await;
    denied(&late, "do not chain to the trusted CA").await;
    // With a valid token the agent joins again, as another member.
    let mut config = edge.stop().await;
    config.token = Some(make_token(&server, Role::Edge, None, None).await);
    let edge = Agent::start(config).await;
    edge.synced().await;
    assert!(edge.cluster.cluster_status().id > id);
    for agent in [late, edge, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_edge_rejoins_by_itself() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let id = edge.cluster.cluster_status().id;
    server.cluster.propose(Command::RemoveMember(id)).await.unwrap();
    until("it is back", || {
        let cluster_status = edge.cluster.cluster_status();
        cluster_status.id > id && cluster_status.upstream.is_some()
    })
    .await;
    assert_eq!(edge.put("k", "v").await, Outcome::Kv(true));
    edge.stop().await;
    server.stop().await;
}

/// The edge's certificate is valid for days, while its join token is no longer valid.
#[tokio::test(start_paused = true)]
async fn an_edge_that_was_cut_off_for_long_needs_no_token_unless_it_was_revoked() {
    let (world, test_network) = World::with_test_network();
    let mut config = world.server("s1", &[]);
    config.settings.node_grace = Duration::from_secs(4);
    let server = Agent::start(config).await;
    let mut edges = Vec::new();
    for name in ["e1", "e2"] {
        edges.push(Agent::start(world.edge(name, &[server.addr()])).await);
        edges.last().unwrap().synced().await;
    }
    let ids: Vec<NodeId> = edges.iter().map(|edge| edge.cluster.cluster_status().id).collect();
    let founding = world.tokens.server.id();
    server.cluster.propose(Command::TokenRetire(founding)).await.unwrap();
    edges.iter().for_each(|edge| test_network.cut_both_ways("s1", edge.name()));
    let members = || server.cluster.snapshot().members().count();
    until("they are no members any more", || members() == 1).await;
    assert_eq!(server.cluster.revoke("e2").await, Ok(Some(ids[1])));
    test_network.heal();
    until("one is back", || server.cluster.snapshot().member(ids[0]).is_some()).await;
    until("it follows", || edges[0].cluster.cluster_status().upstream.is_some()).await;
    assert_eq!(edges[0].cluster.cluster_status().id, ids[0]);
    until("the other is out", || edges[1].status_board().contains("not rejoined the cluster"))
        .await;
    assert_eq!(members(), 2);
    for agent in edges.into_iter().chain([server]) {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_keeps_its_name_while_it_answers_and_loses_it_when_it_is_gone() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let name = servers[2].cluster.name().clone();
    let mut config = world.server("other-disk", &[servers[0].addr()]);
    config.name = name.clone();
    let usurper = Agent::start(config).await;
    denied(&usurper, "name taken").await;
    let old = servers.pop().unwrap();
    let id = old.cluster.cluster_status().id;
    old.stop().await;
    usurper.synced().await;
    let new = usurper.cluster.cluster_status().id;
    assert!(new > id);
    until("the old one is no member", || servers[0].cluster.snapshot().member(id).is_none()).await;
    until("it votes", || servers[0].cluster.cluster_status().voters.contains(&new)).await;
    servers.push(usurper);
    for server in servers {
        server.stop().await;
    }
}

/// Returns a clock that a test can advance.
pub(super) fn clock() -> (Arc<AtomicU64>, Clock) {
    let ahead = Arc::new(AtomicU64::new(0));
    let seconds = ahead.clone();
    let clock: Clock =
        Arc::new(move || wall_time() + Duration::from_secs(seconds.load(Ordering::Relaxed)));
    (ahead, clock)
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_was_off_for_a_month_recovers() {
    let world = World::new();
    let (ahead, clock) = clock();
    let mut agents: Vec<Agent> = Vec::new();
    let mut join = Vec::new();
    for name in ["s1", "s2", "s3"] {
        let mut config = world.server(name, &join);
        config.environment.clock = clock.clone();
        agents.push(Agent::start(config).await);
        agents.last().unwrap().synced().await;
        join = vec![agents[0].addr()];
    }
    let mut config = world.edge("e1", &join);
    config.data_dir = Some(world.path("e1"));
    config.role = ConfiguredRole::Edge;
    config.environment.clock = clock.clone();
    agents.push(Agent::start(config).await);
    agents[3].synced().await;
    agents[0].put("old", "v").await;
    let ids: Vec<NodeId> = agents.iter().map(|agent| agent.cluster.cluster_status().id).collect();
    let mut configs = Vec::new();
    for agent in agents {
        let at = agent.addr();
        let mut config = agent.stop().await;
        if config.role == ConfiguredRole::Server {
            (config.bind, config.advertise) = (at, at);
        }
        configs.push(config);
    }
    ahead.fetch_add(40 * 24 * 3600, Ordering::Relaxed);
    let mut agents = Vec::new();
    for config in configs {
        agents.push(Agent::start(config).await);
    }
    for (agent, id) in agents.iter().zip(ids) {
        agent.synced().await;
        until("a leader", || agent.cluster.cluster_status().leader.is_some()).await;
        assert_eq!(agent.cluster.cluster_status().id, id, "the same member as before");
        until("it has the key", || agent.has("old")).await;
        let month = (agent.config.environment.clock)() + Duration::from_secs(70 * 3600);
        assert!(agent.cluster.certificate_expiry().unwrap() > month, "a fresh certificate");
    }
    for agent in agents {
        agent.stop().await;
    }
}

/// The edge's certificate has expired, and is only good for requesting a new one.
#[tokio::test(start_paused = true)]
async fn an_edge_that_was_off_for_a_weekend_needs_no_token() {
    let world = World::new();
    let (ahead, clock) = clock();
    let mut config = world.server("s1", &[]);
    config.environment.clock = clock.clone();
    let server = Agent::start(config).await;
    let mut config = world.edge("e1", &[server.addr()]);
    (config.data_dir, config.role) = (Some(world.path("e1")), ConfiguredRole::Edge);
    config.environment.clock = clock;
    let edge = Agent::start(config).await;
    edge.synced().await;
    let id = edge.cluster.cluster_status().id;
    let (mut config, at) = (edge.stop().await, server.addr());
    config.token = None;
    let mut off = server.stop().await;
    (off.bind, off.advertise) = (at, at);
    ahead.fetch_add(100 * 3600, Ordering::Relaxed);
    let server = Agent::start(off).await;
    let edge = Agent::start(config).await;
    edge.synced().await;
    assert_eq!(edge.cluster.cluster_status().id, id);
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_came_up_with_its_clock_ahead_is_trusted_once_the_clock_is_right() {
    let seconds = Duration::from_secs;
    let world = World::new();
    let (ahead, clock) = clock();
    ahead.store(57 * 3600, Ordering::Relaxed);
    let mut config = world.server("s1", &[]);
    config.environment.clock = clock;
    config.lifetimes = Lifetimes { leaf: seconds(100), grace: seconds(100), skew: seconds(5) };
    let server = Agent::start(config).await;
    ahead.store(0, Ordering::Relaxed);
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    assert!(server.cluster.certificate_expiry().unwrap() < wall_time() + seconds(101));
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_with_a_disk_needs_no_token_after_it_has_joined() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let mut config = world.edge("e1", &[server.addr()]);
    config.data_dir = Some(world.path("e1"));
    config.role = ConfiguredRole::Edge;
    let edge = Agent::start(config).await;
    edge.synced().await;
    let id = edge.cluster.cluster_status().id;
    let founding = world.tokens.server.id();
    server.cluster.propose(Command::TokenRetire(founding)).await.unwrap();
    let mut config = edge.stop().await;
    config.token = None;
    let edge = Agent::start(config).await;
    edge.synced().await;
    assert_eq!(edge.cluster.cluster_status().id, id);
    edge.put("k", "v").await;
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn certificates_renew_under_load_without_a_call_that_fails() {
    let seconds = Duration::from_secs;
    let lifetimes = Lifetimes { leaf: seconds(9), grace: seconds(9), skew: seconds(3) };
    let world = World::new();
    let mut join = Vec::new();
    let mut agents = Vec::new();
    for name in ["s1", "s2", "s3"] {
        let mut config = world.server(name, &join);
        config.lifetimes = lifetimes;
        agents.push(Agent::start(config).await);
        agents.last().unwrap().synced().await;
        join = vec![agents[0].addr()];
    }
    let mut config = world.edge("e1", &join);
    config.lifetimes = lifetimes;
    agents.push(Agent::start(config).await);
    agents[3].synced().await;
    let first: Vec<SystemTime> =
        agents.iter().map(|agent| agent.cluster.certificate_expiry().unwrap()).collect();
    let begun = Instant::now();
    let mut writes = 0;
    // Long enough for several certificates of each agent to expire.
    while begun.elapsed() < seconds(30) {
        for agent in &agents {
            assert_eq!(agent.put(&format!("k{writes}"), "v").await, Outcome::Kv(true));
            writes += 1;
        }
        sleep(Duration::from_millis(500)).await;
    }
    for (agent, first) in agents.iter().zip(first) {
        let ends = agent.cluster.certificate_expiry().unwrap();
        assert!(ends > first + seconds(12), "renewed, and not once only: {first:?}, {ends:?}");
        assert!(ends > wall_time());
    }
    // A new connection needs a valid certificate.
    let late = Agent::start({
        let mut config = world.edge("e2", &[agents[1].addr()]);
        config.lifetimes = lifetimes;
        config
    })
    .await;
    late.synced().await;
    for agent in agents.into_iter().chain([late]) {
        agent.stop().await;
    }
}

/// Accepts every peer as a server, and shows no certificate.
struct NoCertificate;

impl PeerAuthenticator for NoCertificate {
    fn presented(&self, _: Option<(SocketAddr, RpcChannel)>) -> Option<Arc<LocalCertificate>> {
        None
    }

    fn verify(&self, _: &[&[u8]]) -> Result<VerifiedPeer, PeerRejected> {
        Ok(VerifiedPeer {
            peer: Peer { id: NodeId(1), role: Role::Server },
            late: false,
            proof: None,
        })
    }

    fn check_peer(&self, _: &VerifiedPeer) -> Result<(), PeerRejected> {
        Ok(())
    }

    fn admits(&self, _: Peer, _: RpcChannel) -> bool {
        true
    }

    fn may_call(&self, _: Peer, _: RpcChannel) -> bool {
        true
    }
}

/// Returns a new pool in the network of `agent`.
pub(super) fn pool_with(agent: &Agent, credentials: Arc<dyn PeerAuthenticator>) -> ConnectionPool {
    let network = agent.config.environment.network.clone();
    ConnectionPool::new(
        &Tasks::default(),
        &Shutdown::default(),
        network,
        &PeerTls::new(credentials),
    )
}

fn unauthenticated_pool(agent: &Agent) -> ConnectionPool {
    pool_with(agent, Arc::new(NoCertificate))
}

/// One server's clock is behind, so that the certificate is not valid yet for that server.
#[tokio::test(start_paused = true)]
async fn a_certificate_that_one_server_rejects_is_renewed_by_another() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    // From here on only its certificate identifies the edge.
    let founding = world.tokens.server.id();
    server.cluster.propose(Command::TokenRetire(founding)).await.unwrap();
    let agent_credentials = edge.cluster.agent_credentials.clone();
    agent_credentials.certificate_rejected(([127, 0, 0, 1], 1).into(), false);
    let pool = pool_with(&edge, agent_credentials.clone());
    assert_eq!(request_renewal(&agent_credentials, &pool, server.addr()).await, Ok(()));
    assert!(agent_credentials.rejected_by().borrow().is_empty(), "the other one was wrong");
    edge.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_certificate_only_the_join_channel_is_open() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let pool = unauthenticated_pool(&server);
    for channel in
        [RpcChannel::Raft, RpcChannel::Snapshot, RpcChannel::Control, RpcChannel::Replication]
    {
        let closed = pool.exchange(server.addr(), channel).await.err().unwrap().to_string();
        assert!(closed.contains("without a certificate"), "{channel:?}: {closed}");
    }
    let mut connection = pool.exchange(server.addr(), RpcChannel::Join).await.unwrap();
    let garbage = connection.call(Bytes::from_static(&[99, 9, 9]), SOON).await.unwrap_err();
    assert!(garbage.to_string().contains("not understood"), "{garbage}");
    server.stop().await;
}

/// Returns the join request of an edge with this token.
fn join_request(token: &JoinToken, binding: &[u8; 32], name: &str, nonce: u128) -> PeerRequest {
    let key = Key::generate().unwrap();
    let admission = Admission {
        name: NodeName::new(name).unwrap(),
        nonce,
        role: Role::Edge,
        peer_addr: ([127, 0, 0, 1], 1).into(),
        client_urls: Vec::new(),
        version: String::new(),
        level: remora_state::LEVEL,
        token: None,
    };
    let proof = prove(&token.key().unwrap(), binding, &key.spki()).unwrap();
    let request = key.request().unwrap();
    PeerRequest::Join(Box::new(JoinRequest {
        token: token.id(),
        request,
        admission,
        proof,
        capacity: None,
        former: None,
    }))
}

#[tokio::test(start_paused = true)]
async fn the_nonce_hash_of_a_member_does_not_give_its_id() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let relay = Agent::start(world.relay("r1", &[server.addr()])).await;
    relay.synced().await;
    let members: Vec<_> = relay.cluster.snapshot().members().cloned().collect();
    assert_eq!(members.len(), 2);
    let pool = unauthenticated_pool(&server);
    for member in &members {
        let mut connection = pool.exchange(server.addr(), RpcChannel::Join).await.unwrap();
        let name = format!("not-{}", member.name);
        let binding = connection.caller.binding;
        let request = join_request(&world.tokens.edge, &binding, &name, member.nonce);
        let answer = connection.call(encode(&request), SOON).await.unwrap();
        let Ok(PeerResponse::Joined(join_response)) = decode(&answer) else {
            panic!("{name} is admitted")
        };
        assert!(members.iter().all(|known| known.id != join_response.id), "{name} is somebody new");
        assert_eq!(server.cluster.snapshot().member(member.id), Some(member));
    }
    relay.stop().await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_never_takes_the_name_of_a_server_that_is_away() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let id = servers[2].cluster.cluster_status().id;
    let config = servers.pop().unwrap().stop().await;
    let namesake = Agent::start(world.edge("s3", &[servers[0].addr()])).await;
    denied(&namesake, "the name s3 is taken").await;
    assert!(servers[0].cluster.snapshot().member(id).is_some());
    let back = Agent::start(config).await;
    back.synced().await;
    assert_eq!(back.cluster.cluster_status().id, id);
    for agent in servers.into_iter().chain([back, namesake]) {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_proof_is_bound_to_its_connection_and_guessing_is_rate_limited() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let pool = unauthenticated_pool(&server);
    let mut connection = pool.exchange(server.addr(), RpcChannel::Join).await.unwrap();
    let join_request = |binding: &[u8; 32]| join_request(&world.tokens.edge, binding, "e1", 7);
    let own = connection.caller.binding;
    let mut send = async |request: PeerRequest| -> PeerResponse {
        let answer = connection.call(encode(&request), SOON).await.unwrap();
        decode(&answer).unwrap()
    };
    assert!(matches!(send(join_request(&own)).await, PeerResponse::Joined(_)), "the right one");
    let PeerResponse::Denied(why) = send(join_request(&[0; 32])).await else {
        panic!("a proof replayed")
    };
    assert!(why.to_string().starts_with("wrong token"), "{why}");
    let mut tries = 0;
    let is_wrong = |said| match said {
        PeerResponse::Denied(why) => why.to_string().starts_with("wrong token"),
        _ => false,
    };
    while is_wrong(send(join_request(&[0; 32])).await) {
        tries += 1;
        assert!(tries < 100, "guessing is never limited");
    }
    let PeerResponse::Denied(why) = send(join_request(&own)).await else { panic!("now it waits") };
    assert_eq!(why, Denial::TooManyAttempts);
    server.stop().await;
}
