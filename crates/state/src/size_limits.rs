//! The size limits that depend on the feature level, because every agent must be able to copy the
//! state, and every server must accept the same backups.

use remora_model::{Feature, limits};

use crate::State;

const GIB: u64 = 1024 * 1024 * 1024;

/// Maximum sizes, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLimits {
    pub quota: u64,
    /// The file of a backup that is restored.
    pub backup: u64,
    /// The state together with that file.
    pub snapshot: u64,
}

impl State {
    /// Returns the limits that every agent of the cluster supports.
    pub fn size_limits(&self) -> SizeLimits {
        if !self.supports(Feature::LargeState) {
            return SizeLimits { quota: 3 * GIB, backup: 2 * GIB, snapshot: 4 * GIB };
        }
        let staged = self.bounds().map_or(u64::MAX, |it| it.staged(self.usage()));
        SizeLimits {
            quota: limits::QUOTA_RANGE.1,
            backup: staged.min(limits::BACKUP as u64),
            snapshot: limits::SNAPSHOT as u64,
        }
    }
}
