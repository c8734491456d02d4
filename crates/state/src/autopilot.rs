//! Settings of Consul's autopilot.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use remora_model::Index;

/// Consul's autopilot settings. They are stored and returned, and define when a server counts as
/// healthy. The number of servers is part of `Settings`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autopilot {
    pub cleanup_dead_servers: bool,
    /// In nanoseconds, like all durations here. Negative values are accepted.
    pub last_contact_threshold: i64,
    pub max_trailing_logs: u64,
    pub min_quorum: u64,
    pub stabilization: i64,
    pub redundancy_zone_tag: String,
    pub disable_upgrade_migration: bool,
    pub upgrade_version_tag: String,
}

impl Default for Autopilot {
    fn default() -> Autopilot {
        Autopilot {
            cleanup_dead_servers: true,
            last_contact_threshold: 200_000_000,
            max_trailing_logs: 250,
            min_quorum: 0,
            stabilization: 10_000_000_000,
            redundancy_zone_tag: String::new(),
            disable_upgrade_migration: false,
            upgrade_version_tag: String::new(),
        }
    }
}

/// The settings, with the index that last changed them. The index is 0 until an operator changes
/// them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AutopilotRow {
    pub settings: Autopilot,
    pub modified: Index,
}

impl Autopilot {
    /// Returns how long a healthy server may have been out of contact with the leader.
    pub fn contact_threshold(&self) -> Duration {
        Duration::from_nanos(u64::try_from(self.last_contact_threshold).unwrap_or_default())
    }
}
