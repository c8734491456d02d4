//! Restore replaces everything, and a failed restore changes nothing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use remora_model::{
    CheckDef, CheckKind, ClusterTime, Folded, Health, LeaseId, NodeId, RELOAD_LOCKS, Revision,
    ServiceDef, SessionId, Source, TokenId, limits,
};

use super::TestStore;
use super::commands::PREFIXES;
use super::logs::{log, log_at};
use super::replacement::{self, BACKUP, FLOOR, replace};
use crate::{
    BackupError, BackupReader, Behavior, CatalogOp, Command, CommandRejected, Key, KeyRow,
    KvCommand, LEVEL, Lock, NodeDef, Outcome, Put, RangeQuery, SessionDef, SnapshotScope as Scope,
    State,
};

pub(super) fn backup(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.back_up(&mut bytes).unwrap();
    bytes
}

/// Stages the bytes in pieces of this length.
pub(super) fn stage(store: &mut TestStore, id: u128, bytes: &[u8], piece: usize) {
    let now = store.state.stamp();
    for (number, part) in bytes.chunks(piece).enumerate() {
        let (offset, bytes) = ((number * piece) as u64, Bytes::copy_from_slice(part));
        assert_eq!(store.apply(now, Command::Stage { id, offset, bytes }), Outcome::Done);
    }
}

pub(super) fn restore(store: &mut TestStore, bytes: &[u8], piece: usize) -> Outcome {
    stage(store, 7, bytes, piece);
    store.apply(store.state.stamp(), Command::Restore { id: 7, lineage: 99 })
}

/// Returns what a backup restores: keys with their leases, and catalog entries that no agent runs.
fn content(state: &State) -> String {
    content_with(state, keys(state))
}

fn keys(state: &State) -> Vec<(Key, KeyRow)> {
    state.keys_with_prefix(b"").map(|(key, row)| (key.clone(), (**row).clone())).collect()
}

/// Returns the saved keys after ending the sessions whose node or check wasn't restored.
fn keys_without_lost(saved: &State, restored: &State, revision: Revision) -> Vec<(Key, KeyRow)> {
    let has_bindings = |session: &SessionDef| {
        let node = Folded::new(&session.node);
        let well = |id| restored.check(&node, id).is_some_and(|c| c.status != Health::Critical);
        restored.node(&session.node).is_some() && session.all_checks().all(|id| well(id))
    };
    let mut kept = Vec::new();
    for (key, mut row) in keys(saved) {
        let session = row.holder().and_then(|id| saved.session(id));
        match session.filter(|session| !has_bindings(&session.def)) {
            None => kept.push((key, row)),
            Some(session) if session.def.behavior == Behavior::Delete => {}
            Some(_) => {
                row.lock = Some(Arc::new(Lock { holder: None, index: row.lock_index() }));
                (row.modified, row.version) = (revision, row.version + 1);
                kept.push((key, row));
            }
        }
    }
    for session in saved.sessions() {
        let there = restored.session(session.def.id) == Some(session);
        assert_eq!(there, has_bindings(&session.def), "{session:?}");
    }
    assert!(restored.sessions().all(|session| saved.session(session.def.id) == Some(session)));
    kept
}

fn content_with(state: &State, keys: Vec<(Key, KeyRow)>) -> String {
    let leases: Vec<_> = state
        .leases()
        .map(|lease| (lease.clone(), state.lease_keys(lease.id).collect::<Vec<_>>()))
        .collect();
    let external = |name: &Folded| {
        let node = state.catalog.nodes.get(name);
        node.is_some_and(|node| node.row.def.agent.is_none())
    };
    let nodes = state.catalog.nodes.iter().filter(|(name, _)| external(name));
    let nodes: Vec<_> = nodes.map(|(name, node)| (name, &node.row)).collect();
    let instances = state.catalog.instances.iter().filter(|entry| external(&entry.row.node));
    let instances: Vec<_> = instances.map(|entry| &entry.row).collect();
    let checks: Vec<_> = state.catalog.checks.iter().filter(|row| external(&row.node)).collect();
    format!("{keys:?}\n{leases:?}\n{nodes:?}\n{instances:?}\n{checks:?}")
}

