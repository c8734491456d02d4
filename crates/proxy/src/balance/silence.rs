//! Decides when an unresponsive endpoint counts as hung.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Minimum time without a response before an endpoint counts as hung.
const MIN_SILENCE: Duration = Duration::from_secs(1);
/// An endpoint may be silent for this multiple of the slowest response time.
const SILENCE_FACTOR: u64 = 3;
/// Half-life of the recorded slowest response time.
const HALF_LIFE: Duration = Duration::from_secs(600);

/// The slowest recent response of a service. All its endpoints do the same work, so one of them
/// that is silent for much longer, to all its clients, is probably hung. `now` is from any
/// monotonic clock, always the same one.
#[derive(Debug, Default)]
pub struct SlowestResponse {
    /// In milliseconds.
    latency: AtomicU64,
    observed_at: AtomicU64,
}

impl SlowestResponse {
    pub fn record(&self, now: Duration, latency: Duration) {
        let latency = millis(latency);
        if latency > 1 && latency >= self.at(now) {
            self.latency.store(latency, Ordering::Relaxed);
            self.observed_at.store(millis(now), Ordering::Relaxed);
        }
    }

    /// Returns how long an endpoint may be silent while requests wait for it.
    pub fn longest_silence(&self, now: Duration) -> Duration {
        MIN_SILENCE.max(Duration::from_millis(self.at(now).saturating_mul(SILENCE_FACTOR)))
    }

    fn at(&self, now: Duration) -> u64 {
        let age = millis(now).saturating_sub(self.observed_at.load(Ordering::Relaxed));
        let halvings = u32::try_from(age / millis(HALF_LIFE)).unwrap_or(u32::MAX);
        self.latency.load(Ordering::Relaxed).checked_shr(halvings).unwrap_or(0)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_silence_scales_with_the_slowest_response() {
        let slowest = SlowestResponse::default();
        let silence = |at| slowest.longest_silence(Duration::from_secs(at)).as_millis();
        assert_eq!(silence(0), 1000);
        slowest.record(Duration::from_secs(10), Duration::from_millis(20));
        assert_eq!(silence(10), 1000);
        slowest.record(Duration::from_secs(20), Duration::from_secs(30));
        slowest.record(Duration::from_secs(21), Duration::from_secs(5));
        assert_eq!(silence(30), 90_000, "long polls are no fault");
        assert_eq!(silence(620), 45_000);
        assert_eq!(silence(1_000_000), 1000);
    }
}
