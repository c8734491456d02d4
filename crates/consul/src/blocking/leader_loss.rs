//! Ends blocking queries when the leader has been lost for long.

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use remora_cluster::Cluster;
use remora_model::limits;

/// How often the leader is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Notifies waiting queries that the leader is lost. Each of them had a leader when it began, so
/// only a later loss concerns it. The notification repeats while the loss lasts. A stored flag
/// could be outdated for a query that has just begun.
///
/// Checks for a leader while the agent runs. A loss counts from the first check that finds it,
/// so time for which the agent was suspended before that check is not included.
pub async fn watch(waiters: &Notify, cluster: &Cluster) {
    let mut since = None;
    loop {
        let now = Instant::now();
        if cluster.cluster_status().leader.is_some() {
            since = None;
        } else if now - *since.get_or_insert(now) >= limits::LEADER_TIMEOUT {
            waiters.notify_waiters();
            since = Some(now);
        }
        sleep(CHECK_INTERVAL).await;
    }
}
