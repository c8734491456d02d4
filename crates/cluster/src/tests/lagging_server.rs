//! A server that is behind the others: edges leave it, and it still writes its own node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use remora_access::{AclCommand, AclTokenPut, Caller, SecretId};
use remora_model::{AclId, ServiceDef, Source};
use remora_raft::{DiskFault, SimDisk};
use remora_rpc::RpcChannel;
use remora_state::{CatalogOp, Command, NodeDef, Outcome};

use super::edge_policies::{POLICY, relay_and_edge, server, set_rules};
use super::world::{Agent, World, until};
use crate::membership::login::{AuthenticatedCaller, caller_of_secret};
use crate::peer::delivery::Recipient;
use crate::peer::export::ExportError;
use crate::{AdminRequest, WritePermission};

const SEGMENT: usize = 64 * 1024;

/// Starts `s2` and `s3`, and returns them with the simulated disk of `s3`.
async fn add_two_voters(world: &World, s1: &Agent) -> (Agent, Agent, SimDisk) {
    let s2 = Agent::start(world.server("s2", &[s1.addr()])).await;
    let (disk, mut config) = (SimDisk::new(1), world.server("s3", &[s1.addr()]));
    config.environment.disk = Arc::new(disk.clone());
    config.sizes.segment_bytes = SEGMENT as _;
    let s3 = Agent::start(config).await;
    until("all vote", || s3.cluster.cluster_status().voters.len() == 3).await;
    (s2, s3, disk)
}

/// Creates a token without rights, and returns the caller that has it.
async fn create_token(leader: &Agent, id: AclId) -> Caller {
    let secret = format!("11111111-2222-3333-4444-{:012}", id.0);
    let put = AclTokenPut::new(id, Some(SecretId::Open(secret.as_str().into())));
    leader.cluster.propose(Command::Acl(AclCommand::TokenPut(put))).await.unwrap();
    caller_of_secret(&secret)
}

/// Makes the disk full, and writes more than its current segment of the log can take.
async fn fill_disk(disk: &SimDisk, leader: &Agent) {
    disk.inject(DiskFault::Full);
    for _ in 0..8 {
        leader.put("filler", &"x".repeat(SEGMENT / 2)).await;
    }
}

/// Starts an export of each kind at the server with this address. The caller has no right to them,
/// which only a server with a current state may tell it.
async fn assert_exports_reach_another_server(edge: &Agent, first: SocketAddr) {
    let (backend, nobody) =
        (edge.cluster.backend_slot.edge().unwrap(), AuthenticatedCaller::nobody());
    let choose = || {
        backend.selector.prefer_server(first);
        assert_eq!(backend.selector.choose(Recipient::Server), Some(first));
    };
    choose();
    let hash = edge.cluster.key_hash(&nobody, 0).await.err();
    assert!(matches!(hash, Some(ExportError::Refused(_))), "{hash:?}");
    choose();
    let backup = edge.cluster.back_up(&nobody).await.err();
    assert!(matches!(backup, Some(ExportError::Refused(_))), "{backup:?}");
}

