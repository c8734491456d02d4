//! Agents that an operator has removed stay out until an operator lets them return.

use bytes::Bytes;

use remora_identity::JoinToken;
use remora_model::{Folded, Role};
use remora_state::names::NameCommand;
use remora_state::{Command, SnapshotScope, State, TokenDef, TokenPut};

use super::world::{Agent, World, until};
use crate::{AdminRequest, Config, ConfiguredRole};

async fn create_token(server: &Agent, role: Role) -> JoinToken {
    let root = server.cluster.snapshot().identity().root.unwrap();
    let token = JoinToken::generate(role, root).unwrap();
    let public = Bytes::copy_from_slice(token.key().unwrap().public());
    let put = TokenPut { def: TokenDef { id: token.id(), role, public }, ttl: None, uses: None };
    server.cluster.decide(Command::TokenPut(put)).await.unwrap();
    token
}

async fn until_refused(agent: &Agent) {
    let mut last = String::new();
    let is_refused = || {
        if std::mem::replace(&mut last, agent.status_board()) != last {
            print!("{last}");
        }
        last.contains("revoke --undo")
    };
    until("it is refused", is_refused).await;
}

async fn check(kind: &str, way_back: &str) {
    println!("{kind}, {way_back}");
    let world = World::new();
    let mut servers = world.servers(3).await;
    let join = [servers[1].addr()];
    let agent = match kind {
        "founder" => servers.remove(0),
        "server" | "auto" => servers.remove(2),
        "edge" => Agent::start(world.edge("e", &join)).await,
        "edge with disk" => Agent::start(world.edge_with_disk("e", &join)).await,
        _ => Agent::start(world.relay("e", &join)).await,
    };
    agent.synced().await;
    let (server, name) = (&servers[0], Folded::new(agent.name()));
    let role = agent.cluster.cluster_status().role;
    let older = create_token(server, role).await;
    server.cluster.revoke(name.as_str()).await.unwrap();
    if role == Role::Server {
        until("it stops", || agent.context.shutdown.has_begun()).await;
    } else {
        until_refused(&agent).await;
    }
    let mut config = Config { join: vec![join[0].to_string()], ..agent.stop().await };
    if kind == "auto" {
        config.role = ConfiguredRole::Auto;
    }
    for token in [config.token.clone(), Some(older)] {
        let restarted = Agent::start(Config { token, ..config.clone() }).await;
        until_refused(&restarted).await;
        restarted.stop().await;
    }
    let stored = server.cluster.snapshot().encode(SnapshotScope::Server);
    assert!(State::decode(&stored, SnapshotScope::Server).unwrap().is_excluded(&name));
    match way_back {
        "new token" => config.token = Some(create_token(server, role).await),
        "empty directory" => config.data_dir = Some(world.path("empty")),
        _ => drop(server.cluster.decide(Command::Name(NameCommand::Readmit(name))).await.unwrap()),
    }
    let returned = Agent::start(config).await;
    returned.synced().await;
    // Otherwise the agents of all earlier cases would compete with the next for two threads.
    futures::future::join_all(servers.into_iter().chain([returned]).map(Agent::stop)).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_agent_stays_out_until_it_is_invited() {
    for kind in ["founder", "server", "auto", "edge", "edge with disk", "relay"] {
        tokio::join!(Box::pin(check(kind, "undo")), Box::pin(check(kind, "new token")));
    }
    Box::pin(check("server", "empty directory")).await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_removal_excludes_nobody() {
    let world = World::new();
    let cluster = &world.servers(1).await[0].cluster;
    cluster.revoke("s1").await.unwrap_err();
    assert!(!cluster.snapshot().is_excluded(&Folded::new("s1")));
}

#[tokio::test(start_paused = true)]
async fn a_server_with_expect_and_a_later_token_joins_and_never_bootstraps() {
    let world = World::new();
    let server = &world.servers(1).await[0];
    let token = Some(create_token(server, Role::Server).await);
    let nobody = "127.0.0.1:1".parse().unwrap();
    let alone = Config { expect: 3, token: token.clone(), ..world.server("s3", &[nobody]) };
    let alone = Agent::start(alone).await;
    until("it says why", || alone.status_board().contains("join-token --offline")).await;
    let config = Config { expect: 3, token, ..world.server("s2", &[server.addr()]) };
    Agent::start(config).await.synced().await;
}

#[tokio::test(start_paused = true)]
async fn below_the_feature_level_a_removal_that_would_not_last_is_refused() {
    let world = World::new();
    let first = Agent::start(Config { level: 6, ..world.server("s1", &[]) }).await;
    let second = Agent::start(world.server("s2", &[first.addr()])).await;
    second.synced().await;
    let refusal = first.cluster.revoke("s1").await.unwrap_err().to_string();
    assert!(refusal.contains("it would join again"), "{refusal}");
    first.cluster.decide(Command::TokenRetire(world.tokens.server.id())).await.unwrap();
    first.cluster.revoke("s2").await.unwrap();
    let unknown = first.cluster.revoke("e1").await.unwrap_err().to_string();
    assert_eq!(unknown, "there is no agent e1");
}

#[tokio::test(start_paused = true)]
async fn a_server_names_the_agents_that_it_refuses() {
    let world = World::new();
    let server = &world.servers(1).await[0];
    server.cluster.decide(Command::TokenRetire(world.tokens.edge.id())).await.unwrap();
    let _edge = Agent::start(world.edge("web1", &[server.addr()])).await;
    until("it is named", || server.status_board().contains("web1 cannot join: wrong token")).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_edge_finds_servers_that_its_config_lacks() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let edge = Agent::start(world.edge_with_disk("e", &[servers[2].addr()])).await;
    let store = edge.cluster.agent_credentials.identity_store.clone().unwrap();
    until("it has stored them", || store.peers().len() == 3).await;
    let config = edge.stop().await;
    servers.remove(2).stop().await;
    Agent::start(config).await.synced().await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_server_does_not_return_when_its_successor_is_gone() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    let old = servers.remove(2);
    let cluster = &servers[0].cluster;
    cluster
        .admin_request(AdminRequest::RemoveServer(old.cluster.cluster_status().id))
        .await
        .unwrap();
    until("it stops", || old.context.shutdown.has_begun()).await;
    let config = old.stop().await;
    let new = Agent::start(Config { data_dir: Some(world.path("new")), ..config.clone() }).await;
    new.synced().await;
    new.stop().await;
    let old = Agent::start(config).await;
    until("it is refused", || old.status_board().contains("a newer server")).await;
    let config = old.stop().await;
    cluster.revoke("s3").await.unwrap();
    until_refused(&Agent::start(config).await).await;
}
