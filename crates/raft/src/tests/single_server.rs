//! One server: acknowledged writes survive every restart.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::timeout;

use remora_model::{LogMark, NodeId, limits};
use remora_replica::Replica;
use remora_state::{Outcome, SnapshotScope};
use remora_telemetry::Metrics;

use super::world::{NoTransport, bootstrap_command, config, dir, put};
use crate::{Config, Marker, OpenError, ProposeError, RaftHandle, Role};

async fn open(dir: &TempDir) -> Result<(RaftHandle, Replica), OpenError> {
    let (writer, replica) = remora_replica::new(SnapshotScope::Server);
    let raft = RaftHandle::open(config(1, dir), writer, Arc::new(NoTransport), &Metrics::default())
        .await?;
    Ok((raft, replica))
}

async fn leads(raft: &RaftHandle) {
    raft.watch_status().wait_for(|status| status.leads()).await.unwrap();
}

/// A reader that delays the publisher deadlocks with one that holds a lock which it needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_the_status_never_blocks_its_publisher() {
    let dir = dir();
    let (raft, _) = open(&dir).await.unwrap();
    let held = raft.status();
    let (sender, receiver) = tokio::sync::watch::channel(held.clone());
    let publishes = |_: &crate::Status| sender.send(held.clone()).is_ok();
    crate::StatusWatch(receiver).wait_for(publishes).await.unwrap();
    raft.bootstrap().await.unwrap();
    assert!(raft.status().leads() && !held.leads());
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_recovers_everything() {
    let dir = dir();
    let (raft, replica) = open(&dir).await.unwrap();
    raft.bootstrap().await.unwrap();
    let (effect, _) = raft.propose(bootstrap_command()).await.unwrap();
    assert_eq!(effect.outcome, Outcome::Admitted { id: NodeId(1), cluster: 7 });
    for number in 0..20 {
        raft.propose(put(&format!("k{number}"), "v")).await.unwrap();
    }
    raft.watch_status().wait_for(|status| status.synced).await.unwrap();
    let before = replica.snapshot();
    raft.shutdown().await;
    drop(raft);

    let (raft, replica) = open(&dir).await.unwrap();
    leads(&raft).await;
    let index = raft.read_index().await.unwrap();
    replica.wait_for(index).await;
    let after = replica.snapshot();
    assert_eq!(after.revision(), before.revision());
    assert!(after.key(b"k19").is_some());
    let status = raft.status();
    assert_eq!((status.role, status.voters.clone()), (Role::Leader, vec![NodeId(1)]));
    let (_, at) = raft.propose(put("more", "v")).await.unwrap();
    assert!(at.index > index && at.term > 1);
    raft.shutdown().await;
}

