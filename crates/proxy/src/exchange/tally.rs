//! Counts a request once in its upstream's traffic, by how it ends for its client.

use std::fmt::Display;
use std::time::Duration;

use super::Exchange;

/// How far a request has been counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tally {
    #[default]
    Uncounted,
    Responded,
    Failed,
}

impl Exchange<'_> {
    pub(crate) fn is_counted(&self) -> bool {
        self.tally != Tally::Uncounted
    }

    /// Counts the beginning of the response, unless the client has given up before it.
    pub(crate) fn count_response(&mut self, now: Duration, latency: Duration) {
        if self.tally == Tally::Uncounted {
            self.tally = Tally::Responded;
            self.upstream.meter.recent.responded(now, latency);
        }
    }

    pub(crate) fn count_error(&mut self, why: &dyn Display) {
        let (calls, now) = (&self.upstream.meter.recent, self.upstream.now());
        match std::mem::replace(&mut self.tally, Tally::Failed) {
            Tally::Uncounted => calls.untimed(now),
            Tally::Responded => {}
            Tally::Failed => return,
        }
        calls.failed(now, why);
    }

    /// Counts a request whose client has stopped waiting for a response.
    pub(crate) fn count_abandoned(&mut self) {
        self.count_error(&GaveUp(self.progressed.elapsed()));
    }
}

/// The error of a call whose client has left after waiting this long.
#[derive(Debug, thiserror::Error)]
#[error("the client gave up after {0:.1?} without a response")]
pub(super) struct GaveUp(pub Duration);
