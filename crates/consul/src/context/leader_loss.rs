//! Ends blocking queries when the leader has been lost for long.

use std::sync::Arc;

use tokio::sync::Notify;

use remora_cluster::Cluster;
use remora_model::limits;

/// Notifies waiting queries that the leader is lost. Each of them had a leader when it began, so
/// only a later loss concerns it. The notification repeats while the loss lasts. A stored flag
/// could be outdated for a query that has just begun.
pub async fn watch(waiters: Arc<Notify>, cluster: Cluster) {
    loop {
        cluster.until_leaderless(limits::LEADER_TIMEOUT).await;
        waiters.notify_waiters();
    }
}
