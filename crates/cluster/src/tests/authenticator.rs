//! Cached tokens, logins, and the bound on passwords that are verified at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use zeroize::Zeroizing;

use remora_access::{AclCommand, AclTokenPut, Caller, SecretId, UserCommand};
use remora_model::{AclId, NodeName, limits};
use remora_state::{Command, KvCommand};

use super::credentials::clock;
use super::edge_policies;
use super::world::{Agent, World};
use crate::membership::token_cache::TokenCache;
use crate::peer::messages::auth::TokenInfo;
use crate::server::authenticator::Authenticator;
use crate::{Cluster, Credential, LoginError};

fn bob() -> Caller {
    Caller::User { name: "bob".into(), generation: Some(1) }
}

/// Enables authentication. The password of root is `pw`.
pub(super) async fn with_root(cluster: &Cluster) {
    let hash = cluster.hash_password(secret("pw")).await.unwrap();
    let add = UserCommand::UserAdd { name: "root".into(), hash: Some(hash) };
    let root = UserCommand::GrantRole { user: "root".into(), role: "root".into() };
    for command in [add, root, UserCommand::Enable] {
        cluster.propose(Command::Account(command)).await.unwrap();
    }
}

fn secret(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.to_owned())
}

fn authenticator() -> Authenticator {
    Authenticator::new(None, Arc::new(SystemTime::now), Arc::default(), Arc::default()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_token_cache_expires_entries_and_is_bounded() {
    let token_cache = TokenCache::default();
    let left = Duration::from_secs(300);
    let token = |n: usize| -> Arc<str> { format!("token {n}").into() };
    token_cache.insert(&token(0), &TokenInfo { caller: bob(), left });
    assert_eq!(token_cache.caller("token 0"), Some(bob()));
    assert_eq!(token_cache.caller("token 1"), None);
    tokio::time::advance(left - Duration::from_millis(1)).await;
    assert_eq!(token_cache.caller("token 0"), Some(bob()));
    tokio::time::advance(Duration::from_millis(1)).await;
    assert_eq!(token_cache.caller("token 0"), None);
    // One more than the cache holds: the token that expires first is evicted.
    for n in 0..=limits::LOGIN_TOKEN_CACHE {
        let left = left + Duration::from_secs(n as u64);
        token_cache.insert(&token(n), &TokenInfo { caller: bob(), left });
    }
    let known =
        (0..=limits::LOGIN_TOKEN_CACHE).filter(|n| token_cache.caller(&token(*n)).is_some());
    assert_eq!(known.collect::<Vec<_>>(), (1..=limits::LOGIN_TOKEN_CACHE).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_late_answer_does_not_cache_a_token_of_a_retired_key_for_long() {
    let token_cache = TokenCache::default();
    let info = TokenInfo { caller: bob(), left: Duration::from_secs(3600) };
    token_cache.insert("early", &info);
    token_cache.clear();
    assert_eq!(token_cache.caller("early"), None);
    token_cache.insert("late", &info);
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!(token_cache.caller("late"), None);
    token_cache.insert("new", &info);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(token_cache.caller("new"), Some(bob()));
}

#[tokio::test(start_paused = true)]
async fn a_login_token_stays_valid_while_it_is_in_use() {
    let world = World::new();
    let (ahead, clock) = clock();
    let mut config = world.server("s1", &[]);
    config.environment.clock = clock;
    let server = Agent::start(config).await;
    server.synced().await;
    with_root(&server.cluster).await;
    let login = async || server.cluster.login("root", secret("pw")).await.unwrap();
    let caller = async |token: &str| {
        let credential = Credential::Token(token.into());
        server.cluster.authenticate(&credential).await.unwrap().caller
    };
    let used = login().await;
    ahead.fetch_add(10, Ordering::Relaxed);
    let idle = login().await;
    assert!(matches!(caller(&used).await, Caller::User { .. }));
    ahead.fetch_add(limits::ACCESS_TOKEN_TTL.as_secs(), Ordering::Relaxed);
    assert!(matches!(caller(&used).await, Caller::User { .. }), "it was used recently");
    assert!(matches!(caller(&idle).await, Caller::TokenHash(_)), "nobody ever used it");
    server.stop().await;
}

#[test]
fn no_token_enters_the_log() {
    let authenticator = authenticator();
    let key = Bytes::from_static(b"k");
    let command = Command::Kv(KvCommand::Delete { key, cas: None });
    let resolved = |caller: Caller| match authenticator.resolve(command.clone().by(caller)) {
        Command::OnBehalfOf(on_behalf) => on_behalf.caller.clone(),
        other => panic!("{other:?}"),
    };
    // A token without a signature may be the secret of an ACL token, which the state knows.
    let holder = Caller::TokenHash(remora_identity::digest_of_secret("x.y"));
    assert_eq!(resolved(Caller::UnresolvedToken("x.y".into())), holder);
    assert_eq!(resolved(Caller::UnresolvedToken("anonymous".into())), Caller::Nobody);
    assert_eq!(resolved(Caller::Nobody), Caller::Nobody);
    assert_eq!(resolved(bob()), bob());
    assert_eq!(authenticator.resolve(command.clone()), command);
    assert!(!format!("{:?}", Caller::UnresolvedToken("hidden".into())).contains("hidden"));
    assert!(!format!("{:?}", Credential::Token("hidden".into())).contains("hidden"));
}

#[test]
fn a_secret_is_encrypted_before_it_is_logged_and_can_be_decrypted() {
    let authenticator = authenticator();
    let put = |secret| AclTokenPut::new(AclId(1), Some(secret));
    let open = put(SecretId::Open("b0d5-1".into()));
    let commands = [
        AclCommand::TokenPut(open.clone()),
        AclCommand::Bootstrap(open.clone()),
        AclCommand::Reset(open),
    ];
    for command in commands.map(Command::Acl) {
        for command in [command.clone(), command.by(Caller::Nobody)] {
            let sealed = authenticator.resolve(command);
            let bytes = postcard::to_vec(&sealed).unwrap();
            assert!(!bytes.windows(6).any(|window| window == b"b0d5-1"));
            let inner = match &sealed {
                Command::OnBehalfOf(on_behalf) => &on_behalf.command,
                command => command,
            };
            let Command::Acl(
                AclCommand::TokenPut(put) | AclCommand::Bootstrap(put) | AclCommand::Reset(put),
            ) = inner
            else {
                panic!("{inner:?}");
            };
            let Some(SecretId::Sealed { digest, sealed: secret }) = &put.secret else {
                panic!("{put:?}");
            };
            assert_eq!(*digest, remora_identity::digest_of_secret("b0d5-1"));
            assert_eq!(authenticator.open(secret).as_deref().map(String::as_str), Some("b0d5-1"));
            assert_eq!(authenticator.resolve(sealed.clone()), sealed, "once is enough");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn logins_beyond_the_hashing_queue_are_rejected() {
    let cluster = Cluster::solo(NodeName::new("n1").unwrap());
    with_root(&cluster).await;
    let at_once = limits::HASHES_AT_ONCE + limits::HASHES_WAITING;
    let tries = (0..at_once + 3).map(|_| cluster.login("root", secret("wrong")));
    let answers = futures::future::join_all(tries).await;
    let busy = answers.iter().filter(|answer| **answer == Err(LoginError::Busy)).count();
    let wrong = answers.iter().filter(|answer| **answer == Err(LoginError::Wrong)).count();
    assert_eq!((busy, wrong), (3, at_once));
    assert!(cluster.login("root", secret("pw")).await.is_ok(), "there is room again");
    let long = "p".repeat(limits::PASSWORD + 1);
    assert_eq!(cluster.login("root", secret(&long)).await, Err(LoginError::Wrong));
    let refused = cluster.hash_password(secret(&long)).await;
    assert!(matches!(refused, Err(LoginError::TooLong { .. })), "{refused:?}");
}

/// A client of etcd that is told that authentication is disabled continues without a token.
#[tokio::test(start_paused = true)]
async fn a_login_with_an_acl_token_waits_for_the_first_sync() {
    let world = World::new();
    let server = Agent::start(edge_policies::server(&world)).await;
    server.synced().await;
    let put = AclTokenPut::new(AclId(100), Some(SecretId::Open("b0d5-1".into())));
    server.cluster.propose(Command::Acl(AclCommand::TokenPut(put))).await.unwrap();
    let edge = Agent::start(world.edge_with_disk("e1", &[server.addr()])).await;
    edge.synced().await;

    for agent in [edge, server] {
        let agent = Agent::start(agent.stop().await).await;
        let token = agent.cluster.login("token", secret("b0d5-1")).await;
        assert_eq!(token.as_deref(), Ok("b0d5-1"), "{}", agent.name());
    }
}
