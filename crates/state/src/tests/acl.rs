//! ACL tokens and policies in the state: applied in log order, snapshotted, not sent to edges.

use std::time::Duration;

use bytes::Bytes;

use remora_access::{
    ANONYMOUS, AclCommand as C, AclError, AclTokenPut, Caller, DefaultPolicy, Denied,
    EncryptedSecret, Links, PolicyPut, SecretId,
};
use remora_model::{
    AclId, CheckDef, CheckKind, ClusterTime, Digest, Folded, Health, KeyRange, LeaseId, QueryId,
    ServiceDef, SessionId, Source,
};

use super::accounts::denied;
use super::restore::{backup, restore};
use super::sessions::session;
use super::{TestStore, put};
use crate::{
    CatalogOp, Change, Command, CommandRejected, ConsulTxnOp, EventDef, KeyOp, KvCommand, NodeDef,
    Outcome, RangeQuery, SnapshotScope, State, Txn, TxnOp,
};

fn holder(of: u8) -> Caller {
    Caller::TokenHash(Digest([of; 32]))
}

/// Returns a token whose secret has this digest. The number is also its accessor id.
fn token(of: u8, policies: &[u128]) -> AclTokenPut {
    let sealed = EncryptedSecret(Bytes::from(format!("sealed {of}")));
    let policies = policies.iter().map(|id| AclId(*id)).collect();
    let secret = SecretId::Sealed { digest: Digest([of; 32]), sealed };
    AclTokenPut {
        links: Links { policies, ..Links::default() },
        ..AclTokenPut::new(AclId(of.into()), Some(secret))
    }
}

fn node(name: &str, address: &str) -> NodeDef {
    NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: address.into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    }
}

fn instance(id: &str, name: &str) -> CatalogOp {
    let def = ServiceDef::new(id, name);
    CatalogOp::PutInstance { node: Folded::new("x"), def, source: Source::Catalog }
}

fn check(id: &str, service: Option<&str>) -> CatalogOp {
    let mut def = CheckDef::new(id, id, CheckKind::Static);
    def.service_id = service.map(Into::into);
    let (status, output, source) = (Health::Passing, String::new(), Source::Catalog);
    CatalogOp::PutCheck { node: Folded::new("x"), def, status, output, source }
}

impl TestStore {
    fn acl(&mut self, command: C) {
        let outcome = self.apply(ClusterTime(0), Command::Acl(command.clone()));
        assert!(matches!(outcome, Outcome::Done | Outcome::Acl(_)), "{command:?}: {outcome:?}");
    }

    /// Returns a state with tokens. Token 10 may do everything, 11 may write the service web, 12
    /// the node x. Node x has an instance of web and one of db with a check each, and a check of
    /// its own.
    fn with_tokens() -> TestStore {
        let mut store = TestStore::founded();
        let policy = |id: u128, text: &str| {
            C::PolicyPut(PolicyPut::made(AclId(id), &format!("p{id}"), text))
        };
        let ops = vec![
            CatalogOp::PutNode(node("x", "10.0.0.1")),
            instance("web", "web"),
            instance("db", "db"),
            check("of-web", Some("web")),
            check("of-db", Some("db")),
            check("of-x", None),
        ];
        assert_eq!(store.apply(ClusterTime(0), Command::Catalog(ops)), Outcome::Done);
        for command in [
            C::Enable { default: DefaultPolicy::Deny, created: 0 },
            C::Bootstrap(token(10, &[])),
            policy(100, "service \"web\" { policy = \"write\" }"),
            policy(101, "node \"x\" { policy = \"write\" } session \"x\" { policy = \"write\" }"),
            C::TokenPut(token(11, &[100])),
            C::TokenPut(token(12, &[101])),
        ] {
            store.acl(command);
        }
        store
    }
}

