//! Decides when slow heartbeats are a reason to compare the source with other agents. Pure.

use std::time::Duration;

/// A heartbeat that takes longer is slow. Within a region, it takes a few milliseconds, and up to
/// 20 more in the batch of each agent on its way.
const SLOW: Duration = Duration::from_millis(150);
/// Slow heartbeats in a row that count. An election delays one or two at all agents at once.
const STREAK: u32 = 3;

#[derive(Debug, Default)]
pub struct Slowness {
    streak: u32,
    /// The source was compared at half of this latency. A distant agent has no quicker source, and
    /// must not look for one all the time.
    tolerated: Duration,
}

impl Slowness {
    /// Records the latency of a heartbeat. Returns true if the source should be compared now.
    pub fn record(&mut self, latency: Duration) -> bool {
        if latency <= SLOW {
            *self = Slowness::default();
            return false;
        }
        self.streak = if latency > self.tolerated { self.streak + 1 } else { 0 };
        if self.streak < STREAK {
            return false;
        }
        *self = Slowness { streak: 0, tolerated: 2 * latency };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_and_new_slowness_has_the_source_compared() {
        for (case, millis, expected) in [
            ("quick", &[5, 5, 5, 5][..], &[][..]),
            ("an election", &[5, 1500, 400, 5, 400, 400], &[]),
            ("far away", &[600; 9], &[2]),
            ("slower still", &[200, 200, 200, 900, 900, 900], &[2, 5]),
            ("slow again", &[200, 200, 200, 5, 200, 200, 200], &[2, 6]),
        ] {
            let mut slowness = Slowness::default();
            let compared =
                (0..millis.len()).filter(|at| slowness.record(Duration::from_millis(millis[*at])));
            assert_eq!(Vec::from_iter(compared), expected, "{case}");
        }
    }
}
