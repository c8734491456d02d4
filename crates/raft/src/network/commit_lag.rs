//! How long a follower has lacked an entry that is committed. Pure.
//!
//! Contact with the leader does not show that: a follower with a full or hung disk still hears it.

use std::time::Duration;

use tokio::time::Instant;

/// One commit that the log lacked, and when a leader reported it. Later ones are ignored until the
/// log has it, so the lag is a lower bound.
#[derive(Debug, Default)]
pub struct CommitLag(Option<(u64, Instant)>);

impl CommitLag {
    /// Records that the entry at `committed` is committed. `next` is the index after the log's
    /// last entry, durable or not: a follower applies both.
    pub fn record(&mut self, committed: u64, next: u64, now: Instant) {
        self.0 = self.0.into_iter().chain([(committed, now)]).find(|(index, _)| *index >= next);
    }

    pub fn get(&self, next: u64, now: Instant) -> Duration {
        let lacking = self.0.filter(|(index, _)| *index >= next);
        lacking.map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_a_commit_that_the_log_lacks() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        for (case, commits, next, expected) in [
            ("current", [10, 20, 30], [11, 21, 31, 31], 0),
            ("always one request late", [10, 20, 30], [1, 11, 21, 21], 1),
            ("stuck", [10, 20, 30], [10, 10, 10, 10], 3),
            ("stuck, but nothing more is committed", [10, 10, 10], [11, 11, 11, 11], 0),
            ("caught up after the last request", [10, 20, 30], [1, 1, 1, 31], 0),
        ] {
            let mut lag = CommitLag::default();
            for (second, (committed, next)) in (0..).zip(commits.into_iter().zip(next)) {
                lag.record(committed, next, at(second));
            }
            assert_eq!(lag.get(next[3], at(3)).as_secs(), expected, "{case}");
        }
    }
}
