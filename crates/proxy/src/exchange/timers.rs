//! The timeouts and delays of an attempt, which share one timer.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::endpoint_peer::EndpointPeer;
use super::{Attempt, Exchange, HALF_CLOSE_DELAY, HalfClose, Phase, Stop};
use crate::message::Break;
use crate::message::repeatable::Repeatable;
use crate::policy::Fault;
use crate::transport::dark_host::retransmissions;

/// Nearly all requests end within this time. Only longer ones watch for the end of their instance
/// and of the upstream.
const WATCH_DELAY: Duration = Duration::from_millis(500);
/// The intervals between the checks of the instance's host, while the kernel retransmits and while it
/// does not.
const DOUBTFUL_HOST_INTERVAL: Duration = Duration::from_millis(500);
const HOST_INTERVAL: Duration = Duration::from_secs(5);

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
            // Unless the request is retried now, it goes on waiting.
            attempt.closing = (fault == Fault::Silent).then(|| self.watch_instance(attempt));
            let is_outdated = fault == Fault::Silent && attempt.phase >= Phase::Body;
            return Poll::Ready(if is_outdated { Ok(()) } else { Err(Stop::Expired(fault)) });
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
        let watch = watch.or(attempt.host_check.map(|at| (at, Event::HostCheck)));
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
                if attempt.phase < Phase::Body {
                    // A new connection may only wait in the full accept queue of a busy app.
                    let is_pooled = attempt.is_reused && !is_http2;
                    attempt.host_check = is_pooled.then(|| attempt.begun + HOST_INTERVAL);
                    // The instance owes no answer to a request that it has not got in full.
                    if !attempt.is_uploaded() && attempt.upload.waits_for_sender {
                        attempt.picked.target.load.silence.withdraw_call();
                    }
                }
                attempt.closing = Some(self.watch_instance(attempt));
            }
            Event::HostCheck => self.check_host(attempt)?,
            Event::HalfClose if is_http2 => return Poll::Ready(Err(Stop::Client(Break::Closed))),
            Event::HalfClose => {
                ready!(attempt.instance.peer().poll_shutdown(cx));
                self.half_close = HalfClose::Passed;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns a future that completes when the attempt has to end, or should be retried.
    fn watch_instance(&self, attempt: &Attempt) -> BoxFuture<'static, Fault> {
        let (upstream, target) = (self.upstream.clone(), attempt.picked.target.clone());
        let may_retry = self.request.repeatable == Repeatable::Safe
            && !self.request.key.is_session
            && attempt.phase < Phase::Body;
        let (begun, sent) = (attempt.begun, attempt.picked.at);
        Box::pin(async move {
            tokio::select! {
                biased;
                fault = upstream.closing(&target, begun) => fault,
                () = upstream.until_hopeless(&target, sent), if may_retry => Fault::Silent,
            }
        })
    }

    /// Fails if the host of an HTTP/1 instance has gone dark. An HTTP/2 connection checks its own.
    fn check_host(&self, attempt: &mut Attempt) -> Result<(), Stop> {
        let EndpointPeer::Http1(peer) = &attempt.instance else { return Ok(()) };
        let count = peer.socket.stream.tcp().map_or(0, retransmissions);
        let interval = if count > 0 { DOUBTFUL_HOST_INTERVAL } else { HOST_INTERVAL };
        attempt.host_check = Some(Instant::now() + interval);
        let has_working_peer = || self.upstream.has_working_peer(&attempt.picked.target);
        if !attempt.host_watch.is_dark(count, has_working_peer) {
            return Ok(());
        }
        // Otherwise the kernel would still deliver the request after its failure.
        peer.socket.stream.reset_at_end();
        attempt.pool().clear_idle();
        Err(Stop::Instance(Break::Failed("its host does not acknowledge the request".to_owned())))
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
    HostCheck,
    HalfClose,
    /// The rest of the body may be sent.
    Upload,
    Expiry(Fault),
}
