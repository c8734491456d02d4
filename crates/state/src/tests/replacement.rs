//! Whatever replaces the state: no number repeats, no lock gets a second holder, and access control
//! stays.

use std::time::Duration;

use bytes::Bytes;

use remora_access::{
    AclChange, AclCommand, AclPolicy, AclTokenPut, DefaultPolicy, EncryptedSecret, InitialAccess,
    PasswordHash, ROOT, SecretId, UserCommand,
};
use remora_model::{
    AclId, ClusterTime, Digest, Feature, KeyRange, LeaseId, NodeId, QueryId, SessionId,
};

use super::queries::query;
use super::restore::{backup, restore, stage};
use super::sessions::{session, with_node};
use super::{TestStore, put};
use crate::{
    AccessAfterRestore, Command, CommandRejected, EtcdData, EtcdKey, EtcdLease, EtcdUser,
    EventsQuery, ImportRejected, KvCommand, Outcome, Put, QueryDef, RangeError, Replacement,
    ReplacementSource, Safeguards, Settings, State,
};

pub(super) const FLOOR: u64 = 5_000_000_000_000;
pub(super) const BACKUP: ReplacementSource = ReplacementSource::Backup(7);
const ETCD: ReplacementSource = ReplacementSource::Etcd { id: 7, force: true };

/// Returns a cluster that shares no history with those of [`with_node`].
fn new_cluster() -> TestStore {
    let mut store = with_node();
    store.state.identity.cluster = 2;
    store
}

#[track_caller]
pub(super) fn run(store: &mut TestStore, command: Command) {
    let outcome = store.apply(ClusterTime(0), command);
    assert!(!matches!(outcome, Outcome::Refused(_) | Outcome::Kv(false)), "{outcome:?}");
}

pub(super) fn at(floor: u64) -> Safeguards {
    Safeguards { floor, ..Safeguards::default() }
}

pub(super) fn replace(
    store: &mut TestStore,
    source: ReplacementSource,
    data: &[u8],
    safeguards: Safeguards,
) -> Outcome {
    stage(store, 7, data, 4096);
    let replacement = Replacement { source, lineage: 99, safeguards };
    store.apply(ClusterTime(0), Command::Replace(Box::new(replacement)))
}

fn lock(store: &mut TestStore, lease: i64) {
    let id = LeaseId(lease);
    run(store, Command::LeaseGrant { id, ttl: Duration::from_secs(60) });
    run(store, Command::Put(Put { lease: id, ..put(&format!("job/{lease:x}"), "") }));
}

/// Returns the leases that queue for the lock, the holder first.
fn queue(state: &State) -> Vec<i64> {
    let mut rows: Vec<_> = state.keys_with_prefix(b"job/").map(|(_, row)| row).collect();
    rows.sort_by_key(|row| row.create);
    rows.iter().map(|row| row.lease.0).collect()
}

/// Returns etcd's data, in which lease 1 holds the lock.
fn etcd() -> EtcdData {
    let lease = LeaseId(1);
    let (key, value) = (Bytes::from_static(b"job/1"), Bytes::new());
    let keys = vec![EtcdKey { key, value, create: 1, modified: 1, version: 1, lease }];
    let leases = vec![EtcdLease { id: lease, ttl: 60 }];
    EtcdData { revision: 1, keys, leases, ..EtcdData::default() }
}

#[test]
fn every_number_passes_the_floor_and_a_resumed_watch_fails() {
    for (source, data) in [
        (BACKUP, backup(&with_node().state)),
        (ETCD, etcd().into_backup().unwrap()),
        (ReplacementSource::Survivor(NodeId(1)), Vec::new()),
    ] {
        // The second clock is behind the cluster's numbers.
        for (floor, min) in [(FLOOR, FLOOR), (1, 1_000_000_000)] {
            let mut store = new_cluster();
            replace(&mut store, source, &data, at(floor));
            let state = &store.state;
            let numbers = [
                state.index(),
                state.revision().unsigned_abs(),
                state.key_index(b"absent").unsigned_abs(),
                state.nodes_index(),
                state.node_index("n1"),
                state.node_index("absent"),
                state.service_health_index("absent"),
                state.registrations_index(),
                state.checks_index(),
                state.sessions_index(),
                state.queries_index(),
            ];
            assert!(numbers.iter().all(|number| *number >= min), "{source:?}: {numbers:?}");
            let range = KeyRange::prefix(&Bytes::new());
            let resumed = EventsQuery { range, from: 2, past: 2, prev: false, lineage: 99 };
            let events = state.events(&resumed);
            assert!(matches!(events, Err(RangeError::Compacted { .. })), "{source:?}");
        }
    }
}

