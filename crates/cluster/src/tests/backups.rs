//! Backup and restore of a running cluster, and recovery from one surviving server.

use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use zeroize::Zeroizing;

use remora_model::NodeName;
use remora_state::{BackupError, CommandRejected, Outcome, Topic};

use super::authenticator::with_root;
use super::edges::register_node;
use super::extents::put_large_keys;
use super::world::{Agent, World, until};
use crate::{
    AuthenticatedCaller, Cluster, Consistency, Credential, ForceRecovery, RestoreError,
    RestoreOptions, Restored,
};

fn backup(agent: &Agent) -> Vec<u8> {
    let mut bytes = Vec::new();
    agent.cluster.snapshot().back_up(&mut bytes).unwrap();
    bytes
}

/// Restores a backup, sent in pieces of `size` bytes.
async fn restore(agent: &Agent, bytes: &[u8], size: usize) -> Result<Restored, RestoreError> {
    restore_for(&AuthenticatedCaller::nobody(), &agent.cluster, bytes, size).await
}

async fn restore_for(
    requester: &AuthenticatedCaller,
    cluster: &Cluster,
    bytes: &[u8],
    size: usize,
) -> Result<Restored, RestoreError> {
    let pieces = bytes.chunks(size).map(|piece| Ok::<_, !>(Bytes::copy_from_slice(piece)));
    let restored =
        cluster.restore(requester, RestoreOptions::default(), stream::iter(pieces)).await;
    restored.unwrap_or_else(|never| match never {})
}

