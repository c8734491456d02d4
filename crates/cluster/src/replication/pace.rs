//! Spaces the frames to an edge under load. Pure.
//!
//! A frame costs both ends about twenty times as much as another entry in it. So the more receivers
//! an agent has, the longer each frame gathers entries.

use std::time::Duration;

use tokio::time::Instant;

/// Limits an agent to 4,000 frames per second, up to 200 receivers.
const PER_RECEIVER: Duration = Duration::from_micros(250);
const MAX_INTERVAL: Duration = Duration::from_millis(50);
/// Frames that are sent at once after a quiet period. One change may take several entries.
const BURST: u32 = 4;

/// A token bucket for the frames of one stream.
pub(super) struct Pace {
    /// When the bucket will be full again.
    full_at: Instant,
}

impl Pace {
    pub fn new(now: Instant) -> Pace {
        Pace { full_at: now }
    }

    /// Counts a frame, and returns the pause before the next one.
    pub fn after_frame(&mut self, now: Instant, receivers: u32) -> Duration {
        let interval = (PER_RECEIVER * receivers).min(MAX_INTERVAL);
        // Frames that could not wait leave no debt.
        let debt = (self.full_at.saturating_duration_since(now) + interval).min(interval * BURST);
        self.full_at = now + debt;
        debt.saturating_sub(interval * (BURST - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frames_beyond_a_burst_wait_and_for_one_interval_at_most() {
        for (receivers, interval) in [(4, 1), (40, 10), (200, 50), (10_000, 50)] {
            let mut now = Instant::now();
            let mut pace = Pace::new(now);
            for _ in 0..2 {
                let pauses = [(); 6].map(|()| pace.after_frame(now, receivers).as_millis());
                assert_eq!(pauses, [0, 0, 0, interval, interval, interval]);
                now += MAX_INTERVAL * BURST;
            }
        }
    }
}