proptest! {
    #[test]
    fn a_restore_reproduces_the_backup(
        saved in log(),
        there in log(),
        piece in 1usize..2000,
    ) {
        // A cluster restores no backup of a later feature level.
        let (saved, there) = if saved.level <= there.level { (saved, there) } else { (there, saved) };
        let saved = saved.replay().state;
        let mut store = there.replay();
        let before = store.state.clone();
        // A name can't be both an agent's node here and a node without an agent in the backup.
        let names = || before.catalog.nodes.iter().filter(|(_, node)| node.row.def.agent.is_some());
        prop_assume!(names().all(|(name, _)| {
            saved.catalog.nodes.get(name).is_none_or(|node| node.row.def.agent.is_some())
        }));
        // A reload slot is a lock, which its holder keeps. `replacement` tests that.
        prop_assume!(before.keys_with_prefix(RELOAD_LOCKS.as_bytes()).next().is_none());
        prop_assume!(saved.identity().level <= before.identity().level);
        let entries = store.entries.len();
        let snapshot = before.encode(Scope::Server);
        let mut edge = State::decode(&snapshot, Scope::Shared).unwrap();
        let outcome = restore(&mut store, &backup(&saved), piece);
        let revision: Revision = before.revision().max(saved.revision()) + 1;
        let keys = saved.key_count() as u64;
        prop_assert_eq!(outcome, Outcome::Restored { revision, keys });
        let state = &store.state;
        let kept = keys_without_lost(&saved, state, revision);
        // `content_with` takes the leases' keys from the saved state, which still has the keys that
        // were deleted with their session. So skip these cases.
        prop_assume!(kept.len() == saved.key_count());
        prop_assert_eq!(content(state), content_with(&saved, kept));
        prop_assert_eq!(state.revision(), revision);
        prop_assert_eq!(state.index(), before.index().max(saved.index()) + 1);
        prop_assert_eq!(state.identity().lineage, 99);
        prop_assert_eq!(state.identity().cluster, before.identity().cluster);
        prop_assert!(state.members().eq(before.members()));
        prop_assert_eq!(state.history().unwrap().compacted(), revision);
        prop_assert!(state.staging().is_none());
        // The restore wakes every blocking query with an older index.
        for prefix in PREFIXES {
            prop_assert!(state.prefix_index(prefix) >= revision);
            prop_assert!(state.key_index(prefix) >= revision);
        }
        // History starts here, with the current keys.
        let mut then = RangeQuery::new(remora_model::KeyRange::prefix(&Bytes::new()));
        let now = state.range(&then).unwrap();
        let mut later = store.state.clone();
        let set = super::commands::key_put("later");
        let at = remora_model::Applied { term: 1, index: later.applied().index + 1 };
        let proposal = crate::Proposal { stamp: later.stamp(), command: set };
        let (_, changes) = later.apply(at, &proposal);
        later.apply_changes(&changes);
        then.revision = revision;
        prop_assert_eq!(later.range(&then).unwrap(), now);
        then.revision = revision - 1;
        prop_assert!(later.range(&then).is_err());
        // An edge that applies the changes and a server that loads a snapshot get the same state.
        for entry in store.entries.iter().skip(entries) {
            let encoded = postcard::to_vec(&*entry.shared()).unwrap();
            edge.apply_changes(&postcard::from_bytes(&encoded).unwrap());
        }
        prop_assert_eq!(edge.checksum(Scope::Shared), state.checksum(Scope::Shared));
        let bytes = state.encode(Scope::Server);
        let again = State::decode(&bytes, Scope::Server).unwrap();
        prop_assert_eq!(&again.history, &state.history);
        prop_assert_eq!(again.encode(Scope::Server), bytes);
    }

    /// A replacement also keeps the current locks, so its keys are not simply those of the backup.
    #[test]
    fn a_replacement_keeps_the_members_and_gives_all_replicas_the_same_state(
        saved in log(),
        there in log_at(Just(LEVEL)),
        is_own_backup in any::<bool>(),
    ) {
        let mut saved = saved.replay().state;
        if !is_own_backup {
            saved.identity.cluster += 1;
        }
        let mut store = there.replay();
        let before = store.state.clone();
        let entries = store.entries.len();
        let outcome = replace(&mut store, BACKUP, &backup(&saved), replacement::at(FLOOR));
        let is_restored = matches!(outcome, Outcome::Restored { .. });
        prop_assert!(is_restored, "{outcome:?}");
        let state = &store.state;
        prop_assert!(state.members().eq(before.members()));
        prop_assert!(state.tokens().eq(before.tokens()));
        prop_assert!(state.index() >= FLOOR && state.revision().unsigned_abs() >= FLOOR);

        let mut edge = State::decode(&before.encode(Scope::Server), Scope::Shared).unwrap();
        for entry in store.entries.iter().skip(entries) {
            edge.apply_changes(&entry.shared());
        }
        prop_assert_eq!(edge.checksum(Scope::Shared), state.checksum(Scope::Shared));
        let bytes = state.encode(Scope::Server);
        prop_assert_eq!(State::decode(&bytes, Scope::Server).unwrap().encode(Scope::Server), bytes);
    }

    #[test]
    fn a_damaged_or_cut_backup_changes_nothing(
        saved in log(),
        there in log(),
        at in any::<prop::sample::Index>(),
        cut in any::<bool>(),
    ) {
        let mut bytes = backup(&saved.replay().state);
        let at = at.index(bytes.len());
        if cut {
            bytes.truncate(at.max(1));
        } else {
            bytes[at] ^= 0x10;
        }
        let mut store = there.replay();
        let (before, index) = (content(&store.state), store.state.index());
        let outcome = restore(&mut store, &bytes, 500);
        let refused = matches!(outcome, Outcome::Refused(CommandRejected::Restore(_)));
        prop_assert!(refused, "{outcome:?}");
        prop_assert_eq!((content(&store.state), store.state.index()), (before, index));
        store.apply(store.state.stamp(), Command::Unstage(7));
        prop_assert!(store.state.staging().is_none());
    }
}

