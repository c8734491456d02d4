//! Join tokens: whom they admit, how often and how long; they are never sent to edges.

use std::time::Duration;

use remora_model::{ClusterTime, NodeId, NodeName, Role, TokenId, limits};

use super::{TestStore, founder};
use crate::claims::NameChange;
use crate::{
    Admission, Change, Command, CommandRejected, LEVEL, Outcome, SnapshotScope, State, TokenDef,
    TokenPut,
};

const SERVER: TokenId = TokenId(1);
const EDGE: TokenId = TokenId(2);

fn put(id: u64, role: Role, ttl: Option<u64>, uses: Option<u64>) -> Command {
    let def = TokenDef { id: TokenId(id), role, public: vec![0xaa; 65].into() };
    Command::TokenPut(TokenPut { def, ttl: ttl.map(Duration::from_secs), uses })
}

fn admit(name: &str, nonce: u128, role: Role, token: Option<TokenId>) -> Command {
    let name = NodeName::new(name).unwrap();
    Command::AddMember(Admission { name, nonce, role, token, ..founder() })
}

fn refused(outcome: Outcome) -> CommandRejected {
    match outcome {
        Outcome::Refused(refusal) => refusal,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

fn admitted(outcome: Outcome) -> u64 {
    match outcome {
        Outcome::Admitted { id, cluster: 1 } => id.0,
        other => panic!("expected an admission, got {other:?}"),
    }
}

#[test]
fn a_token_admits_only_the_roles_that_it_allows() {
    use Role::{Edge, Relay, Server};
    let mut store = TestStore::founded();
    assert_eq!(store.apply(ClusterTime(0), put(3, Relay, None, None)), Outcome::Done);
    let relay = TokenId(3);
    let table = [
        (SERVER, Server, true),
        (SERVER, Edge, true),
        (SERVER, Relay, false),
        (EDGE, Server, false),
        (EDGE, Edge, true),
        (EDGE, Relay, false),
        (relay, Server, false),
        (relay, Edge, true),
        (relay, Relay, true),
    ];
    for (n, (token, role, allowed)) in table.into_iter().enumerate() {
        let outcome = store
            .apply(ClusterTime(0), admit(&format!("a{n}"), 100 + n as u128, role, Some(token)));
        if allowed {
            admitted(outcome);
        } else {
            let of = store.state.token(token).unwrap().def.role;
            assert_eq!(refused(outcome), CommandRejected::TokenRole { token: of, asked: role });
        }
    }
}

#[test]
fn without_a_token_only_existing_members_are_admitted() {
    let mut store = TestStore::founded();
    let without_token = admit("a", 9, Role::Edge, None);
    assert_eq!(
        refused(store.apply(ClusterTime(0), without_token.clone())),
        CommandRejected::TokenNeeded
    );
    let unknown = admit("a", 9, Role::Edge, Some(TokenId(77)));
    assert_eq!(
        refused(store.apply(ClusterTime(0), unknown)),
        CommandRejected::NoToken(TokenId(77))
    );
    let id = admitted(store.apply(ClusterTime(0), admit("a", 9, Role::Edge, Some(EDGE))));
    assert_eq!(admitted(store.apply(ClusterTime(0), without_token)), id);
}

#[test]
fn uses_are_counted_once_per_agent() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), put(5, Role::Server, None, Some(2)));
    let five = Some(TokenId(5));
    let ask = |nonce: u128| admit(&format!("s{nonce}"), nonce, Role::Server, five);
    let first = admitted(store.apply(ClusterTime(0), ask(10)));
    assert_eq!(store.state.token(TokenId(5)).unwrap().left, Some(1));
    // The agent retries because the response was lost. This doesn't count as a second use.
    assert_eq!(admitted(store.apply(ClusterTime(0), ask(10))), first);
    admitted(store.apply(ClusterTime(0), ask(11)));
    assert_eq!(
        refused(store.apply(ClusterTime(0), ask(12))),
        CommandRejected::TokenUsedUp(TokenId(5))
    );
    assert_eq!(admitted(store.apply(ClusterTime(0), ask(11))), first + 1);
    // A rejected request doesn't count as a use, whatever the reason.
    store.apply(ClusterTime(0), put(6, Role::Server, None, Some(1)));
    let taken = admit("s10", 13, Role::Server, Some(TokenId(6)));
    assert!(matches!(refused(store.apply(ClusterTime(0), taken)), CommandRejected::NameTaken(_)));
    assert_eq!(store.state.token(TokenId(6)).unwrap().left, Some(1));
}

