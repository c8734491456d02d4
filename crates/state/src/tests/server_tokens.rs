//! A join token that was made for one server admits that server again, and nobody else.

use remora_model::{ClusterTime, Digest, Folded, NodeId, NodeName, Role, TokenId};

use super::replacement::run;
use super::{TestStore, founder};
use crate::names::{NameCommand, NamedTokenPut};
use crate::rotation::RotationCommand;
use crate::{
    Admission, ClusterBootstrap, Command, Outcome, Settings, SnapshotScope, State, TokenDef,
    TokenPut, Trust,
};

const ADDED: u64 = 9;

fn def(id: u64) -> TokenDef {
    TokenDef { id: TokenId(id), role: Role::Server, public: vec![0; 65].into() }
}

/// Returns the servers `n1` to `n3`, with the tokens 1 to 3 of `remora init`.
fn initialized() -> TestStore {
    let mut store = TestStore { state: State::new(SnapshotScope::Server), entries: Vec::new() };
    let bootstrap = ClusterBootstrap {
        cluster: 1,
        lineage: 1,
        settings: Settings::default(),
        founder: Admission { token: Some(TokenId(1)), ..founder() },
        trust: Trust { root: Some(Digest([7; 32])), offline: (1..=3).map(def).collect() },
        acl: None,
    };
    run(&mut store, Command::Bootstrap(bootstrap));
    assert!(joins(&mut store, "n2", Role::Server, 2) && joins(&mut store, "n3", Role::Server, 3));
    store
}

/// Returns whether an agent with an empty disk is admitted.
fn joins(store: &mut TestStore, name: &str, role: Role, token: u64) -> bool {
    let admission = Admission {
        name: NodeName::new(name).unwrap(),
        nonce: 100 + u128::from(store.state.applied().index),
        role,
        token: Some(TokenId(token)),
        ..founder()
    };
    let outcome = store.apply(ClusterTime(0), Command::Name(NameCommand::Join(admission)));
    matches!(outcome, Outcome::Admitted { .. })
}

fn id_of(store: &TestStore, name: &str) -> NodeId {
    store.state.member_named(name).unwrap().id
}

/// Removes a server as the leader does when its successor asks for its name.
fn lose(store: &mut TestStore, name: &str) {
    run(store, Command::RemoveMember(id_of(store, name)));
}

/// Removes a server as `remora servers remove` does.
fn remove(store: &mut TestStore, name: &str) {
    run(store, Command::Name(NameCommand::Exclude(id_of(store, name))));
    lose(store, name);
}

/// Creates a token as `remora servers add` does.
fn add(store: &mut TestStore, id: u64, name: &str) {
    let put = NamedTokenPut {
        token: TokenPut { def: def(id), ttl: None, uses: Some(1) },
        policies: None,
        services: None,
        name: None,
        server: Some(Folded::new(name)),
    };
    run(store, Command::Name(NameCommand::NamedTokenPut(Box::new(put))));
}

fn assert_admits_nobody(store: &mut TestStore, token: u64, names: &[&str]) {
    for name in names {
        for role in [Role::Server, Role::Edge, Role::Relay] {
            assert!(!joins(store, name, role, token), "token {token} admits {name} as {role:?}");
        }
    }
}

#[test]
fn the_token_of_a_removed_first_server_admits_nobody_and_the_others_still_return() {
    for (removed, token, other, other_token) in [("n1", 1, "n2", 2), ("n3", 3, "n1", 1)] {
        let mut store = initialized();
        remove(&mut store, removed);
        lose(&mut store, other);
        assert_admits_nobody(&mut store, token, &[removed, other, "n4"]);
        assert_eq!(store.state.server_token_left_behind(), None);
        assert!(joins(&mut store, other, Role::Server, other_token));
        assert_eq!(store.state.unlimited_tokens().count(), 0);
    }
}

#[test]
fn the_tokens_of_the_first_servers_are_retired_one_by_one() {
    let mut store = initialized();
    for token in [1, 2] {
        run(&mut store, Command::TokenRetire(TokenId(token)));
    }
    assert!(store.state.identity().founding.is_some(), "n3 verifies the cluster by that key");
    lose(&mut store, "n3");
    assert!(joins(&mut store, "n3", Role::Server, 3));
    run(&mut store, Command::TokenRetire(TokenId(3)));
    assert_eq!(store.state.identity().founding, None);
}

#[test]
fn the_token_of_an_added_server_admits_only_its_name_until_it_is_removed() {
    // A server that is already a member does not use its new token up.
    for name in ["n4", "n3"] {
        let mut store = initialized();
        add(&mut store, ADDED, name);
        assert_admits_nobody(&mut store, ADDED, &["n5"]);
        assert!(!joins(&mut store, name, Role::Edge, ADDED));
        if name == "n4" {
            assert!(joins(&mut store, name, Role::Server, ADDED));
        }
        lose(&mut store, name);
        assert!(joins(&mut store, name, Role::Server, ADDED));
        remove(&mut store, name);
        assert_admits_nobody(&mut store, ADDED, &[name, "n5"]);
        add(&mut store, ADDED + 1, name);
        assert!(joins(&mut store, name, Role::Server, ADDED + 1));
    }
}