#[test]
fn a_response_is_estimated_only_from_keys_that_its_caller_may_read() {
    let mut store = TestStore::with_tokens();
    store.apply(ClusterTime(0), Command::Put(put("secret/a", &"x".repeat(1000))));
    store.apply(ClusterTime(0), Command::Put(put("secret/b", &"x".repeat(100))));
    store.acl(C::PolicyPut(PolicyPut::made(
        AclId(102),
        "b",
        r#"key "secret/b" { policy = "read" }"#,
    )));
    store.acl(C::TokenPut(token(13, &[102])));
    let query = RangeQuery { range: KeyRange::prefix(&"secret/".into()), ..RangeQuery::default() };
    let consul = |key: &'static str, op| Command::ConsulTxn(vec![ConsulTxnOp::Key(key.into(), op)]);
    for (command, expected) in [
        (
            Command::EtcdTxn(Txn { success: vec![TxnOp::Range(query)], ..Txn::default() }),
            [1500, 300, 0, 0],
        ),
        (consul("secret/", KeyOp::GetTree), [1500, 300, 0, 0]),
        (consul("secret/a", KeyOp::Get), [1200, 0, 0, 0]),
    ] {
        let estimates = [holder(10), holder(13), holder(11), Caller::Nobody]
            .map(|caller| store.state.estimate_response(&caller, &command));
        assert_eq!(estimates, expected, "{command:?}");
    }
}

#[test]
fn each_catalog_op_requires_permission_for_its_service_or_node() {
    let store = TestStore::with_tokens();
    let x = || Folded::new("x");
    let report = |check: &str| CatalogOp::Report {
        node: x(),
        check: check.into(),
        status: Health::Critical,
        output: String::new(),
    };
    let gone = |id: &str| CatalogOp::RemoveInstance { node: x(), id: id.into() };
    let unchecked = |id: &str| CatalogOp::RemoveCheck { node: x(), id: id.into() };
    // The operations, whether token 11 (service web) may run them, and whether token 12 (node x)
    // may.
    let table: [(Vec<CatalogOp>, bool, bool); 21] = [
        (vec![CatalogOp::PutNode(node("x", "10.0.0.2"))], false, true),
        (vec![CatalogOp::PutNode(node("y", "10.0.0.1"))], false, false),
        (vec![instance("web-2", "web")], true, false),
        (vec![instance("WEB-2", "Web")], true, false),
        (vec![instance("web", "other")], false, false),
        // Replaces an instance of another service.
        (vec![instance("db", "web")], false, false),
        (vec![instance("new", "web"), check("c", Some("new"))], true, false),
        (vec![instance("new", "web"), check("c", Some("db"))], false, false),
        (vec![check("c", Some("web"))], true, false),
        (vec![check("of-db", Some("web"))], false, false),
        (vec![check("of-x", Some("web"))], false, false),
        (vec![check("c", None)], false, true),
        (vec![report("of-web")], true, false),
        (vec![report("of-db")], false, false),
        (vec![report("of-x")], false, true),
        (vec![CatalogOp::RemoveNode(x())], false, true),
        (vec![gone("web")], true, true),
        (vec![gone("db")], false, true),
        (vec![gone("nope")], false, true),
        (vec![unchecked("of-web")], true, true),
        (vec![unchecked("of-db")], false, true),
    ];
    // Registering an unchanged node needs no permission.
    let same = Command::Catalog(vec![CatalogOp::PutNode(node("x", "10.0.0.1"))]);
    assert_eq!(denied(&store.decide(ClusterTime(0), same.by(Caller::Nobody)).0), None);
    for (ops, web, x) in table {
        let may = |caller: Caller| {
            let command = Command::Catalog(ops.clone()).by(caller);
            denied(&store.decide(ClusterTime(0), command).0).is_none()
        };
        let judged = [holder(11), holder(12), holder(10), Caller::Nobody].map(may);
        assert_eq!(judged, [web, x, true, false], "{ops:?}");
        assert_eq!(
            denied(&store.decide(ClusterTime(0), Command::Catalog(ops.clone())).0),
            None,
            "its own"
        );
    }
}

