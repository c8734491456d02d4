//! The undo log agrees with a table of all versions by key and revision.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use remora_model::{ClusterTime, KeyRange, Revision};

use super::commands::{KEYS, key, key_command, level, range};
use super::logs::any_command;
use super::{TestStore, put};
use crate::mvcc::history::ANCHOR_INTERVAL;
use crate::mvcc::quota_usage;
use crate::snapshot::history_rows::{CurrentVersions, Version, kept_rows};
use crate::{
    Change, Changes, Command, DeleteRange, EventsQuery, Key, KeyRow, SnapshotScope, State,
};

type Row = Option<Arc<KeyRow>>;

/// The history as feature levels up to 6 were released with it. Snapshots have its order, and the
/// quota and the limit on scans count its versions, so servers must agree with it.
#[derive(Default)]
struct VersionTable {
    compacted: Revision,
    versions: BTreeMap<(Key, Revision), Row>,
}

impl VersionTable {
    fn apply(&mut self, changes: &Changes) {
        for change in &changes.rows {
            match change {
                Change::Key(key, row) => {
                    self.versions.insert((key.clone(), changes.revision), row.clone());
                }
                Change::Compacted(revision) => self.compact(*revision),
                _ => {}
            }
        }
    }

    fn compact(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision);
        let visible: Vec<_> =
            self.rows_at(revision).map(|(key, row)| (key, row.modified)).collect();
        self.versions.retain(|id, _| id.1 > revision || visible.contains(id));
    }

    fn rows_at(&self, revision: Revision) -> impl Iterator<Item = (Key, Arc<KeyRow>)> {
        let known = self.versions.iter().filter(|((_, at), _)| *at <= revision);
        let newest: BTreeMap<_, _> =
            known.map(|((key, _), row)| (key.clone(), row.clone())).collect();
        newest.into_iter().filter_map(|(key, row)| Some((key, row?)))
    }

    fn stored<'a>(
        &self,
        state: &State,
        (key, at): (&Key, Revision),
        row: &'a Row,
    ) -> Version<&'a KeyRow> {
        match row {
            None => Version::Deleted,
            Some(_) if state.key(key).is_some_and(|row| row.modified == at) => Version::Current,
            Some(row) => Version::Past(row),
        }
    }
}

fn compare(state: &State, table: &VersionTable, range: &KeyRange) {
    let past = state.past().unwrap();
    for revision in table.compacted..=state.revision() {
        let rows: BTreeMap<_, _> = table.rows_at(revision).collect();
        let expected = rows.clone().into_iter().filter(|(key, _)| range.contains(key));
        assert!(past.rows_at(range, revision).eq(expected), "{range:?} at {revision}");
        for key in KEYS {
            assert_eq!(past.row_at(key, revision), rows.get(key), "{key:?} at {revision}");
        }
        let (from, lineage) = (revision + 1, state.identity().lineage);
        let query = EventsQuery { range: range.clone(), from, past: 0, prev: true, lineage };
        for event in state.events(&query).unwrap().events.iter().filter(|it| it.revision == from) {
            let is_creation = event.event.row.as_ref().is_some_and(|row| row.create == from);
            assert_eq!(event.prev.as_ref(), rows.get(&event.event.key).filter(|_| !is_creation));
        }
    }
    let mut versions: Vec<_> =
        past.versions_in(range).map(|it| (it.key.clone(), it.revision)).collect();
    versions.sort();
    assert!(versions.iter().eq(table.versions.keys().filter(|(key, _)| range.contains(key))));
    assert!(versions.len() <= past.max_versions_in(range));
    let sizes =
        table.versions.iter().map(|((key, _), row)| quota_usage::version(key, row.as_deref()));
    assert_eq!((past.history.count(), past.history.size()), (table.versions.len(), sizes.sum()));

    let kept = table.versions.iter().filter(|((_, at), _)| *at <= table.compacted);
    let kept = kept.map(|((key, at), row)| (key, *at, table.stored(state, (key, *at), row)));
    assert!(kept_rows(&state.keys, past.history).eq(kept));
    let currents = CurrentVersions::of(&state.keys, past.history);
    for it in past.history.from(0).flat_map(|(_, log)| log.events.iter()) {
        assert_eq!(currents.stored(it), table.stored(state, (&it.key, it.revision), &it.row));
    }
}