#[test]
fn the_floor_follows_the_clock_and_stays_exact_as_a_float() {
    let now = Duration::from_secs(1_800_000_000);
    let second_later = Safeguards::floor_at(now + Duration::from_secs(1));
    assert_eq!(second_later - Safeguards::floor_at(now), 100_000);
    assert_eq!(Safeguards::floor_at(Duration::ZERO), 1);
    assert!(Safeguards::floor_at(Duration::MAX) < 1 << 53);
}

#[test]
fn a_current_holder_stays_ahead_of_every_restored_entry() {
    let mut lost = with_node();
    lock(&mut lost, 2);
    lock(&mut lost, 1);
    let saved = backup(&lost.state);
    run(&mut lost, Command::LeaseRevoke(LeaseId(1)));
    run(&mut lost, Command::LeaseRevoke(LeaseId(2)));
    for (mut store, source, data, expected) in [
        (lost, BACKUP, saved.clone(), vec![3]),
        (new_cluster(), BACKUP, saved, vec![3, 2, 1]),
        (new_cluster(), ETCD, etcd().into_backup().unwrap(), vec![3, 1]),
    ] {
        run(&mut store, Command::Put(put("earlier", "")));
        lock(&mut store, 3);
        run(&mut store, Command::Put(Put { lease: LeaseId(3), ..put("other", "") }));
        let held = store.state.key(b"job/3").cloned();
        replace(&mut store, source, &data, at(FLOOR));
        let state = &store.state;
        assert_eq!(queue(state), expected);
        assert_eq!(state.key(b"job/3").cloned(), held);
        assert!(state.lease(LeaseId(3)).is_some() && state.key(b"other").is_some());
        let tokens = FLOOR.cast_signed()..=state.revision();
        assert!(state.key(b"job/1").is_none_or(|row| tokens.contains(&row.create)));
    }
}

#[test]
fn an_import_of_a_lock_that_is_held_here_needs_force() {
    let mut store = with_node();
    lock(&mut store, 3);
    let data = etcd().into_backup().unwrap();
    let unforced = ReplacementSource::Etcd { id: 7, force: false };
    let outcome = replace(&mut store, unforced, &data, at(0));
    let Outcome::Refused(CommandRejected::Import(ImportRejected::Conflicts(_))) = outcome else {
        panic!("{outcome:?}");
    };
    run(&mut store, Command::Unstage(7));
    replace(&mut store, ETCD, &data, at(0));
    assert_eq!(queue(&store.state), [3, 1]);
}

#[test]
fn a_session_keeps_its_lock_and_regains_none_that_it_released() {
    let acquire = |key: &'static str, id| {
        let (key, value) = (Bytes::from_static(key.as_bytes()), Bytes::new());
        Command::Kv(KvCommand::Acquire { key, value, flags: 0, session: SessionId(id) })
    };
    let mut store = with_node();
    run(&mut store, Command::SessionCreate(session(1, "n1", &[])));
    run(&mut store, acquire("passed", 1));
    run(&mut store, acquire("released", 1));
    let saved = backup(&store.state);
    let mut ended = with_node();
    replace(&mut ended, BACKUP, &saved, at(FLOOR));
    assert_eq!(ended.state.key(b"passed").unwrap().holder(), None, "its session has ended");

    run(&mut store, Command::Kv(KvCommand::DeleteTree { prefix: Bytes::new() }));
    run(&mut store, Command::SessionCreate(session(2, "n1", &[])));
    run(&mut store, acquire("passed", 2));
    replace(&mut store, BACKUP, &saved, at(FLOOR));
    assert_eq!(store.state.key(b"passed").unwrap().holder(), Some(SessionId(2)));
    assert_eq!(store.state.key(b"released").unwrap().holder(), None);
    assert!(store.state.session(SessionId(2)).is_some());

    let mut new = new_cluster();
    replace(&mut new, BACKUP, &saved, at(FLOOR));
    let row = new.state.key(b"passed").unwrap();
    assert_eq!(row.holder(), Some(SessionId(1)));
    assert!(row.modified.unsigned_abs() >= FLOOR);
}

