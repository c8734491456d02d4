//! From feature level 8 on, users see one quota, which a majority of the voters or an operator sets.

use std::time::Duration;

use bytes::Bytes;

use remora_model::{ClusterTime, LeaseId, NodeId, limits};

use super::restore::{backup, restore};
use super::{TestStore, founder};
use crate::{
    AlarmKind, Capacity, Command, KvCommand, LEVEL, MajorityCapacity, Outcome, Put, Resource,
    Settings, SnapshotScope, State,
};

const KIB: u64 = 1 << 10;
const QUOTA: u64 = 512 * KIB;

fn run(store: &mut TestStore, command: Command) -> Outcome {
    store.apply(ClusterTime(0), command)
}

pub(super) fn capacity(quota: u64) -> MajorityCapacity {
    MajorityCapacity {
        quota,
        memory_quota: quota,
        ceiling: quota * 3,
        server: NodeId(1),
        resource: Resource::Memory,
        total: quota / 8 * 5,
        available: quota / 8 * 5,
        restore: quota / 16 * 35,
    }
}

fn majority(quota: u64) -> Command {
    Command::MajorityCapacity(capacity(quota))
}

fn set_quota(store: &mut TestStore, quota: u64) {
    run(store, Command::Settings(Settings { quota, ..Settings::default() }));
}

/// Returns a cluster of an earlier release, whose server supports the current level.
fn at_level(level: u32, quota: u64) -> TestStore {
    let mut store = TestStore::founded_at(1);
    run(&mut store, Command::AddMember(founder()));
    set_quota(&mut store, quota);
    assert_eq!(run(&mut store, Command::RaiseFeatureLevel(level)), Outcome::Done);
    store
}

fn cluster(capacity: u64, quota: u64) -> TestStore {
    let mut store = at_level(LEVEL, quota);
    run(&mut store, majority(capacity));
    store
}

/// The values do not compress, and differ with the seed.
fn put(number: usize, len: usize, seed: u64) -> Command {
    let mut random = seed + number as u64;
    let value: Bytes = (0..len)
        .map(|_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            random.to_be_bytes()[0]
        })
        .collect();
    Command::Put(Put { value, ..super::put(&format!("k/{number:08}"), "") })
}

type Rows = fn(usize) -> Command;

const LARGE: Rows = |number| put(number, 4096, 0);
const TINY: Rows = |number| put(number, 0, 0);
const LEASES: Rows =
    |number| Command::LeaseGrant { id: LeaseId(number as i64 + 1), ttl: Duration::from_secs(60) };

/// Returns the number of commands that were accepted.
fn fill(store: &mut TestStore, rows: Rows) -> usize {
    (0..20_000).position(|number| matches!(run(store, rows(number)), Outcome::Refused(_))).unwrap()
}

#[test]
fn every_refusal_shows_as_a_full_quota_with_an_alarm() {
    for (capacity, setting, expected) in [
        (QUOTA, Settings::AUTO_QUOTA, QUOTA),
        (QUOTA, QUOTA / 2, QUOTA / 2),
        (QUOTA, QUOTA * 2, QUOTA * 2),
        (limits::QUOTA, QUOTA / 2, QUOTA / 2),
    ] {
        for (table, rows) in [LARGE, TINY, LEASES].into_iter().enumerate() {
            let case = format!("{capacity} {setting} {table}");
            let mut store = cluster(capacity, setting);
            assert_eq!(store.state.quota().max, expected, "{case}");
            fill(&mut store, rows);
            let quota = store.state.quota();
            assert!(quota.max == expected && quota.is_full(), "{case}: {quota:?}");
            assert!(quota.used <= quota.max && store.state.database_size() >= quota.used, "{case}");
            assert!(store.state.has_alarm(AlarmKind::NoSpace), "{case}");
            run(&mut store, majority(4 * capacity));
            set_quota(&mut store, 4 * QUOTA);
            assert!(!store.state.has_alarm(AlarmKind::NoSpace), "{case}");
        }
    }
}