#[test]
fn other_commands_require_the_permission_of_their_resource() {
    let mut store = TestStore::with_tokens();
    let session = |id: u128, node: &str| Command::SessionCreate(session(id, node, &[]));
    assert_eq!(denied(&store.by(&holder(12), session(1, "x"))), None);
    let key = Bytes::from_static(b"k");
    let set = KvCommand::Set { key: key.clone(), value: key.clone(), flags: 0, cas: None };
    let ttl = Duration::from_secs(60);
    let event = EventDef {
        id: 1,
        name: "deploy".to_owned(),
        payload: Bytes::new(),
        node: String::new(),
        service: String::new(),
        tag: String::new(),
    };
    // The command, whether token 12 (node x) may run it, and whether an anonymous caller may.
    let table = [
        (session(2, "x"), true, false),
        (session(3, "n1"), false, false),
        (Command::SessionDestroy(SessionId(1)), true, false),
        (Command::Kv(set), false, false),
        (Command::LeaseGrant { id: LeaseId(1), ttl }, true, false),
        (Command::Compact(1), false, false),
        (Command::EventFire(event), false, false),
        // Commands on items that don't exist need no permission.
        (Command::QueryDelete(QueryId(1)), true, true),
        (Command::SessionDestroy(SessionId(9)), true, true),
        (Command::Autopilot { settings: Default::default(), cas: None }, false, false),
        (Command::Account(remora_access::UserCommand::Enable), false, false),
        (Command::Acl(C::TokenDelete(AclId(10))), false, false),
        (Command::Acl(C::Disable), false, false),
        (Command::Acl(C::Reset(token(21, &[]))), false, false),
        (Command::Acl(C::Enable { default: DefaultPolicy::Allow, created: 0 }), false, false),
        // Anyone may try to bootstrap, but it was done already.
        (Command::Acl(C::Bootstrap(token(20, &[]))), true, true),
    ];
    for (command, own, nobody) in table {
        let may = |caller: Caller| {
            denied(&store.decide(ClusterTime(0), command.clone().by(caller)).0).is_none()
        };
        let judged = [holder(12), Caller::Nobody, holder(10)].map(may);
        assert_eq!(judged, [own, nobody, true], "{command:?}");
    }
    let again = store.by(&Caller::Nobody, Command::Acl(C::Bootstrap(token(20, &[]))));
    assert!(
        matches!(again, Outcome::Refused(CommandRejected::Acl(AclError::Bootstrapped(_)))),
        "{again:?}"
    );
}

#[test]
fn enabling_users_or_acls_requires_root_of_the_other() {
    // While users are enabled, only root may enable ACLs and create the first token.
    let mut store = TestStore::closed();
    let (root, bob) = (store.caller("root"), store.caller("bob"));
    let enable = || Command::Acl(C::Enable { default: DefaultPolicy::Allow, created: 0 });
    let first = || Command::Acl(C::Bootstrap(token(10, &[])));
    assert_eq!(denied(&store.by(&Caller::Nobody, enable())), Some(Denied::Nobody));
    assert_eq!(denied(&store.by(&bob, enable())), Some(Denied::Permission));
    assert_eq!(store.by(&root, enable()), Outcome::Done);
    assert_eq!(denied(&store.by(&Caller::Nobody, first())), Some(Denied::Nobody));
    assert_eq!(denied(&store.by(&bob, first())), Some(Denied::Permission));
    assert!(matches!(store.by(&root, first()), Outcome::Acl(_)));
    // ACLs that allow by default don't open what the users' permissions close.
    let set = |key: &'static str| {
        let key = Bytes::from_static(key.as_bytes());
        Command::Kv(KvCommand::Set { value: key.clone(), key, flags: 0, cas: None })
    };
    assert_eq!(denied(&store.by(&Caller::Nobody, set("k"))), Some(Denied::Nobody));
    assert_eq!(denied(&store.by(&bob, set("app/1"))), None);
    assert_eq!(denied(&store.by(&holder(10), set("k"))), None);
    // While ACLs are enabled, only a token that may do everything can change users and roles.
    let mut store = TestStore::with_tokens();
    let users = || Command::Account(remora_access::UserCommand::RoleAdd("r".into()));
    assert!(denied(&store.by(&Caller::Nobody, users())).is_some());
    assert!(denied(&store.by(&holder(11), users())).is_some());
    assert_eq!(store.by(&holder(10), users()), Outcome::Done);
}

