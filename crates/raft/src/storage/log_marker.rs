//! A marker outside of the log that shows when the log was lost.

use std::sync::Arc;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// Mark that is stored outside of the log, and compared with the log when it is opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogMark {
    /// Random number, drawn when the log was created. Tells it from any other log of this server.
    pub incarnation: u64,
    /// An index that the log has reached and must never fall behind again. 0 if none is known.
    pub floor: u64,
}

/// Makes a mark durable. Called when the log is created, with its first entries, and with each new
/// segment, before the written entries are acknowledged. Never called from two threads at once.
#[derive(Clone)]
pub struct Marker(pub Arc<dyn Fn(LogMark) -> io::Result<()> + Send + Sync>);

impl Default for Marker {
    /// Returns a marker that stores nothing, so that the loss of the log is not detected.
    fn default() -> Marker {
        Marker(Arc::new(|_| Ok(())))
    }
}

impl fmt::Debug for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Marker").finish_non_exhaustive()
    }
}
