//! Checksums and backups requested through an edge, which has a server make them.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::sleep;
use zeroize::Zeroizing;

use remora_access::{Denied, UserCommand};
use remora_model::limits;
use remora_state::{Command, CommandRejected};

use super::world::{Agent, World, until};
use crate::{AuthenticatedCaller, Backup, Credential, ExportError};

async fn whole(backup: Backup) -> Vec<u8> {
    let mut all = Vec::new();
    let mut pieces = backup.pieces;
    while let Some(piece) = pieces.next().await {
        all.extend_from_slice(&piece.unwrap());
    }
    assert_eq!(all.len() as u64, backup.len);
    all
}

/// Starts a server, a relay and an edge in a chain, with more data than the connections buffer.
async fn start_chain_with_data(world: &World) -> [Agent; 3] {
    let server = Agent::start(world.server("s1", &[])).await;
    for n in 0..100 {
        // Random, so that compression does not make it smaller.
        let value: String = (0..8192).map(|_| rand::random_range('!'..='~')).collect();
        server.put(&format!("k{n}"), &value).await;
    }
    let [relay, edge] = world.start_chain(&server).await;
    until("it has all of it", || edge.cluster.snapshot().revision() == 101).await;
    // A claim is an entry, and would make two backups differ.
    until("both have their names", || relay.cluster.holds_name() && edge.cluster.holds_name())
        .await;
    [server, relay, edge]
}

#[tokio::test(start_paused = true)]
async fn an_edge_behind_a_relay_exports_a_servers_state() {
    let world = World::new();
    let [server, relay, edge] = start_chain_with_data(&world).await;
    let nobody = AuthenticatedCaller::nobody();
    for revision in [0, 50, 101] {
        let hash = server.cluster.key_hash(&nobody, revision).await.unwrap();
        assert_eq!(edge.cluster.key_hash(&nobody, revision).await, Ok(hash));
    }
    let ahead = edge.cluster.key_hash(&nobody, 102).await;
    let refused = CommandRejected::FutureRevision { asked: 102, current: 101 };
    assert_eq!(ahead, Err(ExportError::Refused(refused)));
    let ours = whole(edge.cluster.back_up(&nobody).await.unwrap()).await;
    assert_eq!(ours, whole(server.cluster.back_up(&nobody).await.unwrap()).await);

    // The edge has all of it before its client gets the first piece.
    let unread = edge.cluster.back_up(&nobody).await.unwrap();
    relay.stop().await;
    assert!(!whole(unread).await.is_empty());
    for agent in [edge, server] {
        agent.stop().await;
    }
}

/// Runs on the real clock, because only scans on other threads can keep the server busy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_waits_for_a_busy_server_and_for_a_slow_client() {
    // Each is longer than the timeout that other connections between agents have for it.
    const SERVER_PAUSE: Duration = Duration::from_secs(5);
    const CLIENT_PAUSE: Duration = Duration::from_secs(12);
    let world = World::on_real_clock();
    let [server, relay, edge] = start_chain_with_data(&world).await;
    let scan =
        |_| server.cluster.scan(server.cluster.snapshot(), |_| std::thread::sleep(SERVER_PAUSE));
    let mut scans = join_all((0..limits::SCANS).map(scan));
    assert!(futures::poll!(&mut scans).is_pending());
    let nobody = AuthenticatedCaller::nobody();
    let (backup, _) = tokio::join!(edge.cluster.back_up(&nobody), scans);
    let backup = backup.unwrap();
    sleep(CLIENT_PAUSE).await;
    assert!(whole(backup).await.len() > 8 * limits::BACKUP_CHUNK);
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_verifies_the_token_and_does_not_trust_the_edge() {
    let world = World::new();
    let [server, relay, edge] = start_chain_with_data(&world).await;
    let password = || Zeroizing::new("pw".to_owned());
    let hash = server.cluster.hash_password(password()).await.unwrap();
    for name in ["root", "bob"] {
        let add = UserCommand::UserAdd { name: name.into(), hash: Some(hash.clone()) };
        server.cluster.propose(Command::Account(add)).await.unwrap();
    }
    let root = UserCommand::GrantRole { user: "root".into(), role: "root".into() };
    for command in [root, UserCommand::Enable] {
        server.cluster.propose(Command::Account(command)).await.unwrap();
    }
    until("the edge has heard", || edge.cluster.snapshot().accounts().enabled()).await;
    let requester = async |name| {
        let token = edge.cluster.login(name, password()).await.unwrap();
        edge.cluster.authenticate(&Credential::Token(token.into())).await.unwrap()
    };
    let (root, bob) = (requester("root").await, requester("bob").await);
    let hash = edge.cluster.key_hash(&root, 0).await.unwrap();
    assert_eq!(server.cluster.key_hash(&root, 0).await, Ok(hash));
    assert!(edge.cluster.back_up(&root).await.is_ok());
    // Root's name without its token.
    let claimed = AuthenticatedCaller { sent: root.caller.clone(), ..root };
    for (requester, why) in [
        (AuthenticatedCaller::nobody(), Denied::Nobody),
        (bob, Denied::Permission),
        (claimed, Denied::Token),
    ] {
        let refused = ExportError::Refused(why.into());
        assert_eq!(edge.cluster.key_hash(&requester, 0).await, Err(refused.clone()));
        let backup = edge.cluster.back_up(&requester).await;
        assert_eq!(backup.map(|backup| backup.len), Err(refused));
    }
    for agent in [edge, relay, server] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_waits_for_a_connection_to_the_server() {
    let (world, network) = World::with_test_network();
    let server = Agent::start(world.server("s1", &[])).await;
    server.put("k", "v").await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let nobody = AuthenticatedCaller::nobody();

    network.block("e1", "s1");
    let mut hash = Box::pin(edge.cluster.key_hash(&nobody, 0));
    // A blocked connection fails without waiting, so the first attempt ends in this poll.
    assert!(futures::poll!(&mut hash).is_pending());
    network.open("e1", "s1");
    assert_eq!(hash.await.unwrap(), server.cluster.key_hash(&nobody, 0).await.unwrap());
    for agent in [edge, server] {
        agent.stop().await;
    }
}
