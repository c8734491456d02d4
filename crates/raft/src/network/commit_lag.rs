//! Whether a follower has long lacked an entry that is committed. Pure.
//!
//! Contact with the leader does not show that: a follower with a full or hung disk still hears it.

use std::time::Duration;

use tokio::time::Instant;

/// A server that lacks an entry for this long after its commit is behind.
const MAX_DELAY: Duration = Duration::from_secs(3);

/// One commit that a log lacked, and when it was reported. Later ones are ignored until the log has
/// it, so the lag is a lower bound.
#[derive(Debug, Default)]
pub struct CommitLag {
    lacking: Option<(u64, Instant)>,
    /// Only a report changes this. So the loss of a leader neither makes a follower that was one
    /// request late count as behind, nor clears one that is.
    is_overdue: bool,
}

impl CommitLag {
    /// Records that the entry at `committed` is committed. `next` is the index after the log's end.
    pub fn record(&mut self, committed: u64, next: u64, now: Instant) {
        let mut commits = self.lacking.into_iter().chain([(committed, now)]);
        self.lacking = commits.find(|(index, _)| *index >= next);
        self.is_overdue = self.lacking.is_some_and(|(_, since)| now >= since + MAX_DELAY);
    }

    /// If the log is behind, returns since when it has lacked the commit.
    pub fn behind_since(&self, next: u64) -> Option<Instant> {
        self.lacking.filter(|(index, _)| self.is_overdue && *index >= next).map(|(_, since)| since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_behind_once_it_lacks_an_old_commit() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        for (case, commits, next, expected) in [
            ("current", [10, 20, 30, 40], [11, 21, 31, 41, 41], None),
            ("always one request late", [10, 20, 30, 40], [1, 11, 21, 31, 31], None),
            ("stuck", [10, 20, 30, 40], [10; 5], Some(start)),
            ("stuck for two seconds", [10, 20, 30, 40], [11; 5], None),
            ("stuck, but nothing more is committed", [10; 4], [11; 5], None),
            ("caught up after the last request", [10, 20, 30, 40], [1, 1, 1, 1, 41], None),
        ] {
            let mut lag = CommitLag::default();
            for (second, (committed, next)) in (0..).zip(commits.into_iter().zip(next)) {
                lag.record(committed, next, at(second));
            }
            assert_eq!(lag.behind_since(next[4]), expected, "{case}");
        }
    }
}