#[test]
fn snapshots_keep_tokens_and_edges_get_no_secrets() {
    let store = TestStore::with_tokens();
    let same = |part| State::decode(&store.state.encode(SnapshotScope::Server), part).unwrap();
    let server = same(SnapshotScope::Server);
    assert_eq!(server.acl(), store.state.acl());
    assert_eq!(server.secret(AclId(11)), Some(&EncryptedSecret("sealed 11".into())));
    let edge = same(SnapshotScope::Shared);
    assert_eq!((edge.acl(), edge.secret(AclId(11))), (store.state.acl(), None));
    let shared = store.state.encode(SnapshotScope::Shared);
    assert!(!shared.windows(6).any(|window| window == b"sealed"));
    let mut followed = State::new(SnapshotScope::Shared);
    for changes in &store.entries {
        let shared = changes.shared();
        assert!(!shared.rows.iter().any(|row| matches!(row, Change::Secret(..))));
        followed.apply_changes(&shared);
    }
    assert_eq!(followed.acl(), store.state.acl());
    assert_eq!(
        followed.checksum(SnapshotScope::Shared),
        store.state.checksum(SnapshotScope::Shared)
    );
    assert_ne!(
        followed.checksum(SnapshotScope::Shared),
        TestStore::founded().state.checksum(SnapshotScope::Shared)
    );
}

#[test]
fn a_restore_brings_back_tokens_with_their_remaining_ttl() {
    let mut saved = TestStore::with_tokens();
    let ttl = Some(Duration::from_secs(60));
    saved.acl(C::TokenPut(AclTokenPut { ttl, ..token(30, &[100]) }));
    saved.apply(ClusterTime(20_000), Command::Checkpoint);
    let mut store = TestStore::founded();
    store.acl(C::Enable { default: DefaultPolicy::Allow, created: 9 });
    store.acl(C::Bootstrap(token(40, &[])));
    store.apply(ClusterTime(500_000), Command::Checkpoint);
    let bytes = backup(&saved.state);
    assert!(matches!(restore(&mut store, &bytes, 4096), Outcome::Restored { .. }));
    let (acl, stamp) = (store.state.acl(), store.state.stamp());
    assert!(acl.enabled() && acl.switch().default == DefaultPolicy::Deny);
    assert_eq!(acl.switch().index, store.state.index());
    assert!(acl.token(AclId(40)).is_none() && acl.policy(AclId(100)).is_some());
    assert_eq!(store.state.secret(AclId(40)), None);
    assert_eq!(store.state.secret(AclId(11)), Some(&EncryptedSecret("sealed 11".into())));
    assert_eq!(acl.next_expiry(), Some(stamp.plus(Duration::from_secs(40))));
    let ops = || Command::Catalog(vec![instance("web", "web")]);
    assert_eq!(denied(&store.by(&holder(40), ops())), Some(Denied::Token));
    // Restoring a backup without tokens disables ACLs.
    let open = backup(&TestStore::founded().state);
    assert!(matches!(restore(&mut store, &open, 4096), Outcome::Restored { .. }));
    assert!(!store.state.acl().enabled() && store.state.acl().token(ANONYMOUS).is_none());
}

