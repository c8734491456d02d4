//! Times as nanoseconds in a `u64`, the form in which rows, atomics and Consul's JSON hold them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns a duration in nanoseconds. Saturates at about 584 years.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the nanoseconds since 1970, or 0 for an earlier time.
pub fn unix_nanos(time: SystemTime) -> u64 {
    nanos(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}
