//! The rotation of the agents' CA. `tests/sim/rotation.rs` adds crashes and partitions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use remora_identity::{CertificateAuthority, Key, Lifetimes};
use remora_lifecycle::{Shutdown, Tasks};
use remora_model::{Digest, NodeId, Role};
use remora_rpc::{
    ConnectionPool, LocalCertificate, Peer, PeerAuthenticator, PeerRejected, PeerTls, RpcChannel,
    VerifiedPeer,
};
use remora_state::Command;

use super::world::{Agent, SOON, World, until, wall_time};
use crate::UnmovedAgent;
use crate::peer::calls;

fn root(agent: &Agent) -> Digest {
    agent.cluster.snapshot().identity().root.unwrap()
}

fn unmoved(server: &Agent) -> Vec<String> {
    let agents = UnmovedAgent::all_of(&server.cluster.snapshot());
    agents.iter().map(|agent| agent.member.name.to_string()).collect()
}

async fn begin(server: &Agent, except: &[&str]) {
    server.cluster.begin_rotation(None, false).await.unwrap();
    until("the agents have moved", || unmoved(server) == except).await;
}

async fn pins(agent: &Agent, root: Digest) {
    until("the root is pinned", || agent.cluster.agent_credentials.pinned_root() == Some(root))
        .await;
}

/// Whoever has a copy of an authority, and poses as a member.
struct Forger(Arc<LocalCertificate>);

impl Forger {
    fn pool(world: &World, authority: &CertificateAuthority, peer: Peer) -> ConnectionPool {
        let key = Key::generate().unwrap();
        let (request, lifetimes) = (key.request().unwrap(), Lifetimes::default());
        let chain = authority.issue(&request, peer.role, peer.id, &lifetimes, wall_time()).unwrap();
        let forger =
            Forger(Arc::new(LocalCertificate { chain, key: key.pkcs8().unwrap().to_vec() }));
        let network = world.edge("forger", &[]).environment.network;
        let tls = PeerTls::new(Arc::new(forger));
        ConnectionPool::new(&Tasks::default(), &Shutdown::default(), network, &tls)
    }
}

impl PeerAuthenticator for Forger {
    fn presented(&self, _: Option<(SocketAddr, RpcChannel)>) -> Option<Arc<LocalCertificate>> {
        Some(self.0.clone())
    }

    fn verify(&self, _: &[&[u8]]) -> Result<VerifiedPeer, PeerRejected> {
        let peer = Peer { id: NodeId(1), role: Role::Server };
        Ok(VerifiedPeer { peer, late: false, proof: None })
    }

    fn check_peer(&self, _: &VerifiedPeer) -> Result<(), PeerRejected> {
        Ok(())
    }

    fn admits(&self, _: Peer, _: RpcChannel) -> bool {
        false
    }

    fn may_call(&self, _: Peer, _: RpcChannel) -> bool {
        true
    }
}