#[test]
fn a_quota_far_above_the_servers_stops_at_their_ceiling_with_an_alarm() {
    for (rows, max_memory) in [(LARGE, 3 * QUOTA), (TINY, QUOTA + KIB), (LEASES, QUOTA + KIB)] {
        let mut store = cluster(QUOTA, 99 * QUOTA);
        fill(&mut store, rows);
        let quota = store.state.quota();
        assert!(quota.max == 99 * QUOTA && quota.limit > QUOTA && quota.is_full(), "{quota:?}");
        assert!(store.state.usage().live() <= max_memory);
        assert!(store.state.has_alarm(AlarmKind::NoSpace));
    }
}

#[test]
fn a_disk_holds_as_many_tiny_rows_as_values() {
    for rows in [LARGE, TINY] {
        let mut store = at_level(LEVEL, Settings::AUTO_QUOTA);
        let capacity = MajorityCapacity { quota: QUOTA, ..capacity(8 * QUOTA) };
        run(&mut store, Command::MajorityCapacity(capacity));
        fill(&mut store, rows);
        assert!(store.state.usage().live().abs_diff(QUOTA) < 8 * KIB);
        assert!(store.state.quota().max == QUOTA && store.state.quota().is_full());
    }
}

#[test]
fn values_take_most_of_the_quota_and_a_deletion_clears_the_alarm() {
    let mut store = cluster(QUOTA, Settings::AUTO_QUOTA);
    let values = fill(&mut store, LARGE) as u64 * 4 * KIB;
    // 170 MiB of the 204 MiB that a server with 512 MiB has.
    assert!(values * 204 >= QUOTA * 170, "{values}");
    run(&mut store, Command::Kv(KvCommand::DeleteTree { prefix: "k/0000001".into() }));
    run(&mut store, Command::Kv(KvCommand::DeleteTree { prefix: "k/0000002".into() }));
    assert!(!store.state.has_alarm(AlarmKind::NoSpace));
}

#[test]
fn neither_large_servers_nor_one_small_server_change_the_default() {
    let mut store = cluster(8 * limits::QUOTA, Settings::AUTO_QUOTA);
    let small = Capacity { memory: KIB, volume: KIB, available: KIB };
    assert_eq!(run(&mut store, Command::Capacity(NodeId(1), small)), Outcome::Done);
    (0..20).for_each(|_| _ = run(&mut store, LARGE(0)));
    let quota = store.state.quota();
    assert_eq!((quota.used, quota.max), (store.state.live_size(), limits::QUOTA));
    assert_eq!(store.state.history().unwrap().compacted(), 0);
}

#[test]
fn an_upgrade_stops_no_write() {
    for (keys, setting, expected) in
        [(10, limits::QUOTA, QUOTA), (200, limits::QUOTA, limits::QUOTA), (10, 99 * KIB, 99 * KIB)]
    {
        let mut store = at_level(6, setting);
        (0..keys).for_each(|number| _ = run(&mut store, LARGE(number)));
        run(&mut store, Command::RaiseFeatureLevel(LEVEL));
        run(&mut store, majority(QUOTA));
        assert_eq!(store.state.quota().max, expected, "{keys} {setting}");
        assert!(!matches!(run(&mut store, LARGE(keys)), Outcome::Refused(_)), "{keys} {setting}");
    }
}

#[test]
fn a_cluster_that_shrinks_later_keeps_its_automatic_quota() {
    let mut store = cluster(QUOTA, Settings::AUTO_QUOTA);
    fill(&mut store, LARGE);
    run(&mut store, majority(QUOTA / 2));
    assert_eq!(store.state.quota().max, QUOTA / 2);
}

fn is_restorable(file: &[u8]) -> bool {
    let mut reader = crate::BackupReader::verifier();
    reader.push(file).unwrap();
    reader.summarize().unwrap().is_restorable
}

