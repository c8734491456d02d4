//! An expired or used-up join token admits only the members that joined with it.

use std::sync::Arc;
use std::time::Duration;

use remora_model::{AclId, ClusterTime, Feature, Folded, NodeId, NodeName, Role, TokenId};

use super::{TestStore, founder};
use crate::claims::NameChange;
use crate::names::{NameCommand, NamedTokenPut};
use crate::{
    Admission, Change, Command, CommandRejected, LEVEL, Outcome, SnapshotScope, State, TokenDef,
    TokenPut,
};

const OWN: TokenId = TokenId(10);
const FOREIGN: TokenId = TokenId(11);
const START: ClusterTime = ClusterTime(0);
/// By this time, every token with a TTL has expired.
const LATE: ClusterTime = ClusterTime(60_000);
const NONCE: u128 = 20;

/// How a token stops admitting new agents.
#[derive(Debug, Clone, Copy)]
enum End {
    Expired,
    UsedUp,
}

/// Returns a cluster at feature level 4 whose server supports [`LEVEL`].
fn cluster_before_upgrade() -> TestStore {
    let mut store = TestStore::founded_at(1);
    store.apply(START, Command::AddMember(founder()));
    assert_eq!(store.apply(START, Command::RaiseFeatureLevel(4)), Outcome::Done);
    store
}

fn upgrade(store: &mut TestStore) {
    assert_eq!(store.apply(START, Command::RaiseFeatureLevel(LEVEL)), Outcome::Done);
}

fn cluster() -> TestStore {
    let mut store = cluster_before_upgrade();
    upgrade(&mut store);
    store
}

fn token(id: TokenId, role: Role, end: End) -> TokenPut {
    let def = TokenDef { id, role, public: vec![0xaa; 65].into() };
    match end {
        End::Expired => TokenPut { def, ttl: Some(Duration::from_secs(1)), uses: None },
        End::UsedUp => TokenPut { def, ttl: None, uses: Some(1) },
    }
}

fn admission(name: &str, nonce: u128, role: Role, token: TokenId) -> Admission {
    let name = NodeName::new(name).unwrap();
    Admission { name, nonce, role, token: Some(token), ..founder() }
}

fn admit(store: &mut TestStore, at: ClusterTime, admission: Admission) -> NodeId {
    match store.apply(at, Command::AddMember(admission)) {
        Outcome::Admitted { id, .. } => id,
        other => panic!("expected an admission, got {other:?}"),
    }
}

/// Creates a token, and lets the agent `name` join with it.
fn join(store: &mut TestStore, name: &str, nonce: u128, token: TokenPut) -> NodeId {
    let admission = admission(name, nonce, token.def.role, token.def.id);
    assert_eq!(store.apply(START, Command::TokenPut(token)), Outcome::Done);
    admit(store, START, admission)
}

/// Asserts that both commands for joining reject the token, and change nothing.
fn assert_spent(store: &TestStore, admission: Admission) {
    let add = Command::AddMember(admission.clone());
    for command in [add, Command::Name(NameCommand::Join(admission.clone()))] {
        let (outcome, changes) = store.decide(LATE, command);
        let is_spent = matches!(
            outcome,
            Outcome::Refused(CommandRejected::TokenExpired(_) | CommandRejected::TokenUsedUp(_))
        );
        assert!(is_spent && changes.rows.is_empty(), "{admission:?}: {outcome:?}");
    }
}

#[test]
fn a_spent_token_readmits_only_its_own_members() {
    for end in [End::Expired, End::UsedUp] {
        for role in [Role::Edge, Role::Relay] {
            for is_lost in [false, true] {
                let mut store = cluster();
                let id = join(&mut store, "a", NONCE, token(OWN, role, end));
                join(&mut store, "b", 30, token(FOREIGN, role, end));
                if is_lost {
                    store.apply(START, Command::RemoveFailedAgent { nodes: vec![id], term: 1 });
                    assert!(store.state.lost_member(id).is_some());
                }
                let snapshot = store.state.encode(SnapshotScope::Server);
                store.state = State::decode(&snapshot, SnapshotScope::Server).unwrap();

                // By nonce and name, by name, by nonce, and as the token's member under a new name.
                for (name, nonce) in [("a", NONCE), ("A", 21), ("new", NONCE), ("a", 30)] {
                    assert_spent(&store, admission(name, nonce, role, FOREIGN));
                }
                assert_eq!(admit(&mut store, LATE, admission("a", NONCE, role, OWN)), id);
                for nonce in [21, 22] {
                    admit(&mut store, LATE, admission("a", nonce, role, OWN));
                }
                assert_eq!(store.state.names.member_tokens.len(), 2, "replaced members are gone");
            }
        }
    }
}