#[test]
fn staged_pieces_are_kept_only_by_servers_and_their_snapshots() {
    let mut store = TestStore::founded();
    let index = store.state.index();
    stage(&mut store, 3, b"some bytes that are no backup", 10);
    assert_eq!(store.state.index(), index, "no visible state has changed");
    let bytes = store.state.encode(Scope::Server);
    let server = State::decode(&bytes, Scope::Server).unwrap();
    assert_eq!(server.staging().unwrap().pieces, store.state.staging().unwrap().pieces);
    assert_eq!(server.staging().unwrap().bytes, 29);
    assert!(State::decode(&bytes, Scope::Shared).unwrap().staging().is_none());
    assert!(store.entries.iter().skip(1).all(|entry| entry.shared().rows.is_empty()));
}

#[test]
fn lock_holders_keep_their_locks_across_a_restore() {
    let mut store = TestStore::founded();
    let now = store.state.stamp();
    let saved = backup(&store.state);
    let put = |key: &'static str, id: i64| {
        let (key, value, lease) = (Bytes::from_static(key.as_bytes()), Bytes::new(), LeaseId(id));
        let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
        Command::Put(Put { key, value, lease, prev_kv, ignore_value, ignore_lease })
    };
    for id in [0x1f, 0x2f, 0x3f] {
        let ttl = Duration::from_secs(60);
        assert_eq!(store.apply(now, Command::LeaseGrant { id: LeaseId(id), ttl }), Outcome::Done);
    }
    let keys = [("job/1f", 0x1f), ("job/2f", 0x2f), ("web/a", 0x2f), ("plain", 0), ("x/3f", 0)];
    for (key, lease) in keys {
        assert!(matches!(store.apply(now, put(key, lease)), Outcome::Put { .. }), "{key}");
    }
    let before = store.state.key(b"job/1f").cloned();
    assert!(matches!(restore(&mut store, &saved, 100), Outcome::Restored { .. }));
    let left: Vec<Key> = store.state.keys_with_prefix(b"").map(|(key, _)| key.clone()).collect();
    assert_eq!(left, ["job/1f"], "a lease with other keys than locks is removed");
    assert_eq!(store.state.key(b"job/1f").cloned(), before);
    let leases: Vec<LeaseId> = store.state.leases().map(|lease| lease.id).collect();
    assert_eq!(leases, [LeaseId(0x1f)]);
}

/// The holder may keep running until it learns of the restore.
#[test]
fn a_lock_lost_by_a_restore_gets_a_lock_delay() {
    let mut store = super::sessions::with_node();
    let now = store.state.stamp();
    let saved = backup(&store.state);
    let session = SessionId(5);
    let def = SessionDef { lock_delay: 15_000_000_000, ..super::sessions::session(5, "n1", &[]) };
    assert_eq!(store.apply(now, Command::SessionCreate(def)), Outcome::Done);
    let (key, value) = (Bytes::from_static(b"lead"), Bytes::new());
    let acquire = KvCommand::Acquire { key: key.clone(), value, flags: 0, session };
    assert_eq!(store.apply(now, Command::Kv(acquire)), Outcome::Kv(true));
    assert!(matches!(restore(&mut store, &saved, 100), Outcome::Restored { .. }));
    assert!(store.state.session(session).is_none() && store.state.key(&key).is_none());
    assert_eq!(store.state.lock_delay(&key).unwrap().lasts, Duration::from_secs(15));
}