#[test]
fn a_shared_token_admits_any_server_and_is_reported() {
    let mut store = TestStore::founded();
    assert!(joins(&mut store, "n2", Role::Server, 1));
    assert_eq!(store.state.unlimited_tokens().count(), 2);
    assert_eq!(store.state.server_token_left_behind(), None);
    remove(&mut store, "n2");
    assert_eq!(store.state.server_token_left_behind(), Some((&Folded::new("n2"), TokenId(1))));
    assert!(joins(&mut store, "n2", Role::Server, 1));
    run(&mut store, Command::TokenRetire(TokenId(1)));
    assert_eq!(store.state.server_token_left_behind(), None);
}

#[test]
fn a_token_that_was_never_installed_does_not_hide_the_shared_one() {
    let mut store = TestStore::founded();
    assert!(joins(&mut store, "n2", Role::Server, 1));
    add(&mut store, ADDED, "n2");
    remove(&mut store, "n2");
    assert_eq!(store.state.server_token_left_behind(), Some((&Folded::new("n2"), TokenId(1))));
}

#[test]
fn revoking_a_removed_server_does_not_hide_its_shared_token() {
    let mut store = TestStore::founded();
    let revoke = |name| Command::Name(NameCommand::ExcludeName(NodeName::new(name).unwrap()));
    run(&mut store, revoke("never-a-server"));
    assert_eq!(store.state.server_token_left_behind(), None);
    assert!(joins(&mut store, "n2", Role::Server, 1));
    remove(&mut store, "n2");
    run(&mut store, revoke("n2"));
    assert!(!joins(&mut store, "n2", Role::Server, 1));
    assert_eq!(store.state.server_token_left_behind(), Some((&Folded::new("n2"), TokenId(1))));
}

#[test]
fn only_the_members_at_a_rotation_can_return_after_it() {
    let mut store = initialized();
    add(&mut store, ADDED, "n4");
    assert!(joins(&mut store, "n4", Role::Server, ADDED));
    add(&mut store, ADDED + 1, "n4");
    run(&mut store, Command::TokenRetire(TokenId(ADDED)));
    lose(&mut store, "n3");
    lose(&mut store, "n4");
    run(&mut store, Command::Rotation(RotationCommand::Begin(Digest([8; 32]))));
    assert_admits_nobody(&mut store, 3, &["n3"]);
    assert_admits_nobody(&mut store, ADDED + 1, &["n4"]);
    lose(&mut store, "n2");
    assert!(joins(&mut store, "n2", Role::Server, 2));
    add(&mut store, ADDED + 2, "n3");
    assert!(joins(&mut store, "n3", Role::Server, ADDED + 2));
}

#[test]
fn nothing_that_happens_to_a_name_hides_the_shared_token_of_its_former_host() {
    let first = founder().name.to_string();
    for name in [first.as_str(), "n2"] {
        for leave in [lose, remove] {
            for successors_token in [1, ADDED] {
                let mut store = TestStore::founded();
                assert!(joins(&mut store, "n2", Role::Server, 1));
                leave(&mut store, name);
                let folded = Folded::new(name);
                run(&mut store, Command::Name(NameCommand::Readmit(folded.clone())));
                add(&mut store, ADDED, name);
                assert!(joins(&mut store, name, Role::Server, successors_token));
                run(&mut store, Command::Rotation(RotationCommand::Begin(Digest([8; 32]))));
                assert_eq!(store.state.server_token_left_behind(), Some((&folded, TokenId(1))));
                run(&mut store, Command::TokenRetire(TokenId(1)));
                assert_eq!(store.state.server_token_left_behind(), None);
                assert!(store.state.names.tokens_left_behind.is_empty());
            }
        }
    }
}

#[test]
fn the_end_of_an_exclusion_hides_no_removal_from_before_the_marks() {
    let name = Folded::new("n2");
    for is_removed in [true, false] {
        let mut store = TestStore::founded();
        assert!(joins(&mut store, "n2", Role::Server, 1));
        let exclusion = NameCommand::Exclude(id_of(&store, "n2"));
        run(&mut store, Command::Name(exclusion));
        if is_removed {
            lose(&mut store, "n2");
        }
        store.state.names.tokens_left_behind.clear();
        run(&mut store, Command::Name(NameCommand::Readmit(name.clone())));
        let expected = is_removed.then_some((&name, TokenId(1)));
        assert_eq!(store.state.server_token_left_behind(), expected);
    }
}

