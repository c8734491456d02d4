//! Background maintenance: snapshots, and purges of the log.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{Instant, timeout};

use remora_lifecycle::run_blocking;

use super::config::LogSizes;
use super::error::TakeSnapshotError;
use super::handle::Core;
use super::storage::log_store::LogStore;
use super::storage::retention::snapshot_due;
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
}

impl Maintenance {
    pub(super) fn spawn(self) {
        let mut server = self.core.server_metrics();
        tokio::spawn(async move {
            let mut taken_at = 0;
            let mut resume_at = Instant::now();
            loop {
                // A follower's metrics change with each request of the leader.
                let stopped = async { while server.changed().await.is_ok() {} };
                if timeout(CHECK_INTERVAL, stopped).await.is_ok() {
                    return;
                }
                self.disk_full.set(i64::from(self.pressure.is_short()));
                if Instant::now() < resume_at {
                    continue;
                }
                if let Err(error) = self.snapshot(&mut taken_at).await {
                    tracing::warn!(%error, "cannot take a snapshot");
                    resume_at = Instant::now() + PAUSE;
                }
                self.purge().await;
            }
        });
    }

    async fn snapshot(&self, taken_at: &mut u64) -> Result<(), TakeSnapshotError> {
        let written = self.pressure.written();
        let last = self.store.newest().map_or(0, |newest| newest.sum.bytes);
        let grown = written - *taken_at;
        if snapshot_due(grown, last, self.sizes.snapshot_bytes, self.store.is_sending()) {
            take_snapshot(&self.core, &self.store).await?;
            *taken_at = written;
        }
        Ok(())
    }

    /// Purges entries before the newest snapshot that exceed a limit in bytes. openraft limits only
    /// the number of entries that it keeps for lagging followers.
    async fn purge(&self) {
        let newest = self.store.newest().and_then(|newest| newest.meta.last_log_id);
        let Some(newest) = newest else { return };
        if let Some(upto) = self.log.excess(newest.index, self.sizes.keep_bytes) {
            // This fails only if openraft has stopped.
            let _ = self.core.trigger().purge_log(upto).await;
        }
    }
}

/// Writes a snapshot of the present state and tells openraft, which then purges the log before it.
/// The file is written first, because openraft stops for good if it fails to build a snapshot.
pub(super) async fn take_snapshot(
    core: &Core,
    store: &SnapshotStore,
) -> Result<(), TakeSnapshotError> {
    let view = core.with_state_machine(|machine| Box::pin(std::future::ready(machine.view())));
    let (meta, state) =
        view.await.map_err(|fatal| TakeSnapshotError::Stopped(fatal.to_string()))?;
    let newest = store.newest().and_then(|newest| newest.meta.last_log_id);
    if meta.last_log_id <= newest {
        return Ok(());
    }
    let store = store.clone();
    run_blocking(move || store.save(&meta, &state)).await??;
    core.trigger().snapshot().await.map_err(|fatal| TakeSnapshotError::Stopped(fatal.to_string()))
}
