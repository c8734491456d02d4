//! Replaces a damaged or missing snapshot file while the state is still in memory. The log before
//! the snapshot is purged, so the next start would be too late.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout};

use remora_lifecycle::run_blocking;

use super::error::TakeSnapshotError;
use super::handle::Core;
use super::storage::snapshot_store::SnapshotStore;

/// Interval of the check of the file's size.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The average rate at which the file is read to verify its checksum.
const VERIFIED_BYTES_PER_SECOND: u64 = 1024 * 1024;
const MIN_VERIFY_INTERVAL: Duration = Duration::from_secs(5);

/// Watches the newest snapshot until Raft stops.
pub(super) fn spawn(core: Core, store: SnapshotStore) {
    let mut server = core.server_metrics();
    tokio::spawn(async move {
        let mut verified_at = Instant::now();
        let mut delay = CHECK_INTERVAL;
        loop {
            let stopped = async { while server.changed().await.is_ok() {} };
            if timeout(delay, stopped).await.is_ok() {
                return;
            }
            delay = CHECK_INTERVAL;
            if !is_damaged(&store, &mut verified_at).await {
                continue;
            }
            if let Err(error) = replace(&core, &store).await {
                tracing::warn!(%error, "cannot replace the damaged snapshot yet");
                delay = RETRY_INTERVAL;
            }
        }
    });
}

async fn is_damaged(store: &SnapshotStore, verified_at: &mut Instant) -> bool {
    let Some(newest) = store.newest() else { return false };
    let interval = Duration::from_secs(newest.sum.bytes / VERIFIED_BYTES_PER_SECOND);
    let is_due = verified_at.elapsed() >= interval.max(MIN_VERIFY_INTERVAL);
    if is_due {
        *verified_at = Instant::now();
    }
    let checked = run_blocking(move || {
        if is_due || !newest.has_expected_size() {
            // The snapshot itself records and logs the result.
            let _ = newest.verify();
        }
        newest.is_damaged()
    });
    checked.await.unwrap_or(false)
}

async fn replace(core: &Core, store: &SnapshotStore) -> Result<(), TakeSnapshotError> {
    let view = core.with_state_machine(|machine| Box::pin(std::future::ready(machine.view())));
    let (meta, state) =
        view.await.map_err(|fatal| TakeSnapshotError::Stopped(fatal.to_string()))?;
    let has_advanced = meta.last_log_id > store.newest().and_then(|newest| newest.meta.last_log_id);
    let store = store.clone();
    run_blocking(move || store.save(&meta, &state)).await??;
    if has_advanced {
        // This fails only if openraft has stopped.
        let _ = core.trigger().snapshot().await;
    }
    Ok(())
}
