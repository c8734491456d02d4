//! Counts a request once in its upstream's traffic, by how it ends for its client.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;

use super::{Attempt, Exchange, Phase, STALL_TIME};
use crate::message::grpc;

/// How far a request has been counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tally {
    #[default]
    Uncounted,
    Responded,
    /// It has failed, or its client has withdrawn it. Nothing that follows counts.
    Final,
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
        match std::mem::replace(&mut self.tally, Tally::Final) {
            Tally::Uncounted => calls.untimed(now),
            Tally::Responded => {}
            Tally::Final => return,
        }
        calls.failed(now, why);
    }

    /// Counts a request whose client has stopped waiting for a response.
    pub(crate) fn count_abandoned(&mut self) {
        self.count_error(&GaveUp(self.progressed.elapsed()));
    }

    /// Counts a request whose client has left an attempt without a response. That is an error only
    /// if a response was due. `arrived`: when the proxy got the request.
    pub(crate) fn count_cancelled(&mut self, attempt: &Attempt, arrived: Instant) {
        if self.is_response_due(attempt, arrived) {
            self.count_abandoned();
        } else if self.tally == Tally::Uncounted {
            self.tally = Tally::Final;
            self.upstream.meter.recent.untimed(self.upstream.now());
        }
    }

    fn is_response_due(&self, attempt: &Attempt, arrived: Instant) -> bool {
        // A watch may get its headers only with its first event. A client that expects an answer
        // says so with a deadline. Without one, its peers or its check must show that the instance hangs.
        if self.request.client.is_grpc {
            let silence = &attempt.picked.target.load.silence;
            return grpc::is_past_deadline(&self.request.head, arrived.elapsed())
                || silence.is_suspect()
                || silence.is_check_silent() && silence.is_queued(attempt.picked.at);
        }
        self.body.is_read || attempt.upload.waits_for_receiver || self.awaits_continue(attempt)
    }

    /// Counts the request as failed if its client has left while the instance stalled within a body
    /// of known length. Any other body may be an idle stream.
    pub(super) fn count_if_body_stalled(&mut self, attempt: &Attempt) {
        let waits_for_instance = attempt.phase == Phase::Body
            && attempt.has_response_length
            && attempt.download.waits_for_sender
            && !attempt.download.has_progressed;
        let waited = self.progressed.elapsed();
        if waits_for_instance && waited >= STALL_TIME {
            self.count_error(&format_args!(
                "the client gave up after {waited:.1?} without the rest of the response"
            ));
        }
    }
}

/// The error of a call whose client has left after waiting this long.
#[derive(Debug, thiserror::Error)]
#[error("the client gave up after {0:.1?} without a response")]
pub(super) struct GaveUp(pub Duration);