#[test]
fn an_expired_token_rejects_only_new_names() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(1000), put(5, Role::Edge, Some(60), Some(1)));
    store.apply(ClusterTime(1000), put(6, Role::Server, Some(60), None));
    let (edge, server) = (Some(TokenId(5)), Some(TokenId(6)));
    assert_eq!(store.state.token(TokenId(5)).unwrap().ends, Some(ClusterTime(61_000)));
    let first = admitted(store.apply(ClusterTime(60_999), admit("e", 20, Role::Edge, edge)));
    admitted(store.apply(ClusterTime(60_999), admit("s", 30, Role::Server, server)));
    // The token is used up and expired, but a container that restarts under the same name may still
    // rejoin.
    let late = ClusterTime(61_000);
    assert_eq!(admitted(store.apply(late, admit("E", 21, Role::Edge, edge))), first + 2);
    let new = store.apply(late, admit("f", 22, Role::Edge, edge));
    assert_eq!(refused(new), CommandRejected::TokenExpired(TokenId(5)));
    for (nonce, role) in [(31, Role::Server), (32, Role::Edge)] {
        let new = store.apply(late, admit(&format!("s{nonce}"), nonce, role, server));
        assert_eq!(refused(new), CommandRejected::TokenExpired(TokenId(6)), "{role:?}");
    }
    // An expired server token doesn't readmit an edge, because it isn't meant for many agents.
    let back = store.apply(late, admit("E", 23, Role::Edge, server));
    assert_eq!(refused(back), CommandRejected::TokenExpired(TokenId(6)));
}

#[test]
fn a_lost_member_rejoins_without_a_token_unless_it_was_removed() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), put(5, Role::Edge, None, Some(2)));
    let ids = [("a", 20), ("b", 21)].map(|(name, nonce)| {
        NodeId(admitted(
            store.apply(ClusterTime(0), admit(name, nonce, Role::Edge, Some(TokenId(5)))),
        ))
    });
    assert_eq!(store.apply(ClusterTime(0), Command::TokenRetire(TokenId(5))), Outcome::Done);
    store.apply(ClusterTime(0), Command::RemoveFailedAgent { nodes: ids.to_vec(), term: 1 });
    assert_eq!(store.state.members().count(), 1);
    assert_eq!(store.apply(ClusterTime(0), Command::RemoveMember(ids[1])), Outcome::Done);
    let contact = |id| Command::UpdateMember {
        id,
        peer_addr: ([127, 0, 0, 1], 9).into(),
        client_urls: Vec::new(),
        version: "2".to_owned(),
        level: LEVEL,
    };
    assert_eq!(store.apply(ClusterTime(0), contact(ids[0])), Outcome::Done);
    assert_eq!(
        refused(store.apply(ClusterTime(0), contact(ids[1]))),
        CommandRejected::NoMember(ids[1])
    );
    let names: Vec<_> = store.state.members().map(|member| member.name.as_str()).collect();
    assert_eq!(names[1..], ["a"]);
    assert!(ids.iter().all(|id| store.state.lost_member(*id).is_none()));
}

fn cluster_at_level(level: u32) -> TestStore {
    let mut store = TestStore::founded_at(1);
    store.apply(ClusterTime(0), Command::AddMember(Admission { level: 7, ..founder() }));
    assert_eq!(store.apply(ClusterTime(0), Command::RaiseFeatureLevel(level)), Outcome::Done);
    store
}

fn add_edge(store: &mut TestStore, number: usize, token: TokenId) -> NodeId {
    let admission = Admission {
        name: NodeName::new(&format!("e{number}")).unwrap(),
        nonce: number as u128 + 100,
        role: Role::Edge,
        token: Some(token),
        level: 7,
        ..founder()
    };
    NodeId(admitted(store.apply(ClusterTime(0), Command::AddMember(admission))))
}