fn enable(default: DefaultPolicy) -> Command {
    Command::Acl(AclCommand::Enable { default, created: 0 })
}

fn bootstrap(number: u8) -> Command {
    let sealed = EncryptedSecret(Bytes::from(vec![number]));
    let secret = SecretId::Sealed { digest: Digest([number; 32]), sealed };
    Command::Acl(AclCommand::Bootstrap(AclTokenPut::new(AclId(number.into()), Some(secret))))
}

fn closed() -> TestStore {
    let mut store = with_node();
    let hash = Some(PasswordHash("own".into()));
    for command in [
        enable(DefaultPolicy::Deny),
        bootstrap(10),
        Command::Account(UserCommand::UserAdd { name: ROOT.into(), hash }),
        Command::Account(UserCommand::GrantRole { user: ROOT.into(), role: ROOT.into() }),
        Command::Account(UserCommand::Enable),
    ] {
        run(&mut store, command);
    }
    store
}

fn is_closed(state: &State) -> bool {
    let switch = state.acl().switch();
    let denies = switch.enabled && switch.default == DefaultPolicy::Deny;
    denies && switch.bootstrapped > 0 && state.accounts().enabled()
}

#[test]
fn a_backup_weakens_access_control_only_if_that_is_allowed() {
    // The commands before the backup, and the management token after the restore.
    for (commands, token) in [
        (vec![], 10),
        (vec![enable(DefaultPolicy::Deny)], 10),
        (vec![enable(DefaultPolicy::Allow), bootstrap(20)], 20),
    ] {
        let mut saved = with_node();
        for command in commands {
            run(&mut saved, command);
        }
        let data = backup(&saved.state);
        let mut store = closed();
        replace(&mut store, BACKUP, &data, at(FLOOR));
        assert_eq!(store.state.identity().lineage, 99);
        assert!(is_closed(&store.state) && store.state.secret(AclId(token)).is_some());
        assert_eq!(store.state.password(ROOT), Some(&PasswordHash("own".into())));

        replace(&mut store, BACKUP, &data, Safeguards { allow_open: true, ..at(FLOOR) });
        assert!(!store.state.accounts().enabled() && store.state.secret(AclId(10)).is_none());
    }
}

const DATA: ReplacementSource = ReplacementSource::BackupData(7);

/// Returns a backup with the token 11, the user `eve` and a key, and its cluster after it has deleted
/// all three.
fn revoked_after_backup() -> (Vec<u8>, TestStore) {
    let mut store = closed();
    let secret =
        SecretId::Sealed { digest: Digest([11; 32]), sealed: EncryptedSecret(Bytes::new()) };
    let token = AclTokenPut::new(AclId(11), Some(secret));
    run(&mut store, Command::Acl(AclCommand::TokenPut(token)));
    run(&mut store, Command::Account(UserCommand::UserAdd { name: "eve".into(), hash: None }));
    run(&mut store, Command::Put(put("key", "")));
    let data = backup(&store.state);
    run(&mut store, Command::Acl(AclCommand::TokenDelete(AclId(11))));
    run(&mut store, Command::Account(UserCommand::UserDelete("eve".into())));
    run(&mut store, Command::Kv(KvCommand::Delete { key: "key".into(), cas: None }));
    (data, store)
}