/// With one thread, openraft has not published its first metrics when `open` looks for the voters.
#[tokio::test]
async fn the_only_voter_leads_without_waiting_for_an_election_timeout() {
    const HOUR: Duration = Duration::from_secs(3600);
    let dir = closed(1).await;
    let config = Config { election_min: HOUR, election_max: 2 * HOUR, ..config(1, &dir) };
    let (writer, _replica) = remora_replica::new(SnapshotScope::Server);
    let raft =
        RaftHandle::open(config, writer, Arc::new(NoTransport), &Metrics::default()).await.unwrap();
    timeout(Duration::from_secs(20), leads(&raft)).await.expect("the server leads");
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_was_never_bootstrapped_does_not_lead() {
    let dir = dir();
    let (raft, _) = open(&dir).await.unwrap();
    let refused = raft.propose(put("k", "v")).await;
    assert_eq!(refused, Err(ProposeError::NoLeader));
    assert!(!raft.status().synced);
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_is_told_who_holds_the_directory() {
    let dir = dir();
    let (raft, _) = open(&dir).await.unwrap();
    let error = open(&dir).await.err().unwrap();
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_begins_with_the_snapshot_where_the_log_is_purged() {
    let dir = dir();
    let (raft, _) = open(&dir).await.unwrap();
    raft.bootstrap().await.unwrap();
    raft.propose(bootstrap_command()).await.unwrap();
    for number in 0..100 {
        raft.propose(put(&format!("k{number}"), vec![7; 2000])).await.unwrap();
    }
    raft.snapshot_now().await.unwrap();
    while raft.first_entry() < 90 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    raft.propose(put("last", "v")).await.unwrap();
    raft.shutdown().await;
    // The entries fill five segments. The purged ones are free for reuse.
    let (raft, replica) = open(&dir).await.unwrap();
    leads(&raft).await;
    replica.wait_for(raft.read_index().await.unwrap()).await;
    let state = replica.snapshot();
    assert!((0..100).all(|number| state.key(format!("k{number}").as_bytes()).is_some()));
    assert!(state.key(b"last").is_some());
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_taken_when_the_log_has_grown() {
    let dir = dir();
    let (writer, _) = remora_replica::new(SnapshotScope::Server);
    let mut config = config(1, &dir);
    config.sizes.snapshot_bytes = 20_000;
    let raft =
        RaftHandle::open(config, writer, Arc::new(NoTransport), &Metrics::default()).await.unwrap();
    raft.bootstrap().await.unwrap();
    raft.propose(bootstrap_command()).await.unwrap();
    for _ in 0..20 {
        raft.propose(put("k", vec![7; 2000])).await.unwrap();
    }
    until_purged(&raft).await;
    raft.shutdown().await;
}

async fn until_purged(raft: &RaftHandle) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while raft.first_entry() == 0 {
        assert!(tokio::time::Instant::now() < deadline, "nothing was purged");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Neither of the two runs writes enough for a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_taken_when_the_log_has_grown_across_restarts() {
    let dir = dir();
    let mut config = config(1, &dir);
    config.sizes.snapshot_bytes = 20_000;
    for run in [1, 2] {
        let (writer, _) = remora_replica::new(SnapshotScope::Server);
        let nowhere = Arc::new(NoTransport);
        let raft =
            RaftHandle::open(config.clone(), writer, nowhere, &Metrics::default()).await.unwrap();
        raft.bootstrap().await.unwrap();
        for _ in 0..6 {
            raft.propose(put("k", vec![7; 2000])).await.unwrap();
        }
        if run == 2 {
            until_purged(&raft).await;
        }
        assert_eq!(raft.first_entry() > 0, run == 2);
        raft.shutdown().await;
    }
}

async fn refusal(dir: &TempDir) -> OpenError {
    open(dir).await.err().unwrap()
}

/// Returns the directory of a bootstrapped and closed log with this many keys.
async fn closed(keys: u64) -> TempDir {
    let dir = dir();
    let (raft, _) = open(&dir).await.unwrap();
    raft.bootstrap().await.unwrap();
    raft.propose(bootstrap_command()).await.unwrap();
    for number in 0..keys {
        raft.propose(put(&format!("k{number}"), "v")).await.unwrap();
    }
    if keys > 20 {
        raft.snapshot_now().await.unwrap();
        while raft.first_entry() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    raft.shutdown().await;
    dir
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_log_is_refused() {
    let dir = closed(3).await;
    let (writer, _) = remora_replica::new(SnapshotScope::Server);
    let mark = Some(LogMark { incarnation: 1, floor: 1000 });
    let marked = Config { mark, ..config(1, &dir) };
    let opened = RaftHandle::open(marked, writer, Arc::new(NoTransport), &Metrics::default()).await;
    let error = opened.err().unwrap();
    assert!(matches!(error, OpenError::LogLost { known: 1000, .. }), "{error}");

    std::fs::remove_dir_all(dir.path().join("wal")).unwrap();
    let (writer, _) = remora_replica::new(SnapshotScope::Server);
    let mark = Some(LogMark { incarnation: 1, floor: 0 });
    let marked = Config { mark, ..config(1, &dir) };
    let opened = RaftHandle::open(marked, writer, Arc::new(NoTransport), &Metrics::default()).await;
    let error = opened.err().unwrap();
    assert!(matches!(error, OpenError::LogLost { known: 0, .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_floor_is_stored_before_entries_are_acknowledged() {
    let dir = dir();
    let marks: Arc<Mutex<Vec<LogMark>>> = Arc::default();
    let seen = marks.clone();
    let keep = move |mark| {
        seen.lock().push(mark);
        Ok(())
    };
    let config = Config { marker: Marker(Arc::new(keep)), ..config(1, &dir) };
    let (writer, _) = remora_replica::new(SnapshotScope::Server);
    let opened =
        RaftHandle::open(config.clone(), writer, Arc::new(NoTransport), &Metrics::default()).await;
    let raft = opened.unwrap();
    let first = marks.lock().clone();
    assert!(matches!(first.as_slice(), [LogMark { floor: 0, .. }]), "made: {first:?}");
    raft.bootstrap().await.unwrap();
    let (_, at) = raft.propose(bootstrap_command()).await.unwrap();
    let last = *marks.lock().last().unwrap();
    assert!(last.floor >= 1 && last.floor <= at.index, "{last:?}");
    // Enough for several segments.
    let mut last_at = at;
    for number in 0..40 {
        let (_, at) = raft.propose(put(&format!("k{number}"), vec![7; 8 * 1024])).await.unwrap();
        last_at = at;
    }
    let marks = marks.lock().clone();
    assert!(marks.is_sorted_by_key(|mark| mark.floor), "{marks:?}");
    assert!(marks.iter().all(|mark| mark.incarnation == first[0].incarnation));
    let last = marks.last().unwrap();
    assert!(last.floor > 20 && last.floor <= last_at.index, "with each segment: {marks:?}");
    raft.shutdown().await;
    drop(raft);
    let (writer, _) = remora_replica::new(SnapshotScope::Server);
    let config = Config { mark: Some(*last), ..config };
    let opened = RaftHandle::open(config, writer, Arc::new(NoTransport), &Metrics::default()).await;
    opened.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_missing_snapshot_is_refused_with_its_name() {
    let dir = closed(30).await;
    let snapshots = std::fs::read_dir(dir.path().join("snapshots")).unwrap();
    let path = snapshots.map(|file| file.unwrap().path()).next().unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = refusal(&dir).await;
    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
    std::fs::remove_file(&path).unwrap();
    let error = refusal(&dir).await;
    assert!(matches!(error, OpenError::SnapshotMissing { .. }), "{error}");
    let snapshots = dir.path().join("snapshots");
    std::fs::remove_dir(&snapshots).unwrap();
    let error = refusal(&dir).await;
    assert!(error.is_damage() && error.to_string().contains("snapshots"), "{error}");
    assert!(!snapshots.exists(), "an empty directory is in the way of the real one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_cannot_be_used_is_named() {
    let dir = dir();
    let file = dir.path().join("file");
    std::fs::write(&file, "no directory").unwrap();
    let (writer, _) = remora_replica::new(SnapshotScope::Server);
    let config = Config::new(NodeId(1), &file);
    let opened = RaftHandle::open(config, writer, Arc::new(NoTransport), &Metrics::default()).await;
    let error = opened.err().unwrap();
    assert!(error.to_string().starts_with(&format!("data_dir {}", file.display())), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_is_too_large_is_never_appended() {
    let dir = dir();
    let (raft, _) = open(&dir).await.unwrap();
    raft.bootstrap().await.unwrap();
    let refused = raft.propose(put("k", vec![0; limits::LOG_COMMAND + 1])).await.unwrap_err();
    assert!(matches!(refused, ProposeError::TooLarge { .. }), "{refused}");
    raft.shutdown().await;
}