fn lose(store: &mut TestStore, id: NodeId) {
    store.apply(ClusterTime(0), Command::RemoveFailedAgent { nodes: vec![id], term: 1 });
}

#[test]
fn the_longest_lost_member_is_evicted_from_level_7_on() {
    for (first_level, last_level, records) in [(6, 6, 0), (6, 7, 1), (7, 7, limits::LOST_MEMBERS)] {
        let mut store = cluster_at_level(first_level);
        let host = add_edge(&mut store, 0, EDGE);
        let mut pods = Vec::new();
        for number in 1..=limits::LOST_MEMBERS {
            let pod = add_edge(&mut store, number, EDGE);
            lose(&mut store, pod);
            pods.push(pod);
        }
        store.apply(ClusterTime(0), Command::RaiseFeatureLevel(last_level));
        lose(&mut store, host);
        let evicted = if last_level == 7 { pods[0] } else { host };
        assert_eq!(store.state.lost_member(evicted), None);
        assert_eq!(store.state.lost.len(), limits::LOST_MEMBERS);
        assert_eq!(store.state.names.lost_at.len(), records);

        let snapshot = store.state.encode(SnapshotScope::Server);
        let decoded = State::decode(&snapshot, SnapshotScope::Server).unwrap();
        assert_eq!(decoded.names.lost_at, store.state.names.lost_at);
        let is_record = |row: &Change| matches!(row, Change::Name(NameChange::LostAt(..)));
        assert!(!store.entries.iter().any(|entry| entry.shared().rows.iter().any(is_record)));

        add_edge(&mut store, 0, EDGE);
        assert!(!store.state.names.lost_at.contains_key(&host));
    }
}

#[test]
fn a_full_table_drops_only_the_tokens_that_can_admit_no_agent() {
    let mut store = cluster_at_level(6);
    for id in 10..14 {
        store.apply(ClusterTime(0), put(id, Role::Edge, None, Some(1)));
    }
    add_edge(&mut store, 1, TokenId(11));
    let lost = add_edge(&mut store, 2, TokenId(12));
    lose(&mut store, lost);
    let removed = add_edge(&mut store, 3, TokenId(13));
    store.apply(ClusterTime(0), Command::RemoveMember(removed));
    for number in store.state.tokens.len()..limits::JOIN_TOKENS {
        store.apply(ClusterTime(0), put(100 + number as u64, Role::Edge, Some(1), None));
    }
    let late = ClusterTime(60_000);
    let rejection = refused(store.apply(late, put(14, Role::Edge, None, None)));
    assert_eq!(rejection, CommandRejected::TooManyTokens(limits::JOIN_TOKENS));
    store.apply(late, Command::RaiseFeatureLevel(7));
    assert_eq!(store.apply(late, put(14, Role::Edge, None, None)), Outcome::Done);
    let ids: Vec<u64> = store.state.tokens.keys().map(|id| id.0).collect();
    assert_eq!(ids, [1, 2, 10, 11, 12, 14]);
}

#[test]
fn an_edges_token_changes_no_server() {
    let mut store = TestStore::founded();
    let server = store.state.members().next().unwrap().clone();
    let ask = admit("other", server.nonce, Role::Edge, Some(EDGE));
    let id = admitted(store.apply(ClusterTime(0), ask.clone()));
    assert_ne!(id, server.id.0);
    assert_eq!(store.state.member(server.id), Some(&server));
    assert_eq!(admitted(store.apply(ClusterTime(0), ask)), id, "asked again");
}

#[test]
fn a_revoked_token_admits_no_agent() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), put(5, Role::Edge, None, None));
    let five = Some(TokenId(5));
    admitted(store.apply(ClusterTime(0), admit("e", 20, Role::Edge, five)));
    assert_eq!(
        refused(store.apply(ClusterTime(0), put(5, Role::Server, None, None))),
        CommandRejected::TokenExists(TokenId(5))
    );
    assert_eq!(store.apply(ClusterTime(0), Command::TokenRetire(TokenId(5))), Outcome::Done);
    for again in [admit("e", 20, Role::Edge, five), admit("e", 21, Role::Edge, five)] {
        assert_eq!(
            refused(store.apply(ClusterTime(0), again)),
            CommandRejected::NoToken(TokenId(5))
        );
    }
    let twice = store.apply(ClusterTime(0), Command::TokenRetire(TokenId(5)));
    assert_eq!(refused(twice), CommandRejected::NoToken(TokenId(5)));
    assert_eq!(store.state.identity().founding, Some(SERVER), "another one's end");
}

