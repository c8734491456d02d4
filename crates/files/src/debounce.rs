//! Debounces changes: a single one at once, a burst when it is over.

use tokio::time::Instant;

use super::Wait;

/// The state of one debounced job. The caller passes the time; nothing here waits.
#[derive(Debug)]
pub(super) struct Debounce {
    wait: Wait,
    /// Time of the last change or the last run.
    last_activity: Option<Instant>,
    /// The first change since the last run, and when the next run is due.
    pending: Option<Pending>,
}

#[derive(Debug, Clone, Copy)]
struct Pending {
    first: Instant,
    due: Instant,
}

impl Debounce {
    pub(super) fn new(wait: Wait) -> Debounce {
        Debounce { wait, last_activity: None, pending: None }
    }

    pub(super) fn changed(&mut self, now: Instant) {
        let Wait { min, max } = self.wait;
        let quiet = self.last_activity.is_none_or(|last| now.duration_since(last) >= min);
        self.pending = Some(match self.pending {
            Some(Pending { first, .. }) => Pending { first, due: (now + min).min(first + max) },
            None if quiet => Pending { first: now, due: now },
            None => Pending { first: now, due: now + min.min(max) },
        });
        self.last_activity = Some(now);
    }

    /// Returns when the next run is due, or `None` if nothing has changed.
    pub(super) fn due(&self) -> Option<Instant> {
        self.pending.map(|pending| pending.due)
    }

    pub(super) fn acted(&mut self, now: Instant) {
        self.pending = None;
        self.last_activity = Some(now);
    }
}