fn compare_with_copy(state: &State, table: &VersionTable, range: &KeyRange) {
    compare(state, table, range);
    let snapshot = state.encode(SnapshotScope::Server);
    let copy = State::decode(&snapshot, SnapshotScope::Server).unwrap();
    compare(&copy, table, range);
    assert!(copy.encode(SnapshotScope::Server) == snapshot);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn commands_leave_the_same_past_as_in_a_table_of_versions(
        level in level(),
        steps in vec((prop_oneof![key_command().boxed(), any_command().prop_map(|it| it.1).boxed()], range()), 1..80)
    ) {
        let (mut store, mut table) = (TestStore::founded_at(level), VersionTable::default());
        let steps = steps.into_iter().filter(|(command, _)| command.min_level() <= level);
        for (step, (command, range)) in steps.enumerate() {
            store.apply(ClusterTime(0), command);
            table.apply(store.entries.last().unwrap());
            if step % 8 == 7 {
                compare_with_copy(&store.state, &table, &range);
            }
        }
        compare_with_copy(&store.state, &table, &KeyRange::prefix(&Bytes::new()));
    }

    /// Commands seldom write a key twice in a revision, or often enough for several anchors.
    #[test]
    fn any_events_leave_the_same_past_as_in_a_table_of_versions(
        steps in vec((vec((key(), 0..10u8), 1..6), 0..60i64, range()), 1..50)
    ) {
        let (mut state, mut table) = (TestStore::founded().state, VersionTable::default());
        for (events, age, range) in steps {
            let mut changes = state.blank(state.applied());
            changes.revision += 1;
            let mut counts = BTreeMap::new();
            for (key, kind) in events {
                let count = counts.entry(key.clone()).or_insert(state.key(&key).map_or(0, |it| it.version));
                *count = if kind == 0 { 0 } else { *count + 1 };
                let (modified, version, value) = (changes.revision, *count, vec![0; kind.into()].into());
                let (create, lease) = Default::default();
                let row = KeyRow { value, create, modified, version, lease, flags: 0, lock: None };
                changes.rows.push(Change::Key(key, (kind > 0).then(|| Arc::new(row))));
            }
            if age % 6 == 0 && state.revision() - age / 3 > table.compacted {
                changes.rows.push(Change::Compacted(state.revision() - age / 3));
            }
            state.apply_changes(&changes);
            table.apply(&changes);
            if age % 4 == 0 {
                compare_with_copy(&state, &table, &range);
            }
        }
    }
}

#[test]
fn a_read_of_the_past_starts_near_its_revision() {
    let mut store = TestStore::founded();
    for _ in 0..100 {
        store.apply(ClusterTime(0), Command::Put(put("a", "")));
    }
    let anchors = &store.state.history().unwrap().anchors;
    let counts = anchors.iter().map(|anchor| anchor.row.as_ref().unwrap().version);
    assert!(counts.eq((1..=100).filter(|count| count % ANCHOR_INTERVAL == 0)));
}

#[test]
fn a_compaction_frees_replaced_and_deleted_values() {
    let mut store = TestStore::founded();
    let mut rows: Vec<Weak<KeyRow>> = Vec::new();
    for key in (0..400).map(|n| format!("{}", n % 50)) {
        store.apply(ClusterTime(0), Command::Put(put(&key, "secret")));
        rows.push(Arc::downgrade(store.state.key(key.as_bytes()).unwrap()));
    }
    let range = KeyRange::prefix(&"1".into());
    store.apply(ClusterTime(0), Command::DeleteRange(DeleteRange { range, prev_kv: false }));
    store.entries.clear();
    let in_memory = || rows.iter().filter(|row| row.strong_count() > 0).count();
    assert_eq!(in_memory(), rows.len());
    store.apply(ClusterTime(0), Command::Compact(store.state.revision()));
    assert_eq!((in_memory(), store.state.key_count()), (39, 39));
}

#[test]
fn an_overwrite_shares_the_bytes_of_the_stored_key() {
    let mut store = TestStore::founded();
    let [first, second] = ["first", "second"].map(|value| {
        store.apply(ClusterTime(0), Command::Put(put("key", value)));
        store.state.keys.entry(b"key").unwrap().clone()
    });
    assert_eq!(second.revision, first.revision + 1);
    assert_eq!(second.key.as_ptr(), first.key.as_ptr());
}
