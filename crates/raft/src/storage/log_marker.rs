//! A marker outside of the log that shows when the log was lost.

use std::sync::Arc;
use std::{fmt, io};

use remora_model::LogMark;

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
