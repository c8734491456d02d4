//! Identity, role and feature level of an agent without a log.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use remora_model::{NodeId, Role};
use remora_state::CommandRejected;

/// Identity of an edge or a relay.
#[derive(Debug)]
pub struct LocalNode {
    /// Changes if the cluster has forgotten this agent and admits it again.
    id: AtomicU64,
    pub role: Role,
    /// Highest feature level that this agent supports.
    pub level: u32,
    /// Feature level of the cluster, once it is above `level`.
    cluster_level: AtomicU32,
    /// Key of a row that is to be corrupted.
    #[cfg(test)]
    corrupt: parking_lot::Mutex<Option<&'static [u8]>>,
}

impl LocalNode {
    pub fn new(id: NodeId, role: Role, level: u32) -> LocalNode {
        LocalNode {
            id: AtomicU64::new(id.0),
            role,
            level,
            cluster_level: AtomicU32::new(0),
            #[cfg(test)]
            corrupt: Default::default(),
        }
    }

    /// Corrupts a row before the next frame is applied.
    #[cfg(test)]
    pub fn corrupt(&self, key: &'static [u8]) {
        *self.corrupt.lock() = Some(key);
    }

    #[cfg(test)]
    pub fn to_corrupt(&self) -> Option<&'static [u8]> {
        self.corrupt.lock().take()
    }

    pub fn id(&self) -> NodeId {
        NodeId(self.id.load(Ordering::Acquire))
    }

    pub fn set_id(&self, id: NodeId) {
        self.id.store(id.0, Ordering::Release);
    }

    /// Records that the cluster has a feature level that this agent does not support.
    pub fn set_cluster_level(&self, current: u32) {
        self.cluster_level.store(current, Ordering::Release);
    }

    /// Returns why this agent must not serve any more, or `None` if it may.
    pub fn outdated(&self) -> Option<String> {
        let current = self.cluster_level.load(Ordering::Acquire);
        let outdated = CommandRejected::Outdated { spoken: self.level, current };
        (current > self.level).then(|| outdated.to_string())
    }
}
