//! Waits for the first sync, and for the loss of the leader.
//!
//! The waits sample the status. Contact is lost by the passing of time, which no event announces,
//! and a subscription to Raft's status would wake its task for every write.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Cluster;
use crate::peer::status::ClusterStatus;

const SYNC_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
const LEADER_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns once this agent has a state to answer from, however long that takes.
    pub async fn until_synced(&self) {
        while !self.is_synced() {
            sleep(SYNC_INTERVAL).await;
        }
    }

    /// Returns once this agent has had no leader for `duration`. A loss counts from the first check
    /// that finds it, so time for which the agent was suspended before that check is not included.
    pub async fn until_leaderless(&self, duration: Duration) {
        until_lost(duration, || self.cluster_status().leader.is_some()).await;
    }

    /// Returns once the status meets the condition.
    pub async fn until_status(&self, mut condition: impl FnMut(ClusterStatus) -> bool) {
        while !condition(self.cluster_status()) {
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Returns false once this agent has joined as an edge or a relay.
    pub fn may_lead(&self) -> bool {
        self.backend_slot.edge().is_none()
    }
}

async fn until_lost(duration: Duration, has_leader: impl Fn() -> bool) {
    let mut since = None;
    loop {
        let now = Instant::now();
        if has_leader() {
            since = None;
        } else if now - *since.get_or_insert(now) >= duration {
            return;
        }
        sleep(LEADER_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_leader_is_lost_after_an_uninterrupted_absence() {
        // A character is a second: `L` with a leader, `-` without.
        for (timeline, threshold, expected) in [
            ("LLLLL", 0, None),
            ("LL-", 0, Some(2)),
            ("---", 2, Some(2)),
            ("L--L--L", 2, None),
            ("L--L---", 2, Some(6)),
            ("L--------", 7, Some(8)),
        ] {
            let start = Instant::now();
            let second = || usize::try_from(start.elapsed().as_secs()).unwrap();
            let has_leader = || timeline.chars().nth(second()) != Some('-');
            let lost = until_lost(Duration::from_secs(threshold), has_leader);
            let is_lost = timeout(Duration::from_secs(60), lost).await.is_ok();
            assert_eq!(is_lost.then(second), expected, "{timeline}");
        }
    }
}
