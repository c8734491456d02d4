//! Detects packet loss on the way to another server, from the latency of the regular calls. Pure.
//!
//! TCP hides a lost packet, so few calls fail even if a third of the packets is lost. But each loss
//! costs a retransmission timeout, which is far longer than the usual variation.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(40);
/// A call is late if it takes this much longer than the quickest. Linux waits at least 200 ms
/// before it sends a packet again.
const LATE: Duration = Duration::from_millis(180);
/// Fewer late calls may be due to a single pause of a process.
const MIN_LATE_CALLS: usize = 6;
/// The shares of late calls at which the warning begins and ends. They differ so that it is steady.
const BEGIN_PERCENT: usize = 20;
const END_PERCENT: usize = 5;

/// The answered calls to one server within the `WINDOW`.
#[derive(Debug, Default)]
pub struct CallDelays {
    /// The time and the latency of each.
    calls: VecDeque<(Instant, Duration)>,
    is_frequent: bool,
}

impl CallDelays {
    pub fn record(&mut self, latency: Duration, now: Instant) {
        self.calls.retain(|(at, _)| now < *at + WINDOW);
        self.calls.push_back((now, latency));
        let latencies = self.calls.iter().map(|(_, latency)| *latency);
        let quickest = latencies.clone().min().unwrap_or_default();
        let late = latencies.filter(|latency| *latency > quickest + LATE).count();
        let percent = 100 * late / self.calls.len();
        self.is_frequent = if self.is_frequent {
            percent > END_PERCENT
        } else {
            percent >= BEGIN_PERCENT && late >= MIN_LATE_CALLS
        };
    }

    /// Returns whether calls are late so often that operators should know.
    pub fn is_frequent(&self) -> bool {
        self.is_frequent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which the warning begins or ends, with one call per second.
    fn changes(latency_at: fn(u64) -> u64) -> Vec<u64> {
        let (start, mut delays) = (Instant::now(), CallDelays::default());
        let mut changes = Vec::new();
        for second in 0..200 {
            let before = delays.is_frequent();
            let latency = Duration::from_millis(latency_at(second));
            delays.record(latency, start + Duration::from_secs(second));
            changes.extend((delays.is_frequent() != before).then_some(second));
        }
        changes
    }

    #[test]
    fn only_lasting_loss_warns_and_the_warning_is_steady() {
        assert!(changes(|_| 600).is_empty(), "far away");
        let pause = |second| if (50..54).contains(&second) { 900 } else { 1 };
        assert!(changes(pause).is_empty(), "a pause");
        assert_eq!(changes(|second| if second % 3 == 2 { 210 } else { 1 }), [17], "loss");
        let less_and_then_none = |second| match second {
            0..60 if second % 3 == 2 => 210,
            60..120 if second % 10 == 9 => 210,
            _ => 1,
        };
        assert_eq!(changes(less_and_then_none), [17, 139]);
    }
}