#[test]
fn a_full_cluster_can_restore_its_backup_once_every_agent_is_upgraded() {
    const GIB: u64 = 1 << 30;
    let accepts = |level, keys_size, backup: u64| {
        let mut store = TestStore::founded();
        stage(&mut store, 1, b"x", 1);
        // As if gigabytes had been written and staged already.
        store.state.identity.level = level;
        store.state.keys_size = keys_size;
        store.state.staging.as_mut().unwrap().bytes = backup - 1;
        let last = Command::Stage { id: 1, offset: backup - 1, bytes: Bytes::from_static(b"x") };
        store.decide(ClusterTime(1), last).0 == Outcome::Done
    };
    // History may take an eighth more.
    let full = limits::QUOTA_RANGE.1 / 8 * 9;
    assert!(accepts(LEVEL, full, full));
    assert!(!accepts(LEVEL, 0, limits::BACKUP as u64 + 1));
    // Servers of earlier releases decide the same entries.
    assert!(accepts(3, 2 * GIB, 2 * GIB));
    assert!(!accepts(3, 0, 2 * GIB + 1));
    assert!(!accepts(3, 2 * GIB + 1, 2 * GIB));
}

#[test]
fn one_backup_at_a_time_in_order() {
    let mut store = TestStore::founded();
    stage(&mut store, 1, b"0123456789", 5);
    let piece = |id, offset| Command::Stage { id, offset, bytes: Bytes::from_static(b"x") };
    let refused = |outcome| matches!(outcome, Outcome::Refused(CommandRejected::Restore(_)));
    let (soon, late) = (ClusterTime(1), ClusterTime(1).plus(limits::STAGING_IDLE));
    assert!(refused(store.apply(soon, piece(2, 0))), "another is under way");
    assert!(refused(store.apply(soon, piece(1, 5))), "that one was there");
    assert!(refused(store.apply(soon, piece(1, 11))), "a gap");
    assert!(refused(store.apply(soon, Command::Restore { id: 2, lineage: 5 })));
    assert_eq!(store.apply(late, piece(2, 0)), Outcome::Done, "the first was abandoned");
    assert_eq!(store.state.staging().unwrap().bytes, 1);
}

fn node(name: &str, agent: Option<NodeId>) -> CatalogOp {
    CatalogOp::PutNode(NodeDef {
        name: name.into(),
        agent,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    })
}

fn check(node: &str, id: &str, instance: Option<&str>) -> CatalogOp {
    let mut def = CheckDef::new(id, id, CheckKind::Static);
    def.service_id = instance.map(Into::into);
    let (status, output, source) = (Health::Passing, String::new(), Source::Catalog);
    CatalogOp::PutCheck { node: Folded::new(node), def, status, output, source }
}

#[test]
fn a_restore_keeps_members_services_and_skips_nodes_of_unknown_agents() {
    let put = |node: &str, id: &str, source| CatalogOp::PutInstance {
        node: Folded::new(node),
        def: ServiceDef::new(id, id),
        source,
    };
    let mut saved = TestStore::founded();
    saved.apply(
        ClusterTime(1),
        Command::Catalog(vec![
            node("n1", Some(NodeId(1))),
            put("n1", "old", Source::Api),
            put("n1", "noted", Source::Catalog),
            node("gone", Some(NodeId(77))),
            node("ext", None),
            put("ext", "db", Source::Catalog),
        ]),
    );
    let mut store = TestStore::founded();
    store.apply(
        ClusterTime(1),
        Command::Catalog(vec![
            node("n1", Some(NodeId(1))),
            put("n1", "new", Source::Api),
            put("n1", "wrong", Source::Catalog),
            check("n1", "of-wrong", Some("wrong")),
            check("n1", "of-new", Some("new")),
            node("later", None),
        ]),
    );
    assert!(matches!(restore(&mut store, &backup(&saved.state), 4096), Outcome::Restored { .. }));
    let nodes: Vec<_> = store.state.catalog.nodes.keys().map(|name| name.to_string()).collect();
    assert_eq!(nodes, ["ext", "n1"]);
    let instances = store.state.catalog.instances.iter().map(|entry| &entry.row);
    let instances: Vec<_> = instances.map(|row| format!("{}/{}", row.node, row.def.id)).collect();
    assert_eq!(instances, ["ext/db", "n1/new", "n1/noted"]);
    assert_eq!(store.state.checks().count(), 0, "what was added to them by catalog");
}

