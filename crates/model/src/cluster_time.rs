//! Cluster time, in which durations are counted.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Milliseconds of cluster time since the cluster's bootstrap. The clock stops without a leader.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct ClusterTime(pub u64);

impl ClusterTime {
    /// Returns the time `duration` later.
    pub fn plus(self, duration: Duration) -> ClusterTime {
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        ClusterTime(self.0.saturating_add(ms))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: ClusterTime) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}