#[test]
fn a_successor_keeps_its_own_token_through_a_rotation() {
    // The old server is removed by `force-leave`, or only when its successor asks for the name.
    for is_removed_first in [true, false] {
        let mut store = TestStore::founded();
        assert!(joins(&mut store, "n2", Role::Server, 1));
        if is_removed_first {
            lose(&mut store, "n2");
            add(&mut store, ADDED, "n2");
        } else {
            add(&mut store, ADDED, "n2");
            lose(&mut store, "n2");
        }
        assert!(joins(&mut store, "n2", Role::Server, ADDED));
        assert_eq!(store.state.server_token_left_behind(), Some((&Folded::new("n2"), TokenId(1))));
        run(&mut store, Command::Rotation(RotationCommand::Begin(Digest([8; 32]))));
        lose(&mut store, "n2");
        assert!(joins(&mut store, "n2", Role::Server, ADDED));
    }
}

#[test]
fn an_edge_leaves_a_server_token_behind_only_if_an_operator_revokes_it() {
    let mut store = TestStore::founded();
    for (name, token) in [("plain", 2), ("gone", 1), ("revoked", 1)] {
        assert!(joins(&mut store, name, Role::Edge, token));
    }
    let revoke = |store: &mut TestStore, name| {
        run(store, Command::Name(NameCommand::Exclude(id_of(store, name))));
    };
    revoke(&mut store, "plain");
    lose(&mut store, "gone");
    assert_eq!(store.state.server_token_left_behind(), None);
    revoke(&mut store, "revoked");
    let expected = Some((&Folded::new("revoked"), TokenId(1)));
    assert_eq!(store.state.server_token_left_behind(), expected);
}

#[test]
fn a_token_serves_other_names_while_it_has_a_use_or_another_agent() {
    let of = |store: &TestStore, name| {
        store.state.token_for_other_names(store.state.member_named(name).unwrap())
    };
    for (uses, edges, expected) in
        [(None, 1, true), (Some(2), 1, true), (Some(2), 2, true), (Some(1), 1, false)]
    {
        let mut store = initialized();
        let def = TokenDef { role: Role::Edge, ..def(ADDED) };
        run(&mut store, Command::TokenPut(TokenPut { def, ttl: None, uses }));
        for name in &["e1", "e2"][..edges] {
            assert!(joins(&mut store, name, Role::Edge, ADDED));
        }
        assert_eq!(of(&store, "e1"), expected.then_some(TokenId(ADDED)), "{uses:?} {edges}");
        run(&mut store, Command::TokenRetire(TokenId(ADDED)));
        assert_eq!(of(&store, "e1"), None);
    }
    let mut store = initialized();
    add(&mut store, ADDED, "n3");
    assert_eq!(["n1", "n2", "n3"].map(|name| of(&store, name)), [None; 3]);
    assert_eq!(of(&TestStore::founded(), "n1"), Some(TokenId(1)));
}

#[test]
fn removing_a_server_spends_a_token_that_is_not_bound_to_it() {
    let mut store = initialized();
    add(&mut store, ADDED, "n3");
    // As if the token were older than `Feature::ServerTokens`.
    store.state.names.token_servers.remove(&TokenId(ADDED));
    remove(&mut store, "n3");
    assert_admits_nobody(&mut store, ADDED, &["n3", "n4"]);
    run(&mut store, Command::Name(NameCommand::Readmit(Folded::new("n3"))));
    assert!(joins(&mut store, "n3", Role::Server, ADDED));
}

#[test]
fn a_repeated_revocation_finds_the_token_until_that_is_retired() {
    let mut store = TestStore::founded();
    let names = ["e1", "e2"].map(Folded::new);
    for name in &names {
        assert!(joins(&mut store, name.as_str(), Role::Edge, 2));
        let exclusion = NameCommand::Exclude(id_of(&store, name.as_str()));
        run(&mut store, Command::Name(exclusion));
    }
    for name in ["e1", "e2", "e1", "unknown"] {
        run(&mut store, Command::Name(NameCommand::ExcludeName(NodeName::new(name).unwrap())));
        let expected = (name != "unknown").then_some(TokenId(2));
        assert_eq!(store.state.token_of_excluded(&Folded::new(name)), expected, "{name}");
    }
    run(&mut store, Command::Name(NameCommand::Readmit(names[1].clone())));
    assert_eq!(store.state.token_of_excluded(&names[1]), None);
    run(&mut store, Command::TokenRetire(TokenId(2)));
    assert_eq!(store.state.token_of_excluded(&names[0]), None);
}

#[test]
fn a_removed_server_may_hold_any_unbound_token_that_is_older_than_its_removal() {
    let put = Command::TokenPut(TokenPut { def: def(ADDED), ttl: None, uses: None });
    let mut store = initialized();
    remove(&mut store, "n2");
    run(&mut store, put);
    assert_eq!(store.state.server_token_left_behind(), None);
    remove(&mut store, "n3");
    assert_eq!(store.state.server_token_left_behind(), Some((&Folded::new("n3"), TokenId(ADDED))));
}