#[test]
fn a_backup_of_a_full_cluster_fits_an_empty_one_and_its_own() {
    for rows in [LARGE, TINY, LEASES] {
        let mut source = cluster(QUOTA, Settings::AUTO_QUOTA);
        fill(&mut source, rows);
        let file = backup(&source.state);
        assert!(is_restorable(&file));
        for mut target in [cluster(QUOTA, Settings::AUTO_QUOTA), source] {
            let outcome = restore(&mut target, &file, 4096);
            assert!(matches!(outcome, Outcome::Restored { .. }), "{outcome:?}");
        }
    }
}

#[test]
fn a_restore_is_refused_before_three_copies_are_in_memory() {
    let mut store = cluster(QUOTA, Settings::AUTO_QUOTA);
    let keys = fill(&mut store, LARGE);
    let file = backup(&store.state);
    (0..keys).for_each(|number| _ = run(&mut store, put(number, 4096, 1 << 32)));
    assert!(format!("{:?}", restore(&mut store, &file, 4096)).contains("delete that first"));
}

#[test]
fn a_backup_that_needs_larger_servers_is_recognized() {
    for (keys, fits) in [(150, true), (170, false)] {
        let mut source = cluster(QUOTA, 4 * QUOTA);
        (0..keys).for_each(|number| _ = run(&mut source, LARGE(number)));
        let file = backup(&source.state);
        assert_eq!(is_restorable(&file), fits);
        let mut reader =
            crate::BackupReader::for_upload(&cluster(QUOTA, Settings::AUTO_QUOTA).state);
        assert_eq!(reader.push(&file).and_then(|()| reader.finish()).is_ok(), fits);
    }
}

#[test]
fn a_small_server_knows_that_a_restore_would_exhaust_it() {
    let mut source = cluster(QUOTA, Settings::AUTO_QUOTA);
    fill(&mut source, LARGE);
    let mut store = cluster(4 * QUOTA, Settings::AUTO_QUOTA);
    run(&mut store, Command::Stage { id: 1, offset: 0, bytes: backup(&source.state).into() });
    for (room, expected) in
        [(QUOTA / 2, [false; 2]), (QUOTA, [true, false]), (3 * QUOTA, [true; 2])]
    {
        assert_eq!([false, true].map(|it| store.state.can_hold_staged(room, it)), expected);
    }
}

#[test]
fn a_snapshot_and_a_relocation_change_no_decision() {
    let scope = SnapshotScope::Server;
    let mut store = cluster(QUOTA, Settings::AUTO_QUOTA);
    (0..300).for_each(|number| _ = run(&mut store, put(number % 100, 1100 + number, 0)));
    let revision = store.state.revision();
    run(&mut store, Command::Compact(revision - 10));
    let before = store.state.clone();
    let mut cursor = store.state.relocate_values(None, 8 * KIB);
    while cursor.is_some() {
        cursor = store.state.relocate_values(cursor, 8 * KIB);
    }
    let address = |state: &State, key: &Bytes| state.key(key).unwrap().value.as_ptr();
    let moved =
        before.keys.keys().filter(|key| address(&before, key) != address(&store.state, key));
    assert_eq!(moved.count(), 89, "the history still points to the others");
    for state in [&store.state, &State::decode(&before.encode(scope), scope).unwrap()] {
        assert_eq!(state.checksum(scope), before.checksum(scope));
        assert_eq!((state.usage(), state.quota()), (before.usage(), before.quota()));
    }
}

#[test]
fn the_keys_outside_of_a_prefix_take_no_memory() {
    let mut source = cluster(QUOTA, Settings::AUTO_QUOTA);
    fill(&mut source, LARGE);
    let (key, row) = source.state.keys_with_prefix(b"").last().unwrap();
    let mut reader = crate::BackupReader::default().only_keys_with_prefix(key.clone());
    reader.push(&backup(&source.state)).unwrap();
    let (head, state) = reader.finish().unwrap();
    assert_eq!(Vec::from_iter(state.keys_with_prefix(b"")), [(key, row)]);
    assert!(head.keys > 1);
}