/// Returns a cluster with another ID, and a management token of its own.
fn another_cluster() -> TestStore {
    let mut store = with_node();
    store.state.identity.cluster = 2;
    for command in [enable(DefaultPolicy::Deny), bootstrap(20)] {
        run(&mut store, command);
    }
    store
}

fn has_revoked(state: &State) -> [bool; 2] {
    [state.acl().token(AclId(11)).is_some(), state.accounts().user("eve").is_some()]
}

#[test]
fn a_cluster_gets_back_what_it_has_revoked_only_on_request() {
    for (source, is_revived) in [(DATA, false), (BACKUP, true)] {
        let (data, mut store) = revoked_after_backup();
        let before = store.state.clone();
        replace(&mut store, source, &data, at(FLOOR));
        assert!(store.state.key(b"key").is_some());
        assert_eq!(has_revoked(&store.state), [is_revived; 2], "{source:?}");
        assert_eq!(store.state.has_same_access(&before), !is_revived);
        assert!(store.state.secret(AclId(10)).is_some() && store.state.password(ROOT).is_some());
    }
}

fn put_query(store: &mut TestStore, def: QueryDef) {
    let new = store.state.query(def.id).is_none();
    run(store, Command::QueryPut { def, new });
}

fn lending(id: u128, name: &str, service: &str) -> QueryDef {
    QueryDef { token: Digest([10; 32]).to_string(), ..query(id, name, service) }
}

fn queries(state: &State) -> Vec<QueryDef> {
    state.queries().map(|row| row.def.clone()).collect()
}

#[test]
fn a_query_that_lends_a_token_is_restored_only_with_access_control() {
    let saved = vec![
        lending(1, "deleted", "db"),
        lending(2, "narrowed", "db"),
        lending(3, "without-token", "db"),
        lending(4, "same", "db"),
        query(5, "plain", "db"),
        query(6, "taken", "db"),
    ];
    let kept = vec![
        lending(2, "narrowed", "web"),
        query(3, "without-token", "db"),
        lending(4, "same", "db"),
        query(5, "plain", "db"),
        lending(7, "Taken", "web"),
    ];
    for (case, mut store, source, is_own, expected) in [
        ("plain", closed(), DATA, true, &kept),
        ("with access", closed(), BACKUP, true, &saved),
        ("another cluster", closed(), DATA, false, &saved),
        ("no ACLs", with_node(), DATA, true, &saved),
    ] {
        for def in &saved {
            put_query(&mut store, def.clone());
        }
        let data = backup(&store.state);
        for id in [1, 5, 6] {
            run(&mut store, Command::QueryDelete(QueryId(id)));
        }
        if !is_own {
            store = another_cluster();
        }
        run(&mut store, Command::SessionCreate(session(1, "n1", &[])));
        for def in [
            lending(2, "narrowed", "web"),
            query(3, "without-token", "db"),
            lending(7, "Taken", "web"),
            query(8, "newer", "web"),
            QueryDef { session: Some(SessionId(1)), ..lending(9, "newer-session", "web") },
        ] {
            put_query(&mut store, def);
        }
        replace(&mut store, source, &data, at(FLOOR));
        assert_eq!(&queries(&store.state), expected, "{case}");
    }
}

#[test]
fn a_cluster_that_has_disabled_access_control_keeps_that_too() {
    let (data, mut store) = revoked_after_backup();
    run(&mut store, Command::Acl(AclCommand::TokenDelete(AclId(10))));
    run(&mut store, Command::Acl(AclCommand::Disable));
    run(&mut store, Command::Account(UserCommand::Disable));
    replace(&mut store, DATA, &data, at(FLOOR));
    assert!(store.state.key(b"key").is_some());
    assert!(!store.state.requires_authentication() && store.state.secrets().next().is_none());
}

#[test]
fn another_cluster_gets_the_access_control_of_the_backup() {
    let (data, _) = revoked_after_backup();
    let mut store = another_cluster();
    replace(&mut store, DATA, &data, at(FLOOR));
    assert_eq!(has_revoked(&store.state), [true; 2]);
}

