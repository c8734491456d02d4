//! Keys that are staged as rows restore the same state as a file does, in less memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use remora_model::{Feature, LeaseId, limits};

use super::TestStore;
use super::logs::{log, log_at};
use super::restore::{backup, restore, stage};
use crate::{
    BackupReader, Command, KeyBatch, LEVEL, Outcome, Put, RestoreCost, SnapshotScope, State,
};

const ID: u128 = 7;
const SCOPE: SnapshotScope = SnapshotScope::Server;

fn run(store: &mut TestStore, command: Command) -> Outcome {
    store.apply(store.state.stamp(), command)
}

fn split(target: &State, file: &[u8]) -> (RestoreCost, Bytes, Vec<KeyBatch>) {
    let mut reader = BackupReader::for_upload(target);
    reader.push(file).unwrap();
    let (_, backup) = reader.finish().unwrap();
    let cost = target.restore_cost(&backup, file.len() as u64);
    let (rest, batches) = target.split_for_staging(backup, ID, cost).unwrap();
    (cost, rest, batches)
}

fn stage_split(store: &mut TestStore, file: &[u8]) -> RestoreCost {
    let (cost, rest, batches) = split(&store.state, file);
    stage(store, ID, &rest, rest.len());
    for batch in batches {
        assert_eq!(run(store, Command::StageKeys(Box::new(batch))), Outcome::Done);
    }
    cost
}

/// Returns a store with values of these lengths, all of one byte.
fn store_with(level: u32, byte: u8, lengths: &[usize]) -> TestStore {
    let mut store = TestStore::founded_at(level);
    for (number, len) in lengths.iter().enumerate() {
        let put = Put { value: vec![byte; *len].into(), ..super::put(&format!("k/{number}"), "") };
        run(&mut store, Command::Put(put));
    }
    store
}

proptest! {
    #[test]
    fn rows_and_a_file_restore_the_same_state(saved in log(), current in log_at(Just(LEVEL))) {
        let file = backup(&saved.replay().state);
        let [mut by_file, mut by_rows] = [(); 2].map(|()| current.clone().replay());
        stage_split(&mut by_rows, &file);
        // A server may get the staged keys in a snapshot.
        let loaded = State::decode(&by_rows.state.encode(SCOPE), SCOPE).unwrap();
        prop_assert_eq!(loaded.usage(), by_rows.state.usage());
        by_rows.state = loaded;
        let outcome = run(&mut by_rows, Command::Restore { id: ID, lineage: 99 });
        prop_assert_eq!(outcome, restore(&mut by_file, &file, file.len()));
        prop_assert_eq!(by_rows.state.usage(), by_file.state.usage());
        by_rows.state.applied = by_file.state.applied;
        prop_assert_eq!(by_rows.state.checksum(SCOPE), by_file.state.checksum(SCOPE));
    }
}

#[test]
fn the_restored_keys_are_the_staged_rows() {
    let level = Feature::StagedKeys.level();
    let file = backup(&store_with(level, 1, &[1 << 19; 8]).state);
    for (byte, mebibytes) in [(1, 0), (2, 4)] {
        let mut store = store_with(level, byte, &[1 << 19; 8]);
        let cost = stage_split(&mut store, &file);
        assert_eq!([cost.data >> 20, store.state.usage().staged >> 20], [mebibytes; 2]);
        assert_eq!(cost.log >> 20, 4, "the log has equal rows too");
        let staging = store.state.staging().unwrap().clone();
        assert!(
            staging.pending() >= cost.changes
                && staging.held() + staging.pending() < (mebibytes + 1) << 20
        );
        assert!(store.state.can_hold_staged(u64::MAX, true));
        run(&mut store, Command::Restore { id: ID, lineage: 99 });
        assert!(
            staging.keys.iter().all(|(key, row)| Arc::ptr_eq(row, store.state.key(key).unwrap()))
        );
    }
}

#[test]
fn the_removal_of_current_rows_counts_toward_the_cost() {
    let file = backup(&store_with(LEVEL, 1, &[1]).state);
    let mut store = store_with(LEVEL, 1, &[]);
    let (cost, usage) = (split(&store.state, &file).0, store.state.usage());
    for id in 1..=100 {
        run(&mut store, Command::LeaseGrant { id: LeaseId(id), ttl: Duration::from_secs(60) });
    }
    let leases = store.state.usage().live() - usage.live();
    assert!(split(&store.state, &file).0.changes > cost.changes + leases);
}

#[test]
fn keys_stay_in_the_file_if_the_log_cannot_carry_them() {
    let level = Feature::StagedKeys.level();
    for (level, expected_rows) in [(level, 1), (level - 1, 0)] {
        let source = store_with(level, 1, &[1, limits::LOG_COMMAND]);
        let (file, mut store) = (backup(&source.state), store_with(level, 2, &[]));
        stage_split(&mut store, &file);
        assert_eq!(store.state.staging().unwrap().keys.len(), expected_rows);
        run(&mut store, Command::Restore { id: ID, lineage: 99 });
        assert!(store.state.keys.iter().eq(source.state.keys.iter()));
    }
}

#[test]
fn a_batch_is_staged_only_in_its_place_and_never_reaches_an_edge() {
    let level = Feature::StagedKeys.level();
    let mut store = store_with(level, 2, &[]);
    let (_, rest, batches) =
        split(&store.state, &backup(&store_with(level, 1, &[1 << 20; 2]).state));
    let [first, second] =
        [0, 1].map(|number| Command::StageKeys(Box::new(batches[number].clone())));
    let is_staged =
        |store: &mut TestStore, batch: &Command| run(store, batch.clone()) == Outcome::Done;
    assert!(!is_staged(&mut store, &first), "the file comes first");
    stage(&mut store, ID, &rest, rest.len());
    let verdicts = [&second, &first, &first, &second].map(|batch| is_staged(&mut store, batch));
    assert_eq!(verdicts, [false, true, false, true]);
    assert!(store.entries.last().unwrap().shared().rows.is_empty());
    run(&mut store, Command::Unstage(ID));
    assert_eq!(store.state.usage().staged, 0);
}