#[test]
fn revoking_the_bootstrap_token_revokes_the_other_offline_tokens() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), put(5, Role::Edge, None, None));
    assert_eq!(store.state.identity().founding, Some(SERVER));
    assert_eq!(store.apply(ClusterTime(0), Command::TokenRetire(SERVER)), Outcome::Done);
    assert_eq!(store.state.identity().founding, None);
    let left: Vec<TokenId> = store.state.tokens().map(|row| row.def.id).collect();
    assert_eq!(left, [TokenId(5)]);
}

#[test]
fn the_number_of_join_tokens_is_bounded() {
    let mut store = TestStore::founded();
    for id in 3..=limits::JOIN_TOKENS as u64 {
        assert_eq!(store.apply(ClusterTime(0), put(id, Role::Edge, None, None)), Outcome::Done);
    }
    let more = store.apply(ClusterTime(0), put(u64::MAX, Role::Edge, None, None));
    assert_eq!(refused(more), CommandRejected::TooManyTokens(4096));
}

#[test]
fn the_longest_expired_comes_before_one_that_is_used_up() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), put(3, Role::Edge, Some(30), Some(1)));
    store.apply(ClusterTime(0), put(4, Role::Edge, None, Some(0)));
    store.apply(ClusterTime(0), put(5, Role::Edge, Some(20), None));
    for (now, spent) in [(19_999, &[4][..]), (20_000, &[5, 4]), (30_000, &[5, 3, 4])] {
        let ids: Vec<u64> =
            store.state.spent_tokens(ClusterTime(now)).iter().map(|id| id.0).collect();
        assert_eq!(ids, spent, "{now}");
    }
}

/// Neither an edge's state nor the data that it receives contains a join token.
#[test]
fn tokens_never_leave_servers() {
    let mut store = TestStore::founded();
    let mut edge = State::new(SnapshotScope::Shared);
    store.apply(ClusterTime(0), put(5, Role::Edge, None, Some(3)));
    store.apply(ClusterTime(0), admit("e", 20, Role::Edge, Some(TokenId(5))));
    store.apply(ClusterTime(0), Command::TokenRetire(SERVER));
    let secret = [0xaa; 65];
    let holds = |bytes: &[u8]| {
        bytes
            .windows(8)
            .any(|window| window == &secret[..8] || window == [1; 8] || window == [2; 8])
    };
    let mut seen = 0;
    for entry in &store.entries {
        seen += entry.rows.iter().filter(|row| matches!(row, Change::Token(..))).count();
        let bytes = postcard::to_vec(&*entry.shared()).unwrap();
        assert!(!holds(&bytes), "{entry:?}");
        edge.apply_changes(&postcard::from_bytes(&bytes).unwrap());
    }
    assert_eq!(seen, 6, "two at bootstrap, one created, one used, two revoked");
    assert_eq!(edge.tokens().count(), 0);
    assert_eq!(edge.checksum(SnapshotScope::Shared), store.state.checksum(SnapshotScope::Shared));
    let (server, shared) =
        (store.state.encode(SnapshotScope::Server), store.state.encode(SnapshotScope::Shared));
    assert!(holds(&server), "the test can see one");
    assert!(!holds(&shared));
    assert_eq!(State::decode(&server, SnapshotScope::Shared).unwrap().tokens().count(), 0);
    assert_eq!(State::decode(&server, SnapshotScope::Server).unwrap().tokens().count(), 1);
    // An edge ignores join tokens, even if a faulty server sends them.
    let mut edge = State::new(SnapshotScope::Shared);
    for entry in &store.entries {
        edge.apply_changes(entry);
    }
    assert_eq!(edge.tokens().count(), 0);
}
