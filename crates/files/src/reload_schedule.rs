//! Decides when a reload may run: not too soon after the last one, and not on all hosts at once.

use std::time::Duration;

use tokio::time::Instant;

/// The times of one reload's runs. The caller passes the time; nothing here waits.
#[derive(Debug)]
pub(super) struct ReloadSchedule {
    min_interval: Duration,
    splay: Duration,
    /// When the last run began.
    last: Option<Instant>,
}

impl ReloadSchedule {
    pub(super) fn new(min_interval: Duration, splay: Duration) -> ReloadSchedule {
        ReloadSchedule { min_interval, splay, last: None }
    }

    /// Returns when the next run is due. `share` is a random number from 0 to 1: how much of the
    /// splay the run waits. The first run after the agent's start is due at once.
    pub(super) fn due(&self, now: Instant, share: f64) -> Instant {
        match self.last {
            None => now,
            Some(last) => now.max(last + self.min_interval) + self.splay.mul_f64(share),
        }
    }

    pub(super) fn began(&mut self, now: Instant) {
        self.last = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use crate::reload_schedule::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_first_run_is_due_at_once() {
        let now = Instant::now();
        assert_eq!(ReloadSchedule::new(SECOND * 60, SECOND * 60).due(now, 1.0), now);
    }

    #[test]
    fn the_next_one_waits_for_the_interval_and_its_share_of_the_splay() {
        let start = Instant::now();
        let mut schedule = ReloadSchedule::new(SECOND * 10, SECOND * 4);
        schedule.began(start);
        assert_eq!(schedule.due(start + SECOND, 0.0), start + SECOND * 10);
        assert_eq!(schedule.due(start + SECOND, 0.5), start + SECOND * 12);
        // Long after the interval only the splay is left.
        assert_eq!(schedule.due(start + SECOND * 90, 0.25), start + SECOND * 91);
    }
}