#[test]
fn a_spent_server_token_readmits_only_its_own_server() {
    for end in [End::Expired, End::UsedUp] {
        let mut store = cluster();
        let id = join(&mut store, "a", NONCE, token(OWN, Role::Server, end));
        join(&mut store, "b", 30, token(FOREIGN, Role::Server, end));
        for (name, nonce) in [("a", NONCE), ("a", 21), ("a", 30), ("n1", founder().nonce)] {
            assert_spent(&store, admission(name, nonce, Role::Server, FOREIGN));
        }
        assert_eq!(admit(&mut store, LATE, admission("a", NONCE, Role::Server, OWN)), id);
    }
}

#[test]
fn changing_to_another_token_counts_as_its_use_and_gives_up_the_former_one() {
    let mut store = cluster();
    join(&mut store, "a", NONCE, token(OWN, Role::Edge, End::UsedUp));
    store.apply(START, Command::TokenPut(token(FOREIGN, Role::Edge, End::UsedUp)));
    admit(&mut store, START, admission("a", NONCE, Role::Edge, FOREIGN));
    assert_eq!(store.state.token(FOREIGN).unwrap().left, Some(0));
    assert_spent(&store, admission("a", NONCE, Role::Edge, OWN));
}

#[test]
fn a_member_from_before_the_upgrade_returns_with_its_token_and_gains_nothing_from_another() {
    let own = || token(OWN, Role::Edge, End::Expired);
    let policies: Arc<[AclId]> = Arc::from([AclId(70)]);
    let services: Arc<[Folded]> = Arc::from([Folded::new("web")]);
    let limited = NameCommand::TokenPut { token: own(), policies: None, services };
    for (put, foreign_role) in [
        (Command::PolicyTokenPut(own(), policies), Role::Edge),
        (Command::Name(limited), Role::Edge),
        (Command::TokenPut(own()), Role::Relay),
    ] {
        let mut store = cluster_before_upgrade();
        assert_eq!(store.apply(START, put), Outcome::Done);
        admit(&mut store, START, admission("a", NONCE, Role::Edge, OWN));
        join(&mut store, "b", 30, token(FOREIGN, foreign_role, End::Expired));
        let mut rows = store.entries.iter().flat_map(|entry| &entry.rows);
        assert!(!rows.any(is_token_record), "an older server cannot decode these rows");
        upgrade(&mut store);
        for nonce in [NONCE, 21] {
            assert_spent(&store, admission("a", nonce, foreign_role, FOREIGN));
        }
        admit(&mut store, LATE, admission("a", 21, Role::Edge, OWN));
    }
}

#[test]
fn a_token_from_after_the_upgrade_is_not_that_of_a_member_from_before() {
    let mut store = cluster_before_upgrade();
    join(&mut store, "a", NONCE, token(OWN, Role::Edge, End::Expired));
    upgrade(&mut store);
    store.apply(START, Command::TokenPut(token(FOREIGN, Role::Edge, End::Expired)));
    let snapshot = store.state.encode(SnapshotScope::Server);
    store.state = State::decode(&snapshot, SnapshotScope::Server).unwrap();
    assert_spent(&store, admission("a", 21, Role::Edge, FOREIGN));
    store.apply(LATE, Command::TokenRetire(FOREIGN));
    assert!(store.state.names.tracked_tokens.is_empty());
}

#[test]
fn edges_do_not_learn_the_tokens_of_members() {
    let mut store = cluster();
    join(&mut store, "a", NONCE, token(OWN, Role::Edge, End::Expired));
    assert!(store.entries.iter().any(|entry| entry.rows.iter().any(is_token_record)));
    assert!(!store.entries.iter().any(|entry| entry.shared().rows.iter().any(is_token_record)));
}

fn cluster_at(level: u32) -> TestStore {
    let mut store = cluster();
    store.state.identity.level = level;
    store
}