#[tokio::test(start_paused = true)]
async fn a_restore_needs_full_permissions_when_it_is_applied() {
    let cluster = Cluster::solo(NodeName::new("n1").unwrap());
    let mut bytes = Vec::new();
    cluster.snapshot().back_up(&mut bytes).unwrap();
    with_root(&cluster).await;
    let refused = restore_for(&AuthenticatedCaller::nobody(), &cluster, &bytes, bytes.len())
        .await
        .unwrap_err();
    assert!(matches!(refused, RestoreError::Refused(CommandRejected::Denied(_))), "{refused}");
    assert!(cluster.snapshot().staging().is_none());
    let token = cluster.login("root", Zeroizing::new("pw".to_owned())).await.unwrap();
    let root = cluster.authenticate(&Credential::Token(token.into())).await.unwrap();
    restore_for(&root, &cluster, &bytes, bytes.len()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_restored_over_servers_and_edges() {
    let world = World::new();
    let servers = world.servers(3).await;
    let edge = Agent::start(world.edge("e1", &[servers[0].addr()])).await;
    edge.synced().await;
    for key in ["a", "b"] {
        servers[0].put(key, "saved").await;
    }
    servers[1].cluster.read(Consistency::Linearizable).await.unwrap();
    let bytes = backup(&servers[1]);
    servers[0].put("a", "changed").await;
    servers[0].put("c", "later").await;
    until("the edge has it", || edge.has("c")).await;
    let before = edge.cluster.snapshot().revision();
    let members: Vec<_> = servers[0].cluster.snapshot().members().cloned().collect();
    let mut waiting = edge.cluster.watch([Topic::Key("b".into())]);

    let restored = restore(&servers[1], &bytes, 100).await.unwrap();
    assert_eq!(restored.keys, 2);
    assert!(restored.revision > before);
    tokio::time::timeout(Duration::from_secs(10), waiting.changed()).await.expect("it wakes");
    for agent in servers.iter().chain([&edge]) {
        until("it is all as it was", || {
            let state = agent.cluster.snapshot();
            let value = state.key(b"a").map(|row| row.value.clone());
            state.revision() == restored.revision
                && value.as_deref() == Some(b"saved")
                && state.key(b"c").is_none()
        })
        .await;
        let state = agent.cluster.snapshot();
        assert_eq!(state.members().cloned().collect::<Vec<_>>(), members);
    }
    assert_eq!(edge.put("after", "v").await, Outcome::Kv(true));
    until("it goes on", || servers.iter().all(|server| server.has("after"))).await;
    edge.stop().await;
    for server in servers {
        server.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_answer_stops_a_restore_until_it_has_failed() {
    const TTL: Duration = Duration::from_secs(20);
    let (world, network) = World::with_test_network();
    let servers = world.servers(3).await;
    let followers: Vec<_> = servers.iter().filter(|server| !server.leads()).collect();
    let (receiver, silent) = (followers[0], followers[1]);
    register_node(silent, TTL).await;
    receiver.cluster.read(Consistency::Linearizable).await.unwrap();
    let bytes = backup(receiver);
    network.cut_both_ways(receiver.name(), silent.name());
    let refusal = BackupError::Unanswered(silent.name().to_owned());
    assert_eq!(restore(receiver, &bytes, bytes.len()).await, Err(refusal.into()));
    tokio::time::sleep(2 * TTL).await;
    restore(receiver, &bytes, bytes.len()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_upload_waits_for_the_one_before_it_and_never_runs_beside_it() {
    let cluster = Cluster::solo(NodeName::new("n1").unwrap());
    let mut bytes = Vec::new();
    cluster.snapshot().back_up(&mut bytes).unwrap();
    let nobody = AuthenticatedCaller::nobody();
    for (seconds, expected) in [(10, Ok(())), (50, Err(BackupError::InProgress.into()))] {
        let slow = stream::once(async {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            Ok::<_, !>(Bytes::from(bytes.clone()))
        });
        let (first, second) = tokio::join!(
            biased;
            cluster.restore(&nobody, RestoreOptions::default(), slow),
            restore_for(&nobody, &cluster, &bytes, bytes.len())
        );
        assert!(matches!(first, Ok(Ok(_))), "{first:?}");
        assert_eq!(second.map(drop), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_whose_client_leaves_does_not_block_the_next() {
    let (world, network) = World::with_test_network();
    let servers = world.servers(3).await;
    let leader = servers.iter().find(|server| server.leads()).unwrap();
    put_large_keys(leader, 24).await;
    let (bytes, lineage) = (backup(leader), leader.cluster.snapshot().identity().lineage);
    servers.iter().for_each(|server| network.throttle(leader.name(), server.name(), 10 << 20));
    let is_staged = || leader.cluster.snapshot().staging().is_some();
    tokio::select! {
        result = restore(leader, &bytes, bytes.len()) => panic!("{result:?}"),
        () = until("it is being staged", is_staged) => {}
    }
    until("its pieces are deleted", || !is_staged()).await;
    assert_eq!(leader.cluster.snapshot().identity().lineage, lineage);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_interrupted_restore_leaves_the_old_state() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    server.put("old", "v").await;
    let bytes = backup(&server);
    server.put("new", "v").await;
    let lineage = server.cluster.snapshot().identity().lineage;

    let mut damaged = bytes.clone();
    let middle = damaged.len() - 20;
    damaged[middle] ^= 1;
    let refused = restore(&server, &damaged, damaged.len()).await.unwrap_err();
    assert!(matches!(refused, RestoreError::Refused(_) | RestoreError::Backup(_)), "{refused}");

    let refused = restore(&server, b"no backup at all", 16).await.unwrap_err();
    assert!(matches!(refused, RestoreError::Backup(_)), "{refused}");

    let refused = restore(&server, b"", 1).await.unwrap_err();
    assert_eq!(refused, RestoreError::Backup(BackupError::Short(0)));
    assert!(server.cluster.snapshot().staging().is_none());

    let half = Bytes::copy_from_slice(&bytes[..bytes.len() / 2]);
    let pieces = [Ok(half), Err("it hung up")];
    let broken = server
        .cluster
        .restore(&AuthenticatedCaller::nobody(), RestoreOptions::default(), stream::iter(pieces))
        .await;
    assert_eq!(broken, Err("it hung up"));
    assert!(server.has("new") && server.has("old"));
    assert_eq!(server.cluster.snapshot().identity().lineage, lineage);
    assert!(server.cluster.snapshot().staging().is_none());

    restore(&server, &bytes, bytes.len()).await.unwrap();
    assert!(server.has("old") && !server.has("new"));
    assert_ne!(server.cluster.snapshot().identity().lineage, lineage);
    // The log contains the whole restore: a restart leads to the same state.
    let (revision, config) = (server.cluster.snapshot().revision(), server.stop().await);
    let server = Agent::start(config).await;
    server.synced().await;
    assert_eq!(server.cluster.snapshot().revision(), revision);
    assert!(server.has("old") && !server.has("new"));
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_server_that_is_left_recovers_the_cluster() {
    let world = World::new();
    let mut servers = world.servers(3).await;
    servers[0].put("kept", "v").await;
    until("all have it", || servers.iter().all(|server| server.has("kept"))).await;
    let running = ForceRecovery::open(&world.path("s2")).err().unwrap();
    assert!(running.to_string().contains("another process"), "{running}");
    let third = servers.pop().unwrap().stop().await;
    let second = servers.pop().unwrap().stop().await;
    let first = servers.pop().unwrap().stop().await;
    for lost in [&first, &third] {
        std::fs::remove_dir_all(lost.data_dir.as_ref().unwrap()).unwrap();
    }

    let survivor = ForceRecovery::open(&world.path("s2")).unwrap();
    let (id, before) = (survivor.id(), survivor.state().clone());
    assert_eq!(survivor.voters().len(), 3);
    assert!(survivor.state().key(b"kept").is_some());
    survivor.recover().await.unwrap();
    let alone = Agent::start(second).await;
    alone.synced().await;
    until("it leads", || alone.leads()).await;
    assert_eq!(alone.put("after", "v").await, Outcome::Kv(true));
    let was = before.member(id).unwrap().peer_addr;
    until("the table shows where it is now", || alone.addr() != was).await;
    let state = alone.cluster.snapshot();
    assert!(state.key(b"kept").is_some());
    assert_eq!(state.members().map(|member| member.id).collect::<Vec<_>>(), [id]);
    assert_ne!(state.identity().lineage, before.identity().lineage);
    // Agents that replicated from a lost server may have applied more of the log than this one had.
    // All new entries must have higher indexes.
    assert!(state.applied().index > before.applied().index + 1_000_000);

    let join = [alone.addr()];
    let again = [
        Agent::start(world.server("s1", &join)).await,
        Agent::start(world.server("s3", &join)).await,
    ];
    until("all three vote", || alone.cluster.cluster_status().voters.len() == 3).await;
    for agent in &again {
        assert!(agent.cluster.cluster_status().id.0 >= before.identity().next_node + 1024);
        until("it has everything", || agent.has("kept") && agent.has("after")).await;
    }
    for agent in again.into_iter().chain([alone]) {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn during_an_upgrade_a_restore_that_cannot_keep_access_control_needs_consent() {
    let level = remora_model::Feature::RestoreKeepsAccess.level() - 1;
    let acl = remora_access::AclCommand::Enable {
        default: remora_access::DefaultPolicy::Allow,
        created: 0,
    };
    let world = World::new();
    let server = Agent::start(crate::Config { level, ..world.server("s1", &[]) }).await;
    let restore = async |with_access| {
        let mut backup = Vec::new();
        server.cluster.snapshot().back_up(&mut backup).unwrap();
        let pieces = stream::iter([Ok::<_, ()>(Bytes::from(backup))]);
        let options = RestoreOptions { with_access, allow_open: false };
        server.cluster.restore(&AuthenticatedCaller::nobody(), options, pieces).await.unwrap()
    };
    assert!(restore(false).await.is_ok(), "there is no access control to keep");
    for command in [acl, remora_access::AclCommand::Disable] {
        server.cluster.propose(remora_state::Command::Acl(command)).await.unwrap();
    }
    let refusal = restore(false).await.unwrap_err().to_string();
    assert!(refusal.contains("--with-access"), "{refusal}");
    assert!(restore(true).await.is_ok());
    server.stop().await;
}
