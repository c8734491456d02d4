//! The highest feature level that this server supports.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use remora_state::{CommandRejected, State};

/// Detects that the state has a feature level which this release does not support. Applying more
/// commands to such a state would corrupt it.
#[derive(Debug)]
pub(super) struct FeatureLevelGuard {
    supported: u32,
    /// The unsupported level that was found; 0 if none was.
    unsupported: AtomicU32,
}

impl FeatureLevelGuard {
    pub(super) fn new(supported: u32) -> FeatureLevelGuard {
        FeatureLevelGuard { supported, unsupported: AtomicU32::new(0) }
    }

    /// Returns an error if the state's level is not supported. openraft stops on that error, and
    /// the state is not published.
    pub(super) fn check(&self, state: &State) -> io::Result<()> {
        let current = state.identity().level;
        if current <= self.supported {
            return Ok(());
        }
        self.unsupported.store(current, Ordering::Release);
        Err(io::Error::other(CommandRejected::Outdated { spoken: self.supported, current }))
    }

    /// Returns why this server must stop, if it must.
    pub(super) fn outdated(&self) -> Option<String> {
        let current = self.unsupported.load(Ordering::Acquire);
        let outdated = CommandRejected::Outdated { spoken: self.supported, current };
        (current > self.supported).then(|| outdated.to_string())
    }
}