fn server(name: &str, nonce: u128, token: TokenId) -> Admission {
    admission(name, nonce, Role::Server, token)
}

/// Returns a cluster whose servers `a` and `b` have joined with `OWN` and `FOREIGN`, and the id of `a`.
fn with_servers(level: u32, end: End) -> (TestStore, NodeId) {
    let mut store = cluster_at(level);
    for id in [OWN, FOREIGN] {
        store.apply(START, Command::TokenPut(token(id, Role::Server, end)));
    }
    admit(&mut store, START, server("b", 30, FOREIGN));
    let id = admit(&mut store, START, server("a", NONCE, OWN));
    (store, id)
}

fn reload(store: &mut TestStore) {
    let snapshot = store.state.encode(SnapshotScope::Server);
    store.state = State::decode(&snapshot, SnapshotScope::Server).unwrap();
}

#[test]
fn a_server_that_has_lost_its_log_returns_with_its_spent_token() {
    for end in [End::Expired, End::UsedUp] {
        let (mut store, mut id) = with_servers(LEVEL, end);
        for nonce in [21, 22] {
            // This rejection makes the responding server remove the old member.
            let taken = CommandRejected::NameTaken(NodeName::new("A").unwrap());
            let join = Command::Name(NameCommand::Join(server("A", nonce, OWN)));
            assert_eq!(store.apply(LATE, join), Outcome::Refused(taken));
            assert_spent(&store, server("a", nonce, FOREIGN));
            store.apply(LATE, Command::RemoveMember(id));
            reload(&mut store);
            for (name, token) in [("a", FOREIGN), ("b", OWN), ("n1", OWN), ("new", OWN)] {
                assert_spent(&store, server(name, nonce, token));
            }
            assert_spent(&store, Admission { role: Role::Edge, ..server("a", nonce, OWN) });
            id = admit(&mut store, LATE, server("A", nonce, OWN));
            assert!(store.state.names.former_servers.values().all(|(_, token)| *token != OWN));
        }
        store.apply(LATE, Command::RemoveMember(id));
        store.apply(LATE, Command::TokenRetire(OWN));
        assert!(store.state.names.former_servers.is_empty());
        let is_former = |row: &Change| matches!(row, Change::Name(NameChange::FormerServer(..)));
        assert!(!store.entries.iter().any(|entry| entry.shared().rows.iter().any(is_former)));
    }
}

#[test]
fn below_the_feature_level_a_new_server_needs_a_valid_token() {
    let (mut store, id) = with_servers(Feature::ReturningServers.level() - 1, End::UsedUp);
    assert_spent(&store, server("a", 21, OWN));
    store.apply(LATE, Command::RemoveMember(id));
    assert!(store.state.names.former_servers.is_empty());
}

#[test]
fn a_spent_token_does_not_undo_the_removal_by_an_operator() {
    let (mut store, id) = with_servers(LEVEL, End::Expired);
    store.apply(START, Command::Name(NameCommand::Exclude(id)));
    store.apply(START, Command::RemoveMember(id));
    assert_spent(&store, server("a", 21, OWN));
    store.apply(LATE, Command::Name(NameCommand::Readmit(Folded::new("a"))));
    admit(&mut store, LATE, server("a", 21, OWN));
}

#[test]
fn a_running_server_can_return_with_a_token_that_was_created_for_it() {
    let renewed = TokenId(12);
    let (mut store, id) = with_servers(LEVEL, End::Expired);
    let named = NamedTokenPut {
        token: token(renewed, Role::Server, End::Expired),
        policies: None,
        services: None,
        name: Some("for a".into()),
        server: Some(Folded::new("a")),
    };
    let put = Command::Name(NameCommand::NamedTokenPut(Box::new(named)));
    assert_eq!(store.apply(START, put), Outcome::Done);
    store.apply(LATE, Command::RemoveMember(id));
    reload(&mut store);
    assert_eq!(store.state.token_name(renewed), Some(&Arc::from("for a")));
    assert_spent(&store, server("a", 21, OWN));
    admit(&mut store, LATE, server("a", 21, renewed));
    store.apply(LATE, Command::TokenRetire(renewed));
    assert_eq!(store.state.token_name(renewed), None);
}

fn is_token_record(change: &Change) -> bool {
    matches!(change, Change::Name(NameChange::MemberToken(..) | NameChange::TokenTracked(..)))
}
