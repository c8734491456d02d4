//! Exponential backoff with jitter.

use std::time::Duration;

use super::rng;

/// Exponential backoff with jitter. Delays are drawn from `[delay / 2, delay]`; `delay` doubles
/// with every failure up to `most`.
#[derive(Debug, Clone)]
pub struct Backoff {
    least: Duration,
    most: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(least: Duration, most: Duration) -> Backoff {
        Backoff { least, most, next: least }
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = (self.next * 2).min(self.most);
        delay.mul_f64(rng::random_range(0.5..=1.0))
    }

    /// Resets the delay after a success.
    pub fn reset(&mut self) {
        self.next = self.least;
    }
}
