//! Committed entries leave the memory, and are read from the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};

use remora_lifecycle::disk::Disk;
use remora_model::ClusterTime;

use super::faulty_disk::{FaultyDisk, SharedDisk};
use super::world::{Cluster, config, dir, put};
use crate::storage::open::open;
use crate::storage::wal::Position;
use crate::types::{EncodedProposal, Entry, log_id};

fn entry(index: u64, term: u64) -> Entry {
    let command = put(&format!("{index:03}"), vec![term as u8; 1000]);
    let proposal = EncodedProposal::encode(ClusterTime(0), &command);
    Entry { log_id: log_id(Position { index, term }), payload: EntryPayload::Normal(proposal) }
}

#[tokio::test]
async fn committed_entries_are_evicted_and_read_back() {
    let (dir, faulty) = (dir(), Arc::new(FaultyDisk::default()));
    let disk: Arc<dyn Disk> = Arc::new(SharedDisk(faulty.clone()));
    let mut config = config(1, &dir);
    config.sizes.cache_bytes = 10_000;
    let mut log = open(&disk, &config).unwrap().log;
    let entries: Vec<Entry> = (0..200).map(|index| entry(index, 1 + index / 100)).collect();
    // The second leader replaces the entries from 100 on.
    log.blocking_append((0..120).map(|index| entry(index, 1))).await.unwrap();
    log.truncate_after(Some(entries[99].log_id)).await.unwrap();
    for batch in entries[100..].chunks(7) {
        log.blocking_append(batch.to_vec()).await.unwrap();
    }
    for restarted in [false, true] {
        log.save_committed(Some(entries[198].log_id)).await.unwrap();
        log.save_committed(Some(entries[199].log_id)).await.unwrap();
        assert!(log.cached_len() < 10, "restarted: {restarted}");
        faulty.lacks_descriptor.store(true, Ordering::SeqCst);
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries);
        assert!(!faulty.lacks_descriptor.load(Ordering::SeqCst));
        assert_eq!(log.limited_get_log_entries(95, 130).await.unwrap(), entries[95..130]);
        assert_eq!((log.first(), log.excess(150, 10_500)), (0, Some(140)));
        log.close();
        log = open(&disk, &config).unwrap().log;
    }
    log.save_committed(Some(entries[199].log_id)).await.unwrap();
    log.purge(entries[49].log_id).await.unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries[50..]);
}

#[test]
fn a_follower_catches_up_from_the_leaders_disk() {
    let cluster = Cluster::with_fixed_leader(3);
    let behind = [1, 2, 3].into_iter().find(|id| *id != cluster.leader()).unwrap();
    cluster.cut(behind);
    let keys: Vec<String> = (0..40).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| cluster.write(key));
    cluster.heal();
    cluster.all_have(&keys);
    assert!(!cluster.has_snapshot(behind));
}

#[tokio::test]
#[cfg(debug_assertions)]
#[should_panic(expected = "does not follow")]
async fn an_entry_of_an_older_term_fails_at_once() {
    let dir = dir();
    let disk: Arc<dyn Disk> = Arc::new(SharedDisk(Arc::default()));
    let mut log = open(&disk, &config(1, &dir)).unwrap().log;
    log.blocking_append([entry(0, 2), entry(1, 1)]).await.unwrap();
}

#[tokio::test]
#[cfg(debug_assertions)]
#[should_panic(expected = "a commit is truncated")]
async fn the_truncation_of_a_commit_fails_at_once() {
    let dir = dir();
    let disk: Arc<dyn Disk> = Arc::new(SharedDisk(Arc::default()));
    let mut log = open(&disk, &config(1, &dir)).unwrap().log;
    log.blocking_append([entry(0, 1), entry(1, 1)]).await.unwrap();
    log.save_committed(Some(entry(1, 1).log_id)).await.unwrap();
    log.truncate_after(Some(entry(0, 1).log_id)).await.unwrap();
}
