//! An import keeps what etcd had, merges it into the cluster, and changes nothing if it is refused.

mod accounts;

use std::time::Duration;

use remora_model::{ClusterTime, KeyRange, LeaseId, NodeName, Revision, limits};

use super::restore::{backup, restore, stage};
use super::{TestStore, put};
use crate::{
    AccessAfterRestore, Alarm, AlarmKind, ClusterBootstrap, Command, CommandRejected, DeleteRange,
    EtcdData, EtcdKey, EtcdLease, EventsQuery, ImportCounts, ImportRejected, ImportSummary,
    Outcome, Put, RangeError, Safeguards, Settings, SnapshotScope as Scope, State,
};

const NOW: ClusterTime = ClusterTime(1);
const LEASE: LeaseId = LeaseId(0x694d);

const WITH_ACCESS: AccessAfterRestore = AccessAfterRestore::Backup;

fn cluster() -> TestStore {
    let mut store = TestStore { state: State::new(Scope::Server), entries: Vec::new() };
    store.apply(NOW, Command::Bootstrap(ClusterBootstrap::unshared(NodeName::new("n1").unwrap())));
    store
}

fn key(name: &str, modified: Revision, lease: LeaseId) -> EtcdKey {
    let value = format!("at {modified}").into();
    EtcdKey { key: name.to_owned().into(), value, create: 2, modified, version: 3, lease }
}

/// Returns a store at revision 100 with the keys `a` and `b`, and `lock` with a lease.
fn etcd() -> EtcdData {
    let keys =
        vec![key("a", 5, LeaseId::NONE), key("b", 100, LeaseId::NONE), key("lock", 9, LEASE)];
    let leases = vec![EtcdLease { id: LEASE, ttl: 60 }];
    EtcdData { revision: 100, keys, leases, ..EtcdData::default() }
}

/// Imports the data. Also checks the preview, the snapshot, an edge, and that a refusal is clean.
fn import(
    store: &mut TestStore,
    data: EtcdData,
    force: bool,
) -> Result<ImportSummary, ImportRejected> {
    let before = store.state.clone();
    let id = u128::from(before.applied().index);
    stage(store, id, &data.into_backup().unwrap(), 64);
    let source = store.state.staging().unwrap().read(&store.state).unwrap();
    let preview = before.preview_import(&source, force, &Safeguards::default(), WITH_ACCESS);
    let lineage = before.identity().lineage + 1;
    let outcome = store.apply(NOW, Command::ImportEtcd { id, lineage, force });
    match &preview {
        Ok(summary) => assert_eq!(outcome, Outcome::Imported(Box::new(summary.clone()))),
        Err(rejected) => {
            assert_eq!(outcome, Outcome::Refused(rejected.clone().into()));
            assert!(store.entries.last().unwrap().rows.is_empty());
            store.apply(NOW, Command::Unstage(id));
        }
    }
    assert!(store.state.staging().is_none() && store.state.revision() >= before.revision());
    let mut edge = State::new(Scope::Shared);
    for changes in &store.entries {
        edge.apply_changes(&changes.shared());
    }
    assert_eq!(edge.checksum(Scope::Shared), store.state.checksum(Scope::Shared));
    let reloaded = State::decode(&store.state.encode(Scope::Server), Scope::Server).unwrap();
    assert_eq!(reloaded.import, store.state.import);
    preview
}

fn conflicts(result: Result<ImportSummary, ImportRejected>) -> Vec<String> {
    let Err(ImportRejected::Conflicts(summary)) = result else { panic!("{result:?}") };
    summary.conflicts.iter().map(|it| format!("{} {}", it.kind, it.name)).collect()
}

fn counts([added, replaced, deleted, unchanged, kept]: [u64; 5]) -> ImportCounts {
    ImportCounts { added, replaced, deleted, unchanged, kept }
}

fn names(state: &State) -> Vec<&str> {
    state.keys_with_prefix(b"").map(|(key, _)| std::str::from_utf8(key).unwrap()).collect()
}

