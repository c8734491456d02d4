//! Background maintenance: snapshots, and purges of the log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{Instant, sleep};

use remora_lifecycle::disk::Disk;
use remora_lifecycle::run_blocking;
use remora_replica::Replica;

use super::config::LogSizes;
use super::handle::Core;
use super::memory_guard::MemoryGuard;
use super::snapshot_check;
use super::status::Role;
use super::status_watch::StatusWatch;
use super::storage::disk_usage::DiskUsage;
use super::storage::log_store::LogStore;
use super::storage::retention::Retention;
use super::storage::snapshot_store::SnapshotStore;
use super::storage::wal::FillLevel;

/// Interval of the checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(5);

/// Takes snapshots when the log has grown enough, and purges the log.
pub(super) struct Maintenance {
    pub(super) core: Core,
    pub(super) store: SnapshotStore,
    pub(super) log: LogStore,
    pub(super) pressure: Arc<FillLevel>,
    pub(super) sizes: LogSizes,
    /// 1 while the disk has no room for the next segment.
    pub(super) disk_full: Gauge,
    pub(super) replica: Replica,
    pub(super) memory: Arc<MemoryGuard>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    /// The last measurement.
    pub(super) disk_usage: Arc<Mutex<Option<DiskUsage>>>,
}

/// What has happened since the last snapshot.
#[derive(Default)]
struct Progress {
    /// The bytes that the log had written before it.
    written_before: u64,
    /// The rows that entries had changed before it.
    rows_before: u64,
    /// The restores that had ended before it.
    restores_before: u64,
    peak_state: u64,
    /// The state had shrunk before it.
    had_shrunk: bool,
}

impl Maintenance {
    /// Runs until Raft stops.
    pub(super) async fn run(self, mut status: StatusWatch) {
        let mut progress = Progress::default();
        let mut verified_at = Instant::now();
        let mut resume_at = Instant::now();
        loop {
            // openraft's own metrics would wake this task for each request of the leader.
            let stopped = status.wait_for(|status| status.role == Role::Stopped);
            tokio::select! {
                biased;
                _ = stopped => return,
                () = sleep(CHECK_INTERVAL) => {}
                // Large writes can fill a small disk within one interval.
                () = self.pressure.until_grown() => {}
            }
            self.disk_full.set(i64::from(self.pressure.is_short()));
            let retention = self.measure(&mut progress).await;
            self.pressure.reserve(retention.next_snapshot());
            // A state machine that waits for memory would hold up this task.
            if Instant::now() >= resume_at
                && self.memory.stopped_since().is_none()
                && (retention.is_snapshot_due()
                    || snapshot_check::is_damaged(&self.store, &mut verified_at).await)
            {
                let (written_before, rows_before) =
                    (self.pressure.written(), self.replica.changed_rows());
                let restores_before = self.replica.ended_restores();
                match take_snapshot(&self.core, &self.store).await {
                    Ok(()) => {
                        progress = Progress {
                            written_before,
                            rows_before,
                            restores_before,
                            peak_state: retention.state,
                            had_shrunk: retention.has_shrunk(),
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot take a snapshot");
                        resume_at = Instant::now() + PAUSE;
                    }
                }
            }
            // A follower without the memory for the old state can continue only with the new snapshot,
            // which it gets only once its next entry is gone.
            self.purge(if progress.had_shrunk { 0 } else { retention.tail() }).await;
        }
    }

    async fn measure(&self, progress: &mut Progress) -> Retention {
        let (disk, dir, segment) = (self.disk.clone(), self.dir.clone(), self.sizes.segment_bytes);
        if let Ok(Some(usage)) =
            run_blocking(move || DiskUsage::measure(&*disk, &dir, segment)).await
        {
            *self.disk_usage.lock() = Some(usage);
        }
        let mut capacity = self.disk_usage.lock().map(DiskUsage::available_capacity);
        if self.pressure.is_short() {
            // The log can grow by only half a segment, which must be enough to cause a snapshot.
            capacity = capacity.map(|_| segment as u64 / 4);
        }
        let state = self.replica.snapshot().usage().total();
        progress.peak_state = progress.peak_state.max(state);
        let snapshot_file = self.store.newest().map_or(0, |newest| newest.checksum.bytes);
        Retention {
            sizes: self.sizes,
            grown: self.pressure.written() - progress.written_before,
            changed_rows: self.replica.changed_rows() - progress.rows_before,
            snapshot_file,
            is_sending: self.store.is_sending(),
            peak_state: progress.peak_state,
            state,
            has_ended_restore: self.replica.ended_restores() > progress.restores_before,
            capacity,
        }
    }

    /// Purges entries before the newest snapshot that exceed a limit in bytes. openraft limits only
    /// the number of entries that it keeps for lagging followers.
    async fn purge(&self, tail: u64) {
        let newest = self.store.newest().and_then(|newest| newest.meta.last_log_id);
        let Some(newest) = newest else { return };
        if let Some(upto) = self.log.excess(newest.index, tail) {
            // This fails only if openraft has stopped.
            let _ = self.core.trigger().purge_log(upto).await;
        }
    }
}

/// Writes a snapshot of the present state and tells openraft, which then purges the log before it.
/// The file is written first, because openraft stops for good if it fails to build a snapshot.
pub(super) async fn take_snapshot(core: &Core, store: &SnapshotStore) -> io::Result<()> {
    let view = core.with_state_machine(|machine| Box::pin(std::future::ready(machine.view())));
    let view = view.await.map_err(|fatal| io::Error::other(fatal.to_string()))?;
    let Some((meta, state)) = view else { return Ok(()) };
    let newest = store.newest().and_then(|newest| newest.meta.last_log_id);
    let has_advanced = meta.last_log_id > newest;
    if !has_advanced && !store.newest().is_some_and(|newest| newest.is_damaged()) {
        return Ok(());
    }
    let store = store.clone();
    run_blocking(move || store.save(&meta, &state)).await??;
    if !has_advanced {
        return Ok(());
    }
    core.trigger().snapshot().await.map_err(|fatal| io::Error::other(fatal.to_string()))
}