#[test]
fn the_backup_of_a_copy_brings_back_what_was_revoked_only_on_request() {
    for (source, is_revived) in [(DATA, false), (BACKUP, true)] {
        for shares_token in [true, false] {
            let (data, mut store) = revoked_after_backup();
            store.state.identity.cluster = 2;
            if shares_token {
                store.state.passwords.clear();
            } else {
                run(&mut store, Command::Acl(AclCommand::TokenDelete(AclId(10))));
            }
            replace(&mut store, source, &data, at(FLOOR));
            assert_eq!(has_revoked(&store.state), [is_revived; 2], "{source:?} {shares_token}");
        }
    }
}

#[test]
fn a_cluster_that_was_recovered_from_an_older_state_must_ask_for_the_later_revocations() {
    let (old, store) = revoked_after_backup();
    let newer = backup(&store.state);
    let mut reader = crate::BackupReader::default();
    reader.push(&old).unwrap();
    let mut store = TestStore { state: reader.finish().unwrap().1, entries: Vec::new() };
    replace(&mut store, ReplacementSource::Survivor(NodeId(1)), &[], at(FLOOR));
    run(&mut store, Command::Unstage(7));
    assert_eq!(has_revoked(&store.state), [true; 2]);
    let outcome = replace(&mut store, DATA, &newer, at(FLOOR + 1000));
    assert!(format!("{outcome:?}").contains("--with-access"), "{outcome:?}");
    run(&mut store, Command::Unstage(7));
    replace(&mut store, BACKUP, &newer, at(FLOOR + 1000));
    assert_eq!(has_revoked(&store.state), [false; 2]);
}

#[test]
fn etcds_data_replaces_the_password_of_root_unless_it_is_configured() {
    let password_hash = Some("$2a$10$etcd".to_owned());
    let root = EtcdUser { name: ROOT.to_owned(), password_hash, roles: vec![ROOT.to_owned()] };
    let data = EtcdData { users: vec![root], auth_enabled: true, ..etcd() }.into_backup().unwrap();
    for (root_password, expected) in
        [(Some(PasswordHash("own".into())), "own"), (None, "$2a$10$etcd")]
    {
        let mut store = closed();
        let access = InitialAccess { acl: None, root_password };
        replace(&mut store, ETCD, &data, Safeguards { access, ..at(FLOOR) });
        assert_eq!(store.state.identity().lineage, 99);
        assert_eq!(&*store.state.password(ROOT).unwrap().0, expected);
    }
}

#[test]
fn an_import_brings_back_a_deleted_user_only_on_request() {
    let with_users = |names: &[&str]| {
        let user = |name: &&str| EtcdUser {
            name: (*name).to_owned(),
            password_hash: Some("$2a$10$etcd".to_owned()),
            roles: Vec::new(),
        };
        EtcdData { users: names.iter().map(user).collect(), ..etcd() }.into_backup().unwrap()
    };
    let accepts = |store: &TestStore, names: &[&str], access| {
        let mut reader = crate::BackupReader::default();
        reader.push(&with_users(names)).unwrap();
        store.state.preview_import(&reader.finish().unwrap().1, true, &at(0), access).is_ok()
    };
    let mut store = with_node();
    let before_import = backup(&store.state);
    assert!(accepts(&store, &["eve"], AccessAfterRestore::Current));
    replace(&mut store, ETCD, &with_users(&["eve"]), at(0));
    assert!(accepts(&store, &["eve"], AccessAfterRestore::Current));
    // An earlier import may have had it.
    assert!(!accepts(&store, &["eve", "new"], AccessAfterRestore::Current));

    run(&mut store, Command::Account(UserCommand::UserDelete("eve".into())));
    assert!(!accepts(&store, &["eve"], AccessAfterRestore::Current));
    replace(&mut store, DATA, &before_import, at(FLOOR));
    assert_eq!((store.state.imported_revision(), store.state.imported_source()), (None, None));
    assert!(!accepts(&store, &["eve"], AccessAfterRestore::Current));
    assert!(accepts(&store, &["eve"], AccessAfterRestore::Backup));
    assert!(accepts(&store, &[], AccessAfterRestore::Current));
}

