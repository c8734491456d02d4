//! The bounds on history, events and other remembered data.

use std::sync::Arc;

use bytes::Bytes;

use remora_model::{ClusterTime, LeaseId, limits};

use super::TestStore;
use crate::{Change, Command, Key, KeyRow, KvCommand, Outcome};

fn key(n: usize) -> Key {
    format!("k{n:07}").into()
}

/// Returns a state with `count` keys, all written by one entry.
fn filled(count: usize) -> TestStore {
    let mut store = TestStore::founded();
    let mut changes = store.entries.remove(0);
    changes.applied.index += 1;
    changes.revision += 1;
    let (create, modified) = (changes.revision, changes.revision);
    let (value, lease) = (Bytes::from_static(b"1"), LeaseId::NONE);
    let row = Arc::new(KeyRow { value, create, modified, version: 1, lease, flags: 0, lock: None });
    changes.rows = (0..count).map(|n| Change::Key(key(n), Some(row.clone()))).collect();
    store.state.apply_changes(&changes);
    store
}

#[test]
fn the_number_of_tombstones_is_bounded() {
    let surplus = 3;
    let mut store = filled(limits::TOMBSTONES + surplus);
    for n in 0..surplus {
        store.apply(ClusterTime(0), Command::Kv(KvCommand::Delete { key: key(n), cas: None }));
    }
    let floor = store.state.revision();
    let prefix = Bytes::from_static(b"k");
    store.apply(ClusterTime(0), Command::Kv(KvCommand::DeleteTree { prefix }));
    let forget = Command::PruneHistory { tombstones: ClusterTime(0), history: ClusterTime(0) };
    assert_eq!(store.apply(ClusterTime(0), forget.clone()), Outcome::Done);
    assert_eq!(store.state.tombstones.len(), limits::TOMBSTONES);
    assert_eq!(store.state.deletions.len(), limits::TOMBSTONES);
    assert_eq!(store.state.deletion_floor(), floor);
    let index = store.state.index();
    store.apply(ClusterTime(0), forget);
    assert_eq!(store.state.index(), index, "pruning again changes nothing");
}

/// Compaction goes in steps, so that clients can write in between.
#[test]
fn old_history_is_compacted_in_steps() {
    let mut store = TestStore::founded();
    let put = |n: u64| {
        Command::Kv(KvCommand::Set {
            key: key(0),
            value: Bytes::from(n.to_string()),
            flags: 0,
            cas: None,
        })
    };
    let (together, events) = (6000_u64, 12_000_u64);
    // The first half has a single time, so it can only be removed at once.
    for n in 0..events {
        store.apply(ClusterTime(1 + n.saturating_sub(together)), put(n));
    }
    let age = ClusterTime(events);
    let (mut steps, mut before) = (0, store.state.age_compaction_limit(ClusterTime(0)));
    while before < age {
        before = store.state.age_compaction_limit(age);
        let past = store.state.history().unwrap().from(0).count();
        store.apply(age, Command::PruneHistory { tombstones: ClusterTime(0), history: before });
        let left = store.state.history().unwrap().from(0).count();
        assert!(left < past && past - left <= together as usize, "{past} to {left}");
        steps += 1;
    }
    assert_eq!((steps, store.state.history().unwrap().compacted()), (3, store.state.revision()));
}
