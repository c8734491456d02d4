//! ACL tokens expire by the wall clock, also where the cluster's clock has not reached their end.
//!
//! A replica reads the machine's time of day, so these tests run on the real clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use remora_access::{
    AclCommand, AclTokenPut, Caller, DefaultPolicy, Denied, Links, MANAGEMENT, RequiredPermission,
    SecretId, Visibility,
};
use remora_model::AclId;
use remora_state::{Command, CommandRejected, Outcome};

use super::world::{Agent, World, until};

const HOUR: Duration = Duration::from_secs(3600);

/// Creates a management token with a TTL of an hour, of which `left` remains on the wall clock, as
/// after a downtime.
async fn create_token(server: &Agent, id: AclId, left: Duration) -> Caller {
    let enable = AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 };
    let created = (SystemTime::now() - HOUR + left).duration_since(UNIX_EPOCH).unwrap();
    let secret = id.to_string();
    let put = AclTokenPut {
        links: Links { policies: vec![MANAGEMENT], ..Links::default() },
        created: u64::try_from(created.as_nanos()).unwrap(),
        ttl: Some(HOUR),
        ..AclTokenPut::new(id, Some(SecretId::Open(secret.as_str().into())))
    };
    for command in [enable, AclCommand::TokenPut(put)] {
        let outcome = server.cluster.propose(Command::Acl(command)).await.unwrap();
        assert!(matches!(outcome, Outcome::Done | Outcome::Acl(_)), "{outcome:?}");
    }
    Caller::TokenHash(remora_identity::digest_of_secret(&secret))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_rejects_writes_of_an_expired_token_and_deletes_it() {
    let world = World::on_real_clock();
    let server = Agent::start(world.server("s1", &[])).await;
    let write = |caller| server.cluster.propose(Command::Checkpoint.by(caller));
    let valid = create_token(&server, AclId(10), HOUR).await;
    // Several tokens, because the leader may delete one before its write is proposed.
    for id in (11..16).map(AclId) {
        let expired = create_token(&server, id, Duration::ZERO).await;
        let denied = Outcome::Refused(CommandRejected::from(Denied::Token));
        assert_eq!(write(expired).await.unwrap(), denied);
    }
    until("they are deleted", || server.cluster.snapshot().acl().tokens().count() == 2).await;
    assert_eq!(write(valid).await.unwrap(), Outcome::Done);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_expires_on_an_edge_without_servers() {
    let world = World::on_real_clock();
    let server = Agent::start(world.server("s1", &[])).await;
    let edge = Agent::start(world.edge("e1", &[server.addr()])).await;
    edge.synced().await;
    let caller = create_token(&server, AclId(10), Duration::from_secs(4)).await;
    until("the edge has it", || edge.cluster.snapshot().acl().token(AclId(10)).is_some()).await;
    let state = edge.cluster.snapshot();
    server.stop().await;
    until("it expires", || state.authorize(&caller, RequiredPermission::Root).is_err()).await;
    let state = edge.cluster.snapshot();
    assert_eq!(state.authorize(&caller, RequiredPermission::Root), Err(Denied::Token));
    assert!(!state.visibility(&caller, &Visibility::default()).unwrap().service("web"));
    edge.stop().await;
}