#[test]
fn a_backup_above_the_quota_changes_nothing() {
    let mut saved = with_node();
    run(&mut saved, Command::Put(put("key", "value")));
    let size = saved.state.live_size();
    for (quota, fits) in [(size - 1, false), (size, true)] {
        let mut store = with_node();
        run(&mut store, Command::Settings(Settings { quota, ..Settings::default() }));
        let outcome = replace(&mut store, BACKUP, &backup(&saved.state), at(FLOOR));
        assert_eq!(matches!(outcome, Outcome::Restored { .. }), fits, "{outcome:?}");
        assert_eq!(store.entries.last().unwrap().rows.is_empty(), !fits);
    }
}

#[test]
fn servers_of_an_earlier_level_restore_the_result_of_the_replacement() {
    let mut saved = new_cluster();
    saved.state.identity.level = Feature::Replace.level() - 1;
    lock(&mut saved, 1);
    let mut store = closed();
    store.state.identity.level = Feature::Replace.level() - 1;
    run(&mut store, Command::Put(put("later", "")));
    lock(&mut store, 3);
    stage(&mut store, 7, &backup(&saved.state), 4096);
    let replacement = Replacement { source: BACKUP, lineage: 99, safeguards: at(FLOOR) };
    let result = store.state.back_up_replaced(replacement.clone()).unwrap();
    run(&mut store, Command::Put(Put { lease: LeaseId(3), ..put("other", "") }));
    assert!(store.state.back_up_replaced(replacement).is_err(), "that lock would not be kept");
    run(&mut store, Command::Unstage(7));
    run(&mut store, Command::LeaseRevoke(LeaseId(3)));
    lock(&mut store, 4);
    restore(&mut store, &result, 4096);
    assert!(is_closed(&store.state) && store.state.key(b"later").is_none());
    assert!(store.state.revision().unsigned_abs() > FLOOR);
    assert_eq!(queue(&store.state), [4, 1]);
}

#[test]
fn the_policies_of_running_edges_outlast_a_backup_that_lacks_them() {
    let add_policy = |store: &mut TestStore, id, name: &str| {
        let policy = AclPolicy {
            id: AclId(id),
            name: name.into(),
            description: String::new(),
            text: "".into(),
            datacenters: Vec::new(),
            create: 1,
            modified: 1,
        };
        store.state.acl.apply_change(&AclChange::Policy(policy.id, Some(policy.into())));
    };
    let (mut saved, mut store) = (closed(), closed());
    add_policy(&mut saved, 30, "taken");
    for (id, name) in [(31, "taken"), (32, "web"), (33, "unused")] {
        add_policy(&mut store, id, name);
    }
    store.state.member_policies.insert(NodeId(1), [AclId(31), AclId(32)].into());
    replace(&mut store, BACKUP, &backup(&saved.state), at(FLOOR));
    let name = |id| store.state.acl().policy(AclId(id)).map(|policy| policy.name.to_string());
    let renamed = format!("taken-{}", AclId(31));
    assert_eq!([30, 31, 32].map(|id| name(id).unwrap()), ["taken", &renamed, "web"]);
    assert_eq!(name(33), None);
}

#[test]
fn no_member_id_is_issued_again_when_the_same_copy_is_recovered_twice() {
    let next_id_after_recovery = |floor| {
        let mut store = with_node();
        replace(&mut store, ReplacementSource::Survivor(NodeId(1)), &[], at(floor));
        store.state.identity().next_node
    };
    let today = Duration::from_secs(1_800_000_000);
    let first = next_id_after_recovery(Safeguards::floor_at(today));
    let second = next_id_after_recovery(Safeguards::floor_at(today + Duration::from_secs(100)));
    assert_eq!(second - first, 10_000);
    assert_eq!(
        next_id_after_recovery(Safeguards::floor_at(Duration::ZERO)),
        1026,
        "without a clock"
    );
}