/// Calls over one connection, in a task that ends with the first failure.
async fn keep_calling(pool: &ConnectionPool, addr: SocketAddr) -> JoinHandle<()> {
    let mut connection = pool.exchange(addr, RpcChannel::Control).await.unwrap();
    tokio::spawn(async move {
        while calls::hello_as_edge().send_over(&mut connection, SOON).await.is_ok() {
            sleep(Duration::from_millis(200)).await;
        }
    })
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_rotation_closes_forged_connections_and_no_others() {
    let world = World::new();
    let servers = world.servers(3).await;
    let [relay, edge] = world.start_chain(&servers[0]).await;
    let addr = servers[0].addr();
    // The second round shows that connections from before the first one stay open too.
    let mut genuine = Vec::new();
    for _ in 0..2 {
        let leaked = servers[0].cluster.agent_credentials.authority().unwrap();
        let mut forged = Vec::new();
        for agent in [&servers[1], &relay, &edge] {
            let credentials = &agent.cluster.agent_credentials;
            let pool = Forger::pool(&world, &leaked, credentials.me().unwrap());
            forged.push((keep_calling(&pool, addr).await, pool));
            let (network, tls) =
                (agent.config.environment.network.clone(), PeerTls::new(credentials.clone()));
            let pool = ConnectionPool::new(&Tasks::default(), &Shutdown::default(), network, &tls);
            genuine.push((keep_calling(&pool, addr).await, pool));
        }

        begin(&servers[2], &[]).await;
        assert!(forged.iter().all(|(calls, _)| !calls.is_finished()));
        servers[1].cluster.finish_rotation(false, false).await.unwrap();
        for agent in servers.iter().chain([&relay, &edge]) {
            pins(agent, root(&servers[1])).await;
        }
        assert_ne!(root(&servers[1]), leaked.root());
        for (calls, pool) in &forged {
            until("the forged connection is closed", || calls.is_finished()).await;
            assert!(pool.exchange(addr, RpcChannel::Control).await.is_err());
        }
        sleep(Duration::from_secs(2)).await;
        assert!(genuine.iter().all(|(calls, _)| !calls.is_finished()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_replaces_its_own_key_and_renews_no_other_servers_certificate() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let credentials = &server.cluster.agent_credentials;
    let (leaked, (request, key)) =
        (credentials.authority().unwrap(), credentials.request().unwrap());
    until("it has synced", || server.cluster.cluster_status().synced).await;
    begin(&server, &[]).await;
    assert_ne!(credentials.request().unwrap().1, key);

    let pool = Forger::pool(&world, &leaked, credentials.me().unwrap());
    let mut connection = pool.exchange_for_renewal(server.addr()).await.unwrap();
    assert!(calls::renew(request).send_over(&mut connection, SOON).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_rotation_waits_for_a_server_that_is_down_even_with_force() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let config = servers.pop().unwrap().stop().await;
    begin(&servers[0], &["s3"]).await;
    let next_root = servers[0].cluster.snapshot().rotation().next_root();
    let refusal = servers[0].cluster.finish_rotation(true, false).await.unwrap_err().to_string();
    assert!(refusal.contains("the server s3"), "{refusal}");
    let other = servers[1].cluster.begin_rotation(Some(Key::generate().unwrap()), false).await;
    assert!(other.unwrap_err().to_string().contains("in progress"));

    let returned = Agent::start(config).await;
    returned.synced().await;
    begin(&returned, &[]).await;
    returned.cluster.finish_rotation(false, false).await.unwrap();
    assert_eq!(Some(root(&returned)), next_root);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_was_removed_for_a_rotation_learns_of_that() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let id = servers[2].cluster.cluster_status().id;
    let config = servers.pop().unwrap().stop().await;
    until("there is a leader", || {
        servers[0].cluster.cluster_status().leader.is_some_and(|it| it != id)
    })
    .await;
    servers[0].cluster.remove_server(id).await.unwrap();
    let refusal = servers[0].cluster.begin_rotation(None, false).await.unwrap_err().to_string();
    let shared = servers[0].cluster.snapshot().identity().founding.unwrap();
    assert!(refusal.contains(&format!("join-token retire {shared}")), "{refusal}");
    servers[0].cluster.begin_rotation(None, true).await.unwrap();
    let refusal = servers[0].cluster.finish_rotation(true, false).await.unwrap_err().to_string();
    assert!(refusal.contains("--keep-token"), "{refusal}");
    servers[0].cluster.decide(Command::TokenRetire(shared)).await.unwrap();
    begin(&servers[0], &[]).await;
    servers[0].cluster.finish_rotation(false, false).await.unwrap();
    pins(&servers[1], root(&servers[0])).await;

    let returned = Agent::start(config).await;
    until("it stops", || returned.context.shutdown.has_begun()).await;
    assert!(returned.status_board().contains("was removed"), "{}", returned.status_board());
}

#[tokio::test(start_paused = true)]
async fn old_tokens_and_edges_that_were_away_outlast_rotations() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let join = [server.addr()];
    let away = Agent::start(world.edge_with_disk("away", &join)).await;
    let stays = Agent::start(world.edge_with_disk("stays", &join)).await;
    away.synced().await;
    stays.synced().await;
    let config = away.stop().await;
    for _ in 0..2 {
        begin(&server, &["away"]).await;
        let refusal = server.cluster.finish_rotation(false, false).await.unwrap_err().to_string();
        assert!(refusal.contains("have not moved to the new CA: away."), "{refusal}");
        server.cluster.finish_rotation(true, false).await.unwrap();
    }
    pins(&stays, root(&server)).await;

    // It has stored its certificate and the root, so it needs no token.
    let tokenless = crate::Config { token: None, ..stays.stop().await };
    for config in [tokenless, config, world.edge("new", &join), world.server("s2", &join)] {
        let agent = Agent::start(config).await;
        agent.synced().await;
        pins(&agent, root(&server)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_with_a_retired_token_cannot_return_after_the_end() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge_with_disk("e1", &[server.addr()])).await;
    edge.synced().await;
    let config = edge.stop().await;
    server.cluster.propose(Command::TokenRetire(world.tokens.edge.id())).await.unwrap();
    begin(&server, &["e1"]).await;
    assert!(!UnmovedAgent::all_of(&server.cluster.snapshot())[0].can_rejoin);

    server.cluster.finish_rotation(true, false).await.unwrap();
    let edge = Agent::start(config).await;
    sleep(Duration::from_secs(20)).await;
    assert!(!edge.cluster.cluster_status().synced);
    assert!(edge.status_board().contains("wrong token"), "{}", edge.status_board());
}
