//! The timeouts and delays of an attempt, which share one timer.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Instant;

use super::endpoint_peer::EndpointPeer;
use super::{Attempt, Exchange, HALF_CLOSE_DELAY, HalfClose, Phase, Stop};
use crate::message::Break;
use crate::policy::{Fault, Outcome};

/// Nearly all requests end within this time. Only longer ones watch for the end of their instance
/// and of the upstream.
const WATCH_DELAY: Duration = Duration::from_millis(500);

impl Exchange<'_> {
    /// Returns when the attempt fails for lack of progress, and with which fault. A gRPC call has
    /// its own deadline, and a stream may be silent indefinitely.
    fn progress_deadline(&self, attempt: &Attempt) -> Option<(Instant, Fault)> {
        let timeouts = &self.upstream.config.timeouts;
        let (timeout, fault) = if self.request.client.is_grpc {
            return None;
        } else if self.has_passed_close() || attempt.phase == Phase::Closed {
            (timeouts.idle.min(timeouts.response), Fault::Idle)
        } else if attempt.phase < Phase::Body && !self.waits_for_client(attempt) {
            (timeouts.response, Fault::Timeout)
        } else {
            (timeouts.idle, Fault::Idle)
        };
        Some((self.progressed + timeout, fault))
    }

    /// Waits for the next timer, and acts on it. `Ok`: the attempt continues.
    pub(super) fn poll_timers(
        &mut self,
        attempt: &mut Attempt,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Stop>> {
        if let Some(closing) = &mut attempt.closing
            && let Poll::Ready(fault) = closing.as_mut().poll(cx)
        {
            attempt.closing = None;
            return Poll::Ready(Err(Stop::Expired(fault)));
        }
        let watch = attempt.closing.is_none().then(|| (attempt.begun + WATCH_DELAY, Event::Watch));
        let is_http2 = matches!(attempt.instance, EndpointPeer::Http2(_));
        let half_close = match self.half_close {
            // HTTP/2 has no half-close, so the stream is cancelled. Not while the response flows: the
            // next write shows whether the client is gone.
            HalfClose::Due(_) if is_http2 && attempt.download.waits_for_receiver => None,
            HalfClose::Due(at) if is_http2 && attempt.phase == Phase::Body => {
                Some((at.max(self.progressed + HALF_CLOSE_DELAY), Event::HalfClose))
            }
            HalfClose::Due(at) => Some((at, Event::HalfClose)),
            HalfClose::No | HalfClose::Passed => None,
        };
        let next = earlier(watch, half_close);
        let next = earlier(next, attempt.holds_upload_until.map(|at| (at, Event::Upload)));
        let next = earlier(next, attempt.deadline.map(|at| (at, Event::Expiry(Fault::TryTimeout))));
        let stalled = self.progress_deadline(attempt).map(|(at, fault)| (at, Event::Expiry(fault)));
        let Some((at, event)) = earlier(next, stalled) else { return Poll::Pending };
        ready!(self.timer.poll_past(cx, at));
        match event {
            Event::Expiry(fault) => return Poll::Ready(Err(Stop::Expired(fault))),
            Event::Upload => attempt.holds_upload_until = None,
            Event::Watch => {
                // A frozen instance never responds, so its share has to shrink before that.
                if attempt.phase < Phase::Body {
                    let waited = self.waited(attempt);
                    self.upstream.record_no_response(
                        &attempt.picked.target,
                        waited,
                        Outcome::Neutral,
                    );
                }
                let upstream = self.upstream.clone();
                let target = attempt.picked.target.clone();
                let begun = attempt.begun;
                attempt.closing =
                    Some(Box::pin(async move { upstream.closing(&target, begun).await }));
            }
            Event::HalfClose if is_http2 => return Poll::Ready(Err(Stop::Client(Break::Closed))),
            Event::HalfClose => {
                ready!(attempt.instance.peer().poll_shutdown(cx));
                self.half_close = HalfClose::Passed;
            }
        }
        Poll::Ready(Ok(()))
    }
}

type Due = Option<(Instant, Event)>;

/// Returns the event that is due sooner, or `first` if both are due at the same time.
fn earlier(first: Due, second: Due) -> Due {
    match (&first, &second) {
        (Some((first_at, _)), Some((second_at, _))) if second_at < first_at => second,
        _ => first.or(second),
    }
}

enum Event {
    /// The attempt has lasted for [`WATCH_DELAY`].
    Watch,
    HalfClose,
    /// The rest of the body may be sent.
    Upload,
    Expiry(Fault),
}