#[tokio::test(start_paused = true)]
async fn an_edge_does_not_use_a_server_that_is_behind_or_unreachable() {
    let (world, network) = World::with_test_network();
    let s1 = Agent::start(server(&world)).await;
    set_rules(&s1, r#"key "web" { policy = "read" }"#).await;
    let (s2, s3, disk) = add_two_voters(&world, &s1).await;
    // The relay must keep its source.
    network.block("r1", "s3");
    let (relay, edge) = relay_and_edge(&world, &s1).await;
    until("it follows the relay", || edge.cluster.cluster_status().upstream == Some(relay.addr()))
        .await;
    s3.cluster.serve_edges(s3.context.shutdown.clone(), Arc::new(|_, _| Box::pin(async {})));
    let (addr, pool) = (s3.addr(), edge.cluster.backend_slot.edge().unwrap().pool.clone());
    let takes_requests = async || pool.open_bare(addr, RpcChannel::Client).await.is_ok();

    network.block("e1", "s3");
    assert_exports_reach_another_server(&edge, addr).await;
    network.open("e1", "s3");
    assert!(takes_requests().await);

    fill_disk(&disk, &s1).await;
    until("it is behind", || s3.cluster.backend_slot.server().unwrap().is_behind()).await;
    assert!(!takes_requests().await);
    assert_exports_reach_another_server(&edge, addr).await;

    s2.stop().await;
    s1.stop().await;
    until("the quorum is lost", || edge.cluster.cluster_status().leader.is_none()).await;
    assert!(!takes_requests().await, "it would serve older keys than the edge has");
    for agent in [edge, relay, s3] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_behind_sees_the_writes_of_its_own_node() {
    let (world, _network) = World::with_test_network();
    let s1 = Agent::start(server(&world)).await;
    let (s2, s3, disk) = add_two_voters(&world, &s1).await;
    fill_disk(&disk, &s1).await;
    until("it has a view", || s3.cluster.own_node_snapshot().view().is_some()).await;

    let node = s3.cluster.name().folded();
    let row = NodeDef {
        name: "s3".into(),
        agent: Some(s3.cluster.cluster_status().id),
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(60),
    };
    let def = ServiceDef::new("web", "web");
    let ops = vec![
        CatalogOp::PutNode(row),
        CatalogOp::PutInstance { node: node.clone(), def, source: Source::Api },
    ];
    assert_eq!(s3.cluster.update_node(ops, false).await.unwrap(), Outcome::Done);
    assert!(s3.cluster.synced_own_node().await.unwrap().instance(&node, "web").is_some());
    assert!(s3.cluster.snapshot().instance(&node, "web").is_none());
    for agent in [s3, s2, s1] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_behind_judges_by_the_newest_acls_and_changes_nothing() {
    let (world, _network) = World::with_test_network();
    let s1 = Agent::start(server(&world)).await;
    let deleted = create_token(&s1, AclId(11)).await;
    let kept = create_token(&s1, AclId(12)).await;
    let (s2, s3, disk) = add_two_voters(&world, &s1).await;
    assert!(s3.cluster.read_for_change().await.unwrap().authorizer(&deleted).is_ok());
    let stream_end = tokio::spawn(s3.cluster.until_denied(&deleted, |_| Ok(())));

    fill_disk(&disk, &s1).await;
    s1.cluster.propose(Command::Acl(AclCommand::TokenDelete(AclId(11)))).await.unwrap();
    until("its streams end", || stream_end.is_finished()).await;
    assert!(s3.cluster.replica.snapshot().authorizer(&deleted).is_ok(), "it has not applied that");
    for state in [s3.cluster.snapshot(), s3.cluster.lookup_snapshot()] {
        assert!(state.authorizer(&deleted).is_err() && state.authorizer(&kept).is_ok());
    }
    assert!(s3.cluster.read_for_change().await.is_err());
    for agent in [s3, s2, s1] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_accepts_no_connection_learns_of_a_revocation() {
    let (world, network) = World::with_test_network();
    let s1 = Agent::start(server(&world)).await;
    let deleted = create_token(&s1, AclId(11)).await;
    let (s2, s3, _) = add_two_voters(&world, &s1).await;
    assert!(s3.cluster.snapshot().authorizer(&deleted).is_ok());

    // The restart ends the connections that are open.
    let config = s3.stop().await;
    for other in ["s1", "s2"] {
        network.block_one_way(other, "s3");
    }
    let s3 = Agent::start(config).await;
    until("it has a view", || s3.cluster.own_node_snapshot().view().is_some()).await;
    // It hears of the new term, but never from its leader.
    let successor = s2.cluster.cluster_status().id;
    s1.cluster.admin_request(AdminRequest::TransferLeader(Some(successor))).await.unwrap();
    let term = |agent: &Agent| agent.cluster.cluster_status().term;
    until("it has the new term", || term(&s3) == term(&s2)).await;
    s1.cluster.propose(Command::Acl(AclCommand::TokenDelete(AclId(11)))).await.unwrap();
    until("it denies the token", || s3.cluster.snapshot().authorizer(&deleted).is_err()).await;
    assert!(s3.cluster.replica.snapshot().authorizer(&deleted).is_ok(), "it has not applied that");
    assert!(s3.cluster.backend_slot.server().unwrap().is_outdated());
    for agent in [s3, s2, s1] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_reaches_only_a_follower_learns_of_a_revocation() {
    let (world, network) = World::with_test_network();
    let s1 = Agent::start(server(&world)).await;
    let deleted = create_token(&s1, AclId(11)).await;
    let (s2, s3, _) = add_two_voters(&world, &s1).await;

    // Otherwise the leader would hand over to the server that reaches both others.
    let config = s3.stop().await;
    network.block("s1", "s3");
    network.block_one_way("s2", "s3");
    s1.cluster.propose(Command::Acl(AclCommand::TokenDelete(AclId(11)))).await.unwrap();
    let s3 = Agent::start(config).await;
    until("it has a view", || s3.cluster.own_node_snapshot().view().is_some()).await;
    assert!(s3.cluster.snapshot().authorizer(&deleted).is_err());
    assert!(s3.cluster.replica.snapshot().authorizer(&deleted).is_ok(), "it has not applied that");
    assert!(s1.cluster.leader_term().is_some());
    for agent in [s3, s2, s1] {
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_agent_has_the_leader_judge_a_permission() {
    let (world, _network) = World::with_test_network();
    let s1 = Agent::start(server(&world)).await;
    set_rules(&s1, r#"service "web" { policy = "write" }"#).await;
    let secret = "11111111-2222-3333-4444-555555555555";
    let mut put = AclTokenPut::new(AclId(11), Some(SecretId::Open(secret.into())));
    put.links.policies.push(POLICY);
    let (s2, s3, disk) = add_two_voters(&world, &s1).await;
    let (relay, edge) = relay_and_edge(&world, &s1).await;
    fill_disk(&disk, &s1).await;
    let caller = caller_of_secret(secret);
    let permissions = [
        WritePermission::Service(caller.clone(), "web".into()),
        WritePermission::Service(caller.clone(), "db".into()),
        WritePermission::Node(caller, "web".into()),
        WritePermission::Unauthenticated,
    ];
    for (command, exists) in
        [(AclCommand::TokenPut(put), true), (AclCommand::TokenDelete(AclId(11)), false)]
    {
        s1.cluster.propose(Command::Acl(command)).await.unwrap();
        for agent in [&s3, &edge, &relay, &s2, &s1] {
            let verdicts = agent.cluster.check_permissions(&permissions).await;
            assert_eq!(verdicts, Ok(vec![exists, false, false, false]), "{}", agent.name());
        }
    }
    s2.stop().await;
    s1.stop().await;
    for agent in [edge, relay, s3] {
        assert!(agent.cluster.check_permissions(&permissions).await.is_err(), "{}", agent.name());
        agent.stop().await;
    }
}
