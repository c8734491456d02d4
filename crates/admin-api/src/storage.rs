//! What the data takes of memory and disk. All sizes are in bytes, overhead included.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meter {
    pub used: u64,
    pub max: u64,
}

impl Meter {
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.max).unwrap_or_default()
    }
}

/// `live` and `catalog` are absent on an edge with policies, and below feature level 7.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// The quota, as far as the servers survive it. At its maximum, keys cannot grow.
    pub live: Option<Meter>,
    /// The alarm `NOSPACE` is raised.
    pub has_alarm: bool,
    /// The catalog and ACLs alone.
    pub catalog: Option<Meter>,
    /// Only on a server. At its maximum, the oldest history is compacted.
    pub history: Option<Meter>,
    /// The seconds from the oldest revision in that history to the last write.
    pub history_age_s: Option<u64>,
    /// The server whose size sets the quota, if one does.
    pub limited_by: Option<LimitedBy>,
    /// The servers that are too small for the quota.
    pub small_servers: Vec<LimitedBy>,
    /// On a server: its log and snapshots, and what they could take of their volume.
    pub disk: Option<Meter>,
    /// On an edge or relay: its copy of the data.
    pub replica: Option<Meter>,
    /// The memory that this agent may use.
    pub memory: u64,
    /// What it really uses of that.
    pub memory_used: u64,
    /// The ids of the servers whose volume is almost filled by other files.
    pub low_disks: Vec<u64>,
}

/// A server, and the resource that it lacks.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LimitedBy {
    pub server: u64,
    /// `memory` or `disk`.
    pub resource: String,
}
