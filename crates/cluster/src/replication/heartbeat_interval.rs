//! How often an upstream sends heartbeats, and when a receiver gives up on it. Pure.
//!
//! Heartbeats are nearly all that an idle edge with policies costs. So an upstream with many
//! receivers sends such edges fewer, and tells them the interval.
//!
//! Such an edge then leaves an unreachable upstream after up to 1.8 s instead of 1 s.

use std::time::Duration;

/// The interval of every stream until its upstream announces another.
pub(super) const SHORTEST: Duration = Duration::from_millis(200);
/// An edge must find another upstream before its node's heartbeat expires, by default after 5 s.
const LONGEST: Duration = Duration::from_secs(1);
/// The interval grows by `SHORTEST` for this many receivers.
const RECEIVERS_PER_STEP: u32 = 50;
/// How late a heartbeat may be.
const OVERDUE: Duration = Duration::from_millis(800);

/// Returns the interval for the edges with policies of an upstream with this many receivers.
pub(super) fn for_receivers(receivers: u32) -> Duration {
    (SHORTEST * receivers.div_ceil(RECEIVERS_PER_STEP)).clamp(SHORTEST, LONGEST)
}

/// Returns the timeout for a silent upstream that has announced this heartbeat interval.
pub(super) fn silence(interval: Duration) -> Duration {
    interval.min(LONGEST) + OVERDUE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_receivers_get_fewer_heartbeats_and_wait_longer_for_them() {
        for (receivers, interval, limit) in [
            (0, 200, 1000),
            (50, 200, 1000),
            (51, 400, 1200),
            (201, 1000, 1800),
            (u32::MAX, 1000, 1800),
        ] {
            let found = for_receivers(receivers);
            assert_eq!((found.as_millis(), silence(found).as_millis()), (interval, limit));
        }
        assert_eq!(silence(Duration::MAX), silence(LONGEST), "whatever an upstream announces");
    }
}