#[test]
fn a_check_restored_before_its_instance_is_reattached() {
    let put = |source| CatalogOp::PutInstance {
        node: Folded::new("n1"),
        def: ServiceDef::new("web1", "web"),
        source,
    };
    let mut def = CheckDef::new("extra", "extra", CheckKind::Static);
    def.service_id = Some("web1".into());
    let check = CatalogOp::PutCheck {
        node: Folded::new("n1"),
        def,
        status: Health::Critical,
        output: String::new(),
        source: Source::Catalog,
    };
    let own_node = || node("n1", Some(NodeId(1)));
    let mut saved = TestStore::founded();
    saved.apply(ClusterTime(1), Command::Catalog(vec![own_node(), put(Source::Api), check]));
    let mut store = TestStore::founded();
    store.apply(ClusterTime(1), Command::Catalog(vec![own_node()]));
    restore(&mut store, &backup(&saved.state), 4096);
    store.apply(ClusterTime(2), Command::Catalog(vec![put(Source::Api)]));
    let health = |state: &State| state.instances("web").map(|view| view.health()).next();
    assert_eq!(health(&store.state), Some(Health::Critical));
    // A server that has loaded a snapshot since then gets the same result as the others.
    let loaded = State::decode(&store.state.encode(Scope::Server), Scope::Server).unwrap();
    let mut loaded = TestStore { state: loaded, entries: Vec::new() };
    let gone = CatalogOp::RemoveInstance { node: Folded::new("n1"), id: "web1".into() };
    for store in [&mut store, &mut loaded] {
        store.apply(ClusterTime(3), Command::Catalog(vec![gone.clone()]));
        assert!(store.state.check(&Folded::new("n1"), "extra").is_none());
    }
    assert_eq!(store.state.checksum(Scope::Server), loaded.state.checksum(Scope::Server));
}

#[test]
fn a_backup_has_its_metadata_in_the_head() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(1), super::commands::key_put("k"));
    let lease = Command::LeaseGrant { id: LeaseId(4), ttl: Duration::from_secs(5) };
    store.apply(ClusterTime(1), lease);
    let mut reader = BackupReader::default();
    let bytes = backup(&store.state);
    reader.push(&bytes).unwrap();
    let (head, state) = reader.finish().unwrap();
    assert_eq!((head.cluster, head.lineage, head.keys, head.leases), (1, 1, 1, 1));
    assert_eq!((head.revision, head.index), (store.state.revision(), store.state.index()));
    assert_eq!(state.encode(Scope::Server), store.state.encode(Scope::Server));
    let mut other = BackupReader::default();
    assert_eq!(other.push(b"hello, this is something else").err(), Some(BackupError::Magic));
    assert_eq!(BackupReader::default().push(&[0x1f; 64]).err(), Some(BackupError::Magic));
    let packed = [&[0x1f, 0x8b][..], &[8; 64]].concat();
    assert_eq!(BackupReader::default().push(&packed).err(), Some(BackupError::Packed));
    assert!(matches!(BackupReader::default().finish(), Err(BackupError::Short(0))));
}

#[test]
fn recovery_leaves_one_server_and_skips_possibly_used_numbers() {
    use remora_model::{NodeName, Role};
    let mut store = TestStore::founded();
    for (n, role) in [(2u128, Role::Server), (3, Role::Server), (4, Role::Edge)] {
        let name = NodeName::new(&format!("n{n}")).unwrap();
        let token = Some(TokenId(if role == Role::Server { 1 } else { 2 }));
        let admission = crate::Admission { name, nonce: n, role, token, ..super::founder() };
        let outcome = store.apply(ClusterTime(1), Command::AddMember(admission));
        assert!(matches!(outcome, Outcome::Admitted { .. }), "{outcome:?}");
    }
    store.apply(ClusterTime(1), super::commands::key_put("k"));
    let ops = vec![node("n2", Some(NodeId(2))), node("n3", Some(NodeId(3)))];
    store.apply(ClusterTime(1), Command::Catalog(ops));
    let before = store.state.clone();
    let refused = store.apply(ClusterTime(2), Command::Recover { survivor: NodeId(4), lineage: 5 });
    assert_eq!(refused, Outcome::Refused(CommandRejected::NoMember(NodeId(4))));
    store.apply(ClusterTime(2), Command::Recover { survivor: NodeId(3), lineage: 5 });
    let state = &store.state;
    let members: Vec<u64> = state.members().map(|member| member.id.0).collect();
    assert_eq!(members, [3, 4]);
    let nodes: Vec<_> = state.catalog.nodes.keys().map(|name| name.to_string()).collect();
    assert_eq!(nodes, ["n3"]);
    assert_eq!(state.identity().lineage, 5);
    assert!(state.identity().next_node > before.identity().next_node + 1000);
    assert!(state.revision() > before.revision() + 1_000_000);
    assert!(state.index() > before.index() + 1_000_000);
    assert_eq!(state.key(b"k"), before.key(b"k"));
}