/// Returns the number of events from a revision on, or the compaction that prevents the watch.
fn watch(state: &State, lineage: u64, from: Revision) -> Result<usize, Revision> {
    let range = KeyRange::prefix(&bytes::Bytes::new());
    match state.events(&EventsQuery { range, from, past: Revision::MAX, prev: false, lineage }) {
        Ok(page) => Ok(page.events.len()),
        Err(RangeError::Compacted { compacted, .. }) => Err(compacted),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn keys_and_leases_are_kept_as_they_were() {
    let mut store = cluster();
    let summary = import(&mut store, etcd(), false).unwrap();
    assert_eq!((summary.revision, summary.keys), (100, counts([3, 0, 0, 0, 0])));
    let row = store.state.key(b"lock").unwrap();
    assert_eq!((&*row.value, row.create, row.modified, row.version), (&b"at 9"[..], 2, 9, 3));
    let ttl = Duration::from_secs(60);
    assert_eq!(store.state.lease(LEASE).unwrap().ttl, ttl);
    let granted = store.apply(NOW, Command::LeaseGrant { id: LEASE, ttl });
    assert_eq!(granted, Outcome::Refused(CommandRejected::LeaseExists(LEASE)));
    store.apply(NOW, Command::LeaseRevoke(LEASE));
    assert_eq!((names(&store.state), store.state.revision()), (vec!["a", "b"], 101));
}

#[test]
fn what_was_deleted_here_comes_back_only_with_force() {
    let mut store = cluster();
    import(&mut store, etcd(), false).unwrap();
    store.apply(NOW, Command::LeaseRevoke(LEASE));
    let later = || {
        let mut data = EtcdData { revision: 101, ..etcd() };
        data.keys.push(EtcdKey { create: 101, version: 1, ..key("new", 101, LeaseId::NONE) });
        data
    };
    assert_eq!(conflicts(import(&mut store, later(), false)), ["key lock"]);
    import(&mut store, later(), true).unwrap();
    assert_eq!(names(&store.state), ["a", "b", "lock", "new"]);
}

#[test]
fn a_watch_continues_or_is_told_of_the_compaction() {
    // The cluster's revision before and after the import of revision 100.
    for (before, after) in [(1, 100), (99, 100), (100, 101), (150, 151)] {
        let mut store = cluster();
        while store.state.revision() < before {
            store.apply(NOW, Command::Put(put("own", "")));
        }
        let old_lineage = store.state.identity().lineage;
        let summary = import(&mut store, etcd(), false).unwrap();
        assert_eq!((summary.revision, summary.continues_watches), (after, after == 100));
        // Consul's blocking queries return, although the key is older than their index.
        assert!(store.state.key_index(b"a") > before && store.state.prefix_index(b"a") > before);
        store.apply(NOW, Command::Put(put("next", "")));
        let lineage = store.state.identity().lineage;
        assert_eq!(watch(&store.state, lineage, after + 1), Ok(1));
        for from in [1, before + 1, after] {
            assert_eq!(watch(&store.state, lineage, from), Err(after + 1), "{before}, {from}");
        }
        assert_eq!(watch(&store.state, old_lineage, after + 1), Err(after + 1));
    }
}

#[test]
fn a_repeated_import_does_not_undo_later_writes() {
    let mut store = cluster();
    import(&mut store, etcd(), false).unwrap();
    let identity = store.state.identity().clone();
    assert_eq!(import(&mut store, etcd(), true).unwrap().keys, counts([0, 0, 0, 3, 0]));
    store.apply(NOW, Command::LeaseRevoke(LEASE));
    store.apply(NOW, Command::Put(put("a", "newer")));
    let index = store.state.index();
    assert!(import(&mut store, etcd(), false).unwrap().repeated);
    assert_eq!((store.state.index(), store.state.identity()), (index, &identity));

    let summary = import(&mut store, etcd(), true).unwrap();
    assert_eq!((summary.revision, summary.keys), (103, counts([1, 1, 0, 1, 0])));
}

#[test]
fn existing_data_is_replaced_only_with_force() {
    let mut store = cluster();
    store.apply(NOW, Command::Put(put("a", "own")));
    store.apply(NOW, Command::LeaseGrant { id: LEASE, ttl: Duration::from_secs(60) });
    assert_eq!(conflicts(import(&mut store, etcd(), false)), ["key a", "lease 694d"]);
    assert_eq!(import(&mut store, etcd(), true).unwrap().keys, counts([2, 1, 0, 0, 0]));
    assert_eq!(store.state.key(b"a").unwrap().value, "at 5");
}

#[test]
fn a_second_import_deletes_only_what_the_first_one_brought() {
    let mut store = cluster();
    store.apply(NOW, Command::Put(put("before", "")));
    let shared = LeaseId(7);
    let mut first = etcd();
    first.keys.push(key("recreated", 6, LeaseId::NONE));
    first.leases.push(EtcdLease { id: shared, ttl: 60 });
    import(&mut store, first, false).unwrap();
    let range = KeyRange::one("recreated".into());
    store.apply(NOW, Command::DeleteRange(DeleteRange { range, prev_kv: false }));
    store.apply(NOW, Command::Put(put("recreated", "")));
    store.apply(NOW, Command::Put(Put { lease: shared, ..put("later", "") }));
    store.apply(NOW, Command::LeaseGrant { id: LeaseId(8), ttl: Duration::from_secs(60) });

    let new = EtcdKey { create: 155, ..key("c", 160, LeaseId::NONE) };
    let keys = vec![key("b", 150, LeaseId::NONE), new];
    let second = EtcdData { revision: 200, keys, ..EtcdData::default() };
    let refused = import(&mut store, second.clone(), false);
    assert_eq!(conflicts(refused), ["key b", "key a", "key lock", "lease 694d"]);
    let summary = import(&mut store, second, true).unwrap();
    assert_eq!((summary.keys, summary.leases), (counts([1, 1, 2, 0, 3]), counts([0, 0, 1, 0, 2])));
    assert_eq!((summary.revision, summary.continues_watches), (200, true));

    import(&mut store, EtcdData { revision: 300, ..EtcdData::default() }, true).unwrap();
    assert_eq!(names(&store.state), ["before", "later", "recreated"]);
}

#[test]
fn a_restore_also_restores_the_record_of_the_import() {
    let mut store = cluster();
    let empty = backup(&store.state);
    import(&mut store, etcd(), false).unwrap();
    restore(&mut store, &empty, 64);
    assert_eq!(import(&mut store, etcd(), false).unwrap().keys.added, 3);
}

#[test]
fn the_quota_alarms_and_the_feature_level_are_checked_first() {
    let mut store = cluster();
    import(&mut store, etcd(), false).unwrap();
    let size = store.state.live_size();
    for (quota, fits) in [(size - 1, false), (size, true)] {
        let mut store = cluster();
        store.apply(NOW, Command::Settings(Settings { quota, ..Settings::default() }));
        let expected = (!fits).then_some(ImportRejected::Quota { needed: size, quota });
        assert_eq!(import(&mut store, etcd(), true).err(), expected);
    }
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        let mut store = cluster();
        let alarm = Alarm { kind, member: remora_model::NodeId(1) };
        store.apply(NOW, Command::Alarm { alarm, on: true });
        assert_eq!(import(&mut store, etcd(), true), Err(ImportRejected::Alarm));
    }
    let command = Command::ImportEtcd { id: 1, lineage: 2, force: true };
    assert_eq!(command.min_level(), 4);
    let outcome = TestStore::founded_at(3).apply(NOW, command);
    assert!(matches!(outcome, Outcome::Refused(CommandRejected::Level { .. })), "{outcome:?}");
}

#[test]
fn invalid_data_is_refused() {
    let with_key = |key| EtcdData { keys: vec![key], ..etcd() };
    for (data, expected) in [
        (with_key(key("", 5, LEASE)), "is empty"),
        (with_key(key(&"k".repeat(limits::KEY + 1), 5, LEASE)), "Remora's limit is"),
        (with_key(key("a", 101, LEASE)), "impossible revisions"),
        (with_key(key("a", 1, LEASE)), "impossible revisions"),
        (with_key(key("\x1b", 5, LeaseId(1))), "\"\\u{1b}\" has the lease 1, which does not"),
        (EtcdData { revision: Revision::MAX, ..etcd() }, "its revision is"),
        (EtcdData { leases: vec![EtcdLease { id: LEASE, ttl: i64::MAX }], ..etcd() }, "TTL"),
        (EtcdData { auth_enabled: true, ..etcd() }, "no user root"),
    ] {
        let error = data.into_backup().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let state = cluster().state;
    let error = state.preview_import(&state, true, &Safeguards::default(), WITH_ACCESS);
    let error = error.unwrap_err().to_string();
    assert!(error.contains("backup of Remora"), "{error}");
}

#[test]
fn an_import_must_not_put_the_cluster_above_its_bound() {
    let mut store = cluster();
    import(&mut store, etcd(), false).unwrap();
    let (quota, mut store) = (store.state.usage().charge() * 7 / 8, cluster());
    store.apply(NOW, Command::Settings(Settings { quota, ..Default::default() }));
    store.apply(NOW, Command::MajorityCapacity(super::majority_quota::capacity(quota)));
    assert!(import(&mut store, etcd(), false).unwrap_err().to_string().contains("quota"));
}
