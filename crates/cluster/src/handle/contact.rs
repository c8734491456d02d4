//! Waits for the first sync, and for changes of the leader.
//!
//! The leader is sampled. Contact is lost by the passing of time, which no event announces, and a
//! subscription to Raft's status would wake its task a hundred times per second under load.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Cluster, Consistency};
use crate::edge::backend::FIRST_SYNC_WAIT;
use crate::peer::status::RaftRole;

const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);
const TERM_INTERVAL: Duration = Duration::from_millis(100);
const LEADER_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns once this agent has a state to answer from, however long that takes.
    pub async fn until_synced(&self) {
        loop {
            let next_phase = self.backend_slot.phase_changed.notified();
            if let Some(backend) = self.backend_slot.backend() {
                backend.until_synced().await;
            }
            if self.is_synced() {
                return;
            }
            // No event announces that an edge is no longer outdated.
            let _ = timeout(LEADER_INTERVAL, next_phase).await;
        }
    }

    /// Returns once this is a starting edge that has the catalog before its keys. On other agents, it
    /// never returns.
    pub async fn until_catalog_first(&self) {
        if let Some(edge) = self.backend_slot.until_serving().await.edge() {
            edge.until_has_state().await;
        }
        if !self.awaits_keys() {
            pending::<()>().await;
        }
    }

    /// Waits for a leader, and then for all that it has committed. Gives up after
    /// `FIRST_SYNC_WAIT`, by which time an edge accepts registrations without its cluster.
    pub async fn catch_up_after_start(self) {
        let catch_up = async {
            self.until_synced().await;
            // A server counts as synced once it has replayed its own log, before it knows a leader.
            while self.cluster_status().leader_addr.is_none() {
                sleep(CATCH_UP_INTERVAL).await;
            }
            self.read(Consistency::Linearizable).await
        };
        // After a failure, each request reports its own error.
        let _ = timeout(FIRST_SYNC_WAIT, catch_up).await;
    }

    /// Returns once this agent has had no leader for `duration`. A loss counts from the first check
    /// that finds it, so time for which the agent was suspended before that check is not included.
    pub async fn until_leaderless(&self, duration: Duration) {
        let slot = Arc::downgrade(&self.backend_slot);
        let has_leader = move || slot.upgrade().and_then(|it| it.cluster_status().leader).is_some();
        let samples = self.has_leader.get_or_init(|| publish(has_leader.clone()));
        until_lost(duration, samples.clone(), has_leader).await;
    }

    /// Returns the term in which this agent is the leader, if it is.
    pub fn leader_term(&self) -> Option<u64> {
        let status = self.cluster_status();
        (status.raft == Some(RaftRole::Leader)).then_some(status.term)
    }

    /// Returns once [`Cluster::leader_term`] differs from `term`.
    pub async fn until_leader_term_changes(&self, term: Option<u64>) {
        while self.leader_term() == term {
            if self.backend_slot.edge().is_some() {
                return pending().await;
            }
            sleep(TERM_INTERVAL).await;
        }
    }

    /// Returns true if this is a server that has followed a working leader since its start.
    pub fn has_followed_leader(&self) -> bool {
        self.backend_slot.server().is_some_and(|server| server.raft.status().has_followed)
    }
}

/// Starts the task that samples for all waiters. It ends after the last receiver.
fn publish(has_leader: impl Fn() -> bool + Send + 'static) -> watch::Receiver<bool> {
    let (sender, samples) = watch::channel(has_leader());
    tokio::spawn(async move {
        while timeout(LEADER_INTERVAL, sender.closed()).await.is_err() {
            let sample = has_leader();
            sender.send_if_modified(|last| std::mem::replace(last, sample) != sample);
        }
    });
    samples
}

async fn until_lost(
    duration: Duration,
    mut samples: watch::Receiver<bool>,
    has_leader: impl Fn() -> bool,
) {
    while samples.wait_for(|has_leader| !has_leader).await.is_ok() {
        // The leader may have returned since the last sample.
        if timeout(duration, samples.changed()).await.is_err() && !has_leader() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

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
            let second = move || usize::try_from(start.elapsed().as_secs()).unwrap();
            let has_leader = move || timeline.chars().nth(second()) != Some('-');
            let lost = until_lost(Duration::from_secs(threshold), publish(has_leader), has_leader);
            let is_lost = timeout(Duration::from_secs(60), lost).await.is_ok();
            assert_eq!(is_lost.then(second), expected, "{timeline}");
        }
    }
}