#[test]
fn an_expired_token_is_invalid() {
    let mut store = TestStore::with_tokens();
    let ttl = Some(Duration::from_secs(60));
    store.acl(C::TokenPut(AclTokenPut { ttl, ..token(30, &[1]) }));
    let read = |store: &TestStore| {
        let range = KeyRange::one("k".into());
        store.state.authorize(&holder(30), remora_access::RequiredPermission::Read(&range))
    };
    let ends = store.state.acl().next_expiry().unwrap();
    store.apply(ClusterTime(ends.0 - 1), Command::Checkpoint);
    assert_eq!(read(&store), Ok(()));
    store.apply(ends, Command::Checkpoint);
    assert_eq!(read(&store), Err(Denied::Token));
    assert!(
        store.state.acl().token(AclId(30)).is_some(),
        "the row stays until the leader removes it"
    );
    assert_eq!(store.apply(ends, Command::Acl(C::Expire)), Outcome::Done);
    assert_eq!(store.state.acl().token(AclId(30)), None);
    assert_eq!(store.state.secret(AclId(30)), None);
    let index = store.state.index();
    store.apply(ends, Command::Acl(C::Expire));
    assert_eq!(store.state.index(), index, "no change if no token has expired");
}

#[test]
fn a_cluster_can_be_bootstrapped_with_acls() {
    let mut store = TestStore { state: State::new(SnapshotScope::Server), entries: Vec::new() };
    let founding = crate::ClusterBootstrap {
        cluster: 1,
        lineage: 1,
        settings: Default::default(),
        founder: super::founder(),
        trust: super::trust(),
        acl: Some(Box::new(C::Enable { default: DefaultPolicy::Deny, created: 7 })),
    };
    store.apply(ClusterTime(0), Command::Bootstrap(founding));
    assert!(store.state.acl().enabled());
    assert!(denied(&store.by(&Caller::Nobody, Command::Compact(1))).is_some());
}

fn import(since: u64) -> C {
    C::ImportToken { name: String::new(), method: None, token: Box::new(token(50, &[])), since }
}

/// Tries every sequence of four steps: import, forced import, revocation, withdrawal, restart, and the
/// restore of a backup from before the import.
#[test]
fn an_import_repeats_a_creation_unless_the_token_was_revoked() {
    let empty = TestStore::with_tokens().state;
    let saved = backup(&empty);
    for number in 0..6_u32.pow(4) {
        let mut store = TestStore { state: empty.clone(), entries: Vec::new() };
        let steps = [1, 6, 36, 216].map(|place| number / place % 6);
        let (mut exists, mut is_revoked, mut was_imported) = (false, false, false);
        for step in steps.into_iter().chain([0]) {
            match step {
                0 | 1 => {
                    let since = if step == 0 { 0 } else { store.state.index() };
                    let outcome = store.apply(ClusterTime(0), Command::Acl(import(since)));
                    is_revoked &= step == 0;
                    let refusal = Outcome::Refused(AclError::Revoked.into());
                    assert_eq!(outcome == refusal, is_revoked, "{steps:?}");
                    exists = !is_revoked;
                }
                2 => store.acl(C::TokenDelete(AclId(50))),
                3 => store.acl(C::WithdrawToken(AclId(50))),
                4 => assert!(matches!(restore(&mut store, &saved, 4096), Outcome::Restored { .. })),
                _ => {
                    let bytes = store.state.encode(SnapshotScope::Server);
                    store.state = State::decode(&bytes, SnapshotScope::Server).unwrap();
                }
            }
            was_imported |= exists;
            is_revoked |= was_imported && step == 2 || exists && step == 4;
            exists &= !matches!(step, 2..=4);
            assert_eq!(store.state.acl().token(AclId(50)).is_some(), exists, "{steps:?}");
        }
    }
}

#[test]
fn the_latest_records_of_imports_are_kept_and_backed_up() {
    use remora_model::limits::{ACL_TOKENS, IMPORTED_TOKENS};
    let mut store = TestStore::with_tokens();
    store.state.imported_tokens.extend((1000..).map(|id| (AclId(id), 1_u64)).take(IMPORTED_TOKENS));
    store.acl(import(0));
    store.acl(C::TokenDelete(AclId(50)));
    assert_eq!(store.state.imported_tokens.len(), ACL_TOKENS);
    let mut other = TestStore::founded();
    restore(&mut other, &backup(&store.state), 1 << 19);
    let outcome = other.apply(ClusterTime(0), Command::Acl(import(0)));
    assert_eq!(outcome, Outcome::Refused(AclError::Revoked.into()));
}
