//! Alarms: quota exceeded, corruption. As etcd has them.

use serde::{Deserialize, Serialize};

use remora_model::NodeId;

/// The kind of an alarm, which decides the writes that it blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AlarmKind {
    /// Rejects writes that grow the store.
    NoSpace,
    /// Rejects every client write to keys, leases and sessions.
    Corrupt,
}

impl AlarmKind {
    /// Returns etcd's name of the alarm.
    pub fn as_str(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        }
    }
}

/// An alarm. The member doesn't change its effect, and needn't be in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Alarm {
    pub kind: AlarmKind,
    pub member: NodeId,
}

/// The origin of an alarm, which decides how it is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaisedBy {
    /// Raised by the servers because the quota was reached. Cleared automatically.
    Quota,
    /// Raised by an operator. Only an operator clears it.
    Client,
}
