//! The cluster clock, which gives the leader's proposals their timestamps.

use parking_lot::Mutex;
use tokio::time::Instant;

use remora_model::ClusterTime;

/// The state's time when the first entry of a term was applied, and the local time of that moment.
#[derive(Debug, Clone, Copy)]
struct Anchor {
    term: u64,
    stamp: ClusterTime,
    at: Instant,
}

/// Cluster time. It runs from the moment when the leader applied the first entry of its term.
/// Without a leader no proposal is stamped, so time stands still.
#[derive(Debug, Default)]
pub(super) struct ClusterClock {
    anchor: Mutex<Option<Anchor>>,
}

impl ClusterClock {
    /// Records that an entry of `term` was applied, after which the state's time is `stamp`. Only
    /// the first entry of a term counts.
    pub(super) fn note(&self, term: u64, stamp: ClusterTime, now: Instant) {
        let mut anchor = self.anchor.lock();
        if anchor.is_none_or(|anchor| anchor.term != term) {
            *anchor = Some(Anchor { term, stamp, at: now });
        }
    }

    /// Returns the time for a proposal in `term`. It is never less than the state's own.
    pub(super) fn stamp(&self, term: u64, state: ClusterTime, now: Instant) -> ClusterTime {
        let anchor = *self.anchor.lock();
        match anchor {
            Some(anchor) if anchor.term == term => {
                state.max(anchor.stamp.plus(now.saturating_duration_since(anchor.at)))
            }
            // The first entry of this term is not applied yet, so its clock has not started.
            _ => state,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn time_runs_from_the_terms_first_entry() {
        let clock = ClusterClock::default();
        let start = Instant::now();
        let later = |ms| start + Duration::from_millis(ms);
        assert_eq!(clock.stamp(2, ClusterTime(500), start), ClusterTime(500));
        clock.note(2, ClusterTime(500), start);
        clock.note(2, ClusterTime(700), later(100));
        assert_eq!(clock.stamp(2, ClusterTime(500), later(300)), ClusterTime(800));
    }

    #[test]
    fn time_never_falls_behind_the_state() {
        let clock = ClusterClock::default();
        let start = Instant::now();
        clock.note(2, ClusterTime(500), start);
        assert_eq!(clock.stamp(2, ClusterTime(900), start), ClusterTime(900));
    }

    #[test]
    fn time_without_a_leader_does_not_count() {
        let clock = ClusterClock::default();
        let start = Instant::now();
        clock.note(2, ClusterTime(500), start);
        let hour = start + Duration::from_secs(3600);
        assert_eq!(clock.stamp(3, ClusterTime(510), hour), ClusterTime(510));
        clock.note(3, ClusterTime(510), hour);
        assert_eq!(
            clock.stamp(3, ClusterTime(510), hour + Duration::from_millis(5)),
            ClusterTime(515)
        );
    }
}
