//! The mark by which a server detects that it has lost its Raft log.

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
