//! Users and roles in the state: applied in log order, snapshotted, restored, not sent to edges.

use remora_access::{Caller, Denied, Kind, PasswordHash, Permission, UserCommand as C};
use remora_model::{ClusterTime, Feature, KeyRange, LeaseId};

use super::TestStore;
use super::restore::{backup, restore};
use crate::{
    Change, Command, CommandRejected, Compare, DeleteRange, KvCommand, Outcome, Put, RangeQuery,
    Relation, SnapshotScope, State, Target, Txn, TxnOp,
};

fn one(key: &'static str) -> KeyRange {
    KeyRange::one(key.into())
}

fn put(key: &'static str) -> Put {
    Put {
        key: key.into(),
        value: "v".into(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

impl TestStore {
    fn change(&mut self, command: C) {
        assert_eq!(self.apply(ClusterTime(0), Command::Account(command)), Outcome::Done);
    }

    pub(super) fn by(&mut self, caller: &Caller, command: Command) -> Outcome {
        self.apply(ClusterTime(0), command.by(caller.clone()))
    }

    pub(super) fn caller(&self, name: &str) -> Caller {
        let generation = self.state.accounts().user(name).map(|user| user.generation);
        Caller::User { name: name.into(), generation }
    }

    /// Returns a state with users enabled. Bob may do everything below `app/`, read `ro` and write
    /// `wo`. Lease 9 has a key that only root may write.
    pub(super) fn closed() -> TestStore {
        let mut store = TestStore::founded();
        let user = |name: &str| {
            let hash = Some(PasswordHash(format!("hash of {name}").into()));
            C::UserAdd { name: name.into(), hash }
        };
        let grant = |kind, range| {
            let permission = Permission { kind, range };
            C::GrantPermission { role: "app".into(), permission }
        };
        for command in [
            user("root"),
            C::GrantRole { user: "root".into(), role: "root".into() },
            user("bob"),
            C::RoleAdd("app".into()),
            grant(Kind::ReadWrite, KeyRange::prefix(&"app/".into())),
            grant(Kind::Read, one("ro")),
            grant(Kind::Write, one("wo")),
            C::GrantRole { user: "bob".into(), role: "app".into() },
        ] {
            store.change(command);
        }
        for id in [LeaseId(8), LeaseId(9)] {
            let ttl = std::time::Duration::from_secs(60);
            store.apply(ClusterTime(0), Command::LeaseGrant { id, ttl });
        }
        store.apply(ClusterTime(0), Command::Put(Put { lease: LeaseId(9), ..put("secret") }));
        store.change(C::Enable);
        store
    }
}

pub(super) fn denied(outcome: &Outcome) -> Option<Denied> {
    match outcome {
        Outcome::Refused(CommandRejected::Denied(denied)) => Some(denied.clone()),
        _ => None,
    }
}

#[test]
fn each_command_requires_permission_for_its_keys() {
    let txn = |compare: Option<&'static str>, success: Vec<TxnOp>, failure: Vec<TxnOp>| {
        let compare = compare.map(|key| Compare {
            range: one(key),
            relation: Relation::Equal,
            target: Target::Version(0),
        });
        Command::EtcdTxn(Txn { compare: compare.into_iter().collect(), success, failure })
    };
    let inner = |op| TxnOp::Txn(Txn { compare: vec![], success: vec![], failure: vec![op] });
    let delete = |range, prev_kv| DeleteRange { range, prev_kv };
    let app = KeyRange::prefix(&"app/".into());
    let wide = KeyRange { key: "app/".into(), end: "app1".into() };
    let leased = |key, lease| Put { lease: LeaseId(lease), ..put(key) };
    let set = |key: &'static str| {
        let value = "v".into();
        Command::Kv(KvCommand::Set { key: key.into(), value, flags: 0, cas: None })
    };
    let may = [
        Command::Put(put("app/1")),
        Command::Put(put("wo")),
        Command::Put(Put { prev_kv: true, ..put("app/1") }),
        Command::Put(leased("app/1", 8)),
        Command::DeleteRange(delete(app.clone(), true)),
        Command::DeleteRange(delete(one("wo"), false)),
        txn(Some("ro"), vec![TxnOp::Put(put("app/1"))], vec![TxnOp::Range(RangeQuery::new(app))]),
        set("app/1"),
        Command::Kv(KvCommand::DeleteTree { prefix: "app/".into() }),
        Command::LeaseGrant { id: LeaseId(7), ttl: std::time::Duration::from_secs(60) },
        Command::LeaseRevoke(LeaseId(8)),
        // Users and roles don't restrict the catalog.
        Command::Catalog(Vec::new()),
    ];
    let may_not = [
        Command::Put(put("ro")),
        Command::Put(Put { prev_kv: true, ..put("wo") }),
        Command::Put(leased("app/1", 9)),
        Command::DeleteRange(delete(wide, false)),
        Command::DeleteRange(delete(one("wo"), true)),
        txn(Some("wo"), vec![], vec![]),
        txn(None, vec![TxnOp::Put(put("app/1"))], vec![TxnOp::Put(put("ro"))]),
        txn(None, vec![inner(TxnOp::Delete(delete(one("ro"), false)))], vec![]),
        txn(None, vec![inner(TxnOp::Put(leased("app/1", 9)))], vec![]),
        txn(None, vec![TxnOp::Range(RangeQuery::new(one("wo")))], vec![]),
        set("ro"),
        Command::Kv(KvCommand::DeleteTree { prefix: "app".into() }),
        Command::LeaseRevoke(LeaseId(9)),
        Command::Compact(1),
        Command::Account(C::Disable),
        Command::RaiseFeatureLevel(1),
        Command::Put(put("app/1")).by(Caller::Nobody),
    ];
    let store = TestStore::closed();
    let (root, bob) = (store.caller("root"), store.caller("bob"));
    let authorize_as = |caller: &Caller, command: &Command| {
        let (outcome, changes) = store.decide(ClusterTime(0), command.clone().by(caller.clone()));
        assert!(denied(&outcome).is_none() || changes.rows.is_empty());
        denied(&outcome)
    };
    for command in &may {
        assert_eq!(authorize_as(&bob, command), None, "{command:?}");
        assert_eq!(authorize_as(&root, command), None, "{command:?}");
    }
    for command in &may_not {
        assert_eq!(authorize_as(&bob, command), Some(Denied::Permission), "{command:?}");
    }
    for command in may.iter().chain(&may_not) {
        let open = matches!(command, Command::Catalog(_));
        let nobody = (!open).then_some(Denied::Nobody);
        let invalid_token_error = (!open).then_some(Denied::Token);
        assert_eq!(authorize_as(&Caller::Nobody, command), nobody, "{command:?}");
        assert_eq!(
            authorize_as(&Caller::InvalidToken, command),
            invalid_token_error,
            "{command:?}"
        );
        // Commands of the cluster itself have no caller and need no permission.
        let (outcome, _) = store.decide(ClusterTime(0), command.clone());
        let inside = matches!(command, Command::OnBehalfOf(_));
        assert_eq!(denied(&outcome).is_some(), inside, "{command:?}");
    }
}

#[test]
fn a_revoked_permission_applies_to_later_log_entries() {
    let mut store = TestStore::closed();
    let bob = store.caller("bob");
    assert!(denied(&store.by(&bob, Command::Put(put("app/1")))).is_none());
    store.change(C::RevokeRole { user: "bob".into(), role: "app".into() });
    let outcome = store.by(&bob, Command::Put(put("app/1")));
    assert_eq!(denied(&outcome), Some(Denied::Permission));
    let revision = store.state.revision();
    store.change(C::ChangePassword { name: "bob".into(), hash: PasswordHash("new".into()) });
    let outcome = store.by(&bob, Command::Put(put("app/1")));
    assert_eq!(denied(&outcome), Some(Denied::Token));
    assert_eq!(store.state.revision(), revision, "accounts move no revision");
}

#[test]
fn snapshots_keep_accounts_and_edges_get_no_passwords() {
    let store = TestStore::closed();
    let same = |part| State::decode(&store.state.encode(SnapshotScope::Server), part).unwrap();
    let server = same(SnapshotScope::Server);
    assert_eq!(server.accounts(), store.state.accounts());
    assert_eq!(server.password("bob"), Some(&PasswordHash("hash of bob".into())));
    let edge = same(SnapshotScope::Shared);
    assert_eq!((edge.accounts(), edge.password("bob")), (store.state.accounts(), None));
    let shared = store.state.encode(SnapshotScope::Shared);
    assert!(!shared.windows(7).any(|window| window == b"hash of"));
    let mut followed = State::new(SnapshotScope::Shared);
    for changes in &store.entries {
        let shared = changes.shared();
        assert!(!shared.rows.iter().any(|row| matches!(row, Change::Password(..))));
        followed.apply_changes(&shared);
    }
    assert_eq!(followed.accounts(), store.state.accounts());
    assert_eq!(
        followed.checksum(SnapshotScope::Shared),
        store.state.checksum(SnapshotScope::Shared)
    );
}

#[test]
fn a_restore_brings_back_users_and_invalidates_login_tokens() {
    let saved = TestStore::closed();
    let mut store = TestStore::founded();
    store.change(C::RoleAdd("gone".into()));
    let hash = Some(PasswordHash("hash of gone".into()));
    store.change(C::UserAdd { name: "gone".into(), hash });
    let before = saved.caller("bob");
    let bytes = backup(&saved.state);
    assert!(matches!(restore(&mut store, &bytes, 4096), Outcome::Restored { .. }));
    let accounts = store.state.accounts();
    assert!(accounts.enabled() && accounts.revision() > saved.state.accounts().revision());
    assert!(accounts.user("gone").is_none() && accounts.role("gone").is_none());
    assert_eq!(accounts.role("app"), saved.state.accounts().role("app"));
    assert_eq!(store.state.password("bob"), Some(&PasswordHash("hash of bob".into())));
    assert_eq!(store.state.password("gone"), None);
    assert_eq!(denied(&store.by(&before, Command::Put(put("app/1")))), Some(Denied::Token));
    let now = store.caller("bob");
    assert_eq!(denied(&store.by(&now, Command::Put(put("app/1")))), None);
    // Restoring a backup without users disables authentication.
    let mut closed = TestStore::closed();
    let open = backup(&TestStore::founded().state);
    assert!(matches!(restore(&mut closed, &open, 4096), Outcome::Restored { .. }));
    assert!(!closed.state.accounts().enabled() && closed.state.accounts().user("root").is_none());
}

#[test]
fn a_user_without_roles_gets_few_leases_and_no_session() {
    let mut store = TestStore::closed();
    store.state.identity.level = Feature::Rights.level() - 1;
    store.change(C::UserAdd { name: "guest".into(), hash: None });
    let (guest, bob) = (store.caller("guest"), store.caller("bob"));
    let ttl = std::time::Duration::from_secs(60);
    let grant = |id| Command::LeaseGrant { id: LeaseId(id), ttl };
    let session = Command::SessionCreate(super::sessions::session(1, "n1", &[]));
    // Servers of earlier releases apply the same log.
    for id in 1000..2000 {
        assert_eq!(store.by(&guest, grant(id)), Outcome::Done);
    }
    assert_eq!(store.state.admits(&guest, &session), Ok(()));

    store.state.identity.level = Feature::Rights.level();
    assert_eq!(store.by(&guest, grant(1)), Outcome::Refused(CommandRejected::UnprivilegedLimit));
    assert_eq!(store.by(&bob, grant(1)), Outcome::Done);
    assert_eq!(store.state.admits(&guest, &session), Err(Denied::Permission.into()));
    assert_eq!(store.state.admits(&bob, &session), Ok(()));
}
