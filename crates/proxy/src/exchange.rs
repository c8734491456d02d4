//! Moves the messages of one attempt in both directions at the same time.

pub(crate) mod convert;
pub(crate) mod endpoint_peer;
pub(crate) mod http1;
pub(crate) mod http2;
mod tally;
mod timers;
pub(crate) mod transfer;
pub(crate) mod tunnel;
pub(crate) mod turns;
mod unread;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use crate::message::body::Framing;
use crate::message::head::{Request, Response, ResponseContext, Version};
use crate::message::repeatable::Repeatable;
use crate::message::{Break, Client, Frame, Peer, grpc};
use crate::policy::{Fault, Outcome, Stage};
use crate::transport::dark_host::HostWatch;
use crate::transport::idle_timeout::Timer;
use crate::upstream::Upstream;
use crate::upstream::pool::Pool;
use crate::upstream::queue::PickedInstance;
use endpoint_peer::EndpointPeer;
use tally::Tally;
use transfer::{RequestBody, Transfer, TransferError};

/// Delay before a client's half-close is passed on to the instance. Many servers treat a half-close
/// as a disconnect. But busybox' wget and `nc -N`, for example, only mean that the request is
/// complete.
const HALF_CLOSE_DELAY: Duration = Duration::from_secs(1);
/// A client that half-closes because its request is complete does so within this time. A later close
/// means that it has given up.
pub(crate) const PROMPT_CLOSE: Duration = Duration::from_millis(50);
/// A client that keeps an instance waiting for this long in total may trigger a timeout there.
/// A shorter pause of either end is no stall.
const STALL_TIME: Duration = Duration::from_secs(1);

/// The state of a request that outlasts its attempts.
pub(crate) struct Exchange<'x> {
    pub upstream: &'x Arc<Upstream>,
    pub request: &'x Request,
    pub client: &'x mut dyn Client,
    pub body: RequestBody,
    /// When a frame or a head last moved.
    pub progressed: Instant,
    timer: &'x mut Timer,
    half_close: HalfClose,
    /// The total time for which the instance had to wait for the client.
    client_delay: Duration,
    tally: Tally,
}

/// An HTTP/1 client's close of its sending side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HalfClose {
    No,
    /// It is passed on to the instance at this time.
    Due(Instant),
    Passed,
}

/// One attempt to forward a request. It is large, so it is passed around in a box.
pub(crate) struct Attempt {
    pub picked: PickedInstance,
    pub instance: EndpointPeer,
    /// The client's own pool, if the connection must not be shared.
    private_pool: Option<Arc<Pool>>,
    /// The connection was open before this attempt.
    is_reused: bool,
    pub begun: Instant,
    /// The end of `try_timeout`.
    pub deadline: Option<Instant>,
    /// Until this time, no more of the body is sent than can be sent again.
    pub holds_upload_until: Option<Instant>,
    upload: Transfer,
    upload_state: UploadState,
    download: Transfer,
    phase: Phase,
    /// The response has declared the length of its body.
    has_response_length: bool,
    /// The instance has rejected the request, or responded before it was sent completely.
    may_have_unread_body: bool,
    /// Completes when the attempt has to end, or should be retried.
    closing: Option<BoxFuture<'static, Fault>>,
    /// When to ask the kernel whether the instance's host has acknowledged the request.
    host_check: Option<Instant>,
    host_watch: HostWatch,
    /// When the response began, on the upstream's clock, and how long the instance took for it.
    pub responded: (Duration, Duration),
}

#[derive(PartialEq, Eq)]
enum UploadState {
    Running,
    Complete,
    /// The instance takes no more of it.
    Refused(Break),
    /// The client has closed its side before the end.
    Truncated,
}

/// How far the instance's response has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Phase {
    Waiting,
    /// It has sent an interim response.
    Informed,
    /// It has sent `100 Continue`.
    Continued,
    Body,
    Complete,
    /// The response is complete, and the instance has closed its sending side.
    Closed,
}

/// Why an attempt cannot continue.
pub(crate) enum Stop {
    Client(Break),
    Instance(Break),
    /// A time limit of the proxy.
    Expired(Fault),
}

impl Attempt {
    pub(crate) fn new(
        picked: PickedInstance,
        (instance, is_reused): (EndpointPeer, bool),
        private_pool: Option<Arc<Pool>>,
        request: &Request,
    ) -> Attempt {
        Attempt {
            picked,
            instance,
            private_pool,
            is_reused,
            begun: Instant::now(),
            deadline: None,
            holds_upload_until: None,
            upload: Transfer::new(request.has_body),
            upload_state: UploadState::Running,
            download: Transfer::default(),
            phase: Phase::Waiting,
            has_response_length: false,
            may_have_unread_body: false,
            closing: None,
            host_check: None,
            host_watch: HostWatch::default(),
            responded: Default::default(),
        }
    }

    fn is_uploaded(&self) -> bool {
        self.upload_state == UploadState::Complete
    }

    /// Leaves the rest of the body to another attempt. The response can still be delivered.
    pub(crate) fn set_aside(&mut self) {
        self.picked.release();
        if self.upload_state == UploadState::Running {
            self.upload_state = UploadState::Refused(Break::Closed);
        }
    }

    pub(crate) fn pool(&self) -> &Pool {
        self.private_pool.as_deref().unwrap_or(&self.picked.target.pool)
    }

    /// Keeps an HTTP/1 instance counted as busy after its client has cancelled, until it responds or
    /// closes. Most servers finish the request anyway.
    pub(crate) fn await_instance(self, max_time: Duration) {
        let is_uploaded = self.is_uploaded();
        let Attempt { picked, instance: EndpointPeer::Http1(mut peer), .. } = self else { return };
        if is_uploaded {
            tokio::spawn(timeout(max_time, async move {
                poll_fn(|cx| peer.poll_shutdown(cx)).await;
                let _ = poll_fn(|cx| peer.socket.poll_fill(cx)).await;
                drop(picked);
            }));
        }
    }

    /// Returns the HTTP/1 connection to its pool after a complete response, if it is clean.
    pub(crate) fn recycle(self: Box<Self>, now: Instant, idle_timeout: Option<Duration>) {
        // An instance may take a body that it has not read for another request. No other client
        // must get the response to that.
        let is_clean =
            self.is_uploaded() && (!self.may_have_unread_body || self.private_pool.is_some());
        let Attempt { picked, instance, private_pool, begun, .. } = *self;
        if let EndpointPeer::Http1(peer) = instance
            && is_clean
            && peer.socket.input.is_empty()
        {
            let pool = private_pool.as_deref().unwrap_or(&picked.target.pool);
            pool.put(begun..now, peer.socket.stream, idle_timeout);
        }
    }
}

impl<'x> Exchange<'x> {
    pub(crate) fn new(
        upstream: &'x Arc<Upstream>,
        request: &'x Request,
        client: &'x mut dyn Client,
        timer: &'x mut Timer,
    ) -> Exchange<'x> {
        let is_safe = request.repeatable == Repeatable::Safe;
        let max_retried = if is_safe { upstream.config.retry_on.max_body } else { 0 };
        Exchange {
            upstream,
            request,
            client,
            body: RequestBody::new(request.has_body, max_retried),
            progressed: Instant::now(),
            timer,
            half_close: HalfClose::No,
            client_delay: Duration::ZERO,
            tally: Tally::default(),
        }
    }

    /// Returns whether the client has closed its sending side, and has probably hung up.
    pub(crate) fn has_client_closed(&self) -> bool {
        self.half_close != HalfClose::No
    }

    /// Returns whether the instance has seen the client close. What it does then is no fault.
    pub(crate) fn has_passed_close(&self) -> bool {
        self.half_close == HalfClose::Passed
    }

    /// Returns for how long the attempt has waited for its instance. An upload is the client's time.
    pub(crate) fn waited(&self, attempt: &Attempt) -> Duration {
        if self.waits_for_client(attempt) {
            return Duration::ZERO;
        }
        self.progressed.max(attempt.begun).elapsed()
    }

    pub(crate) fn has_client_stalled(&self, attempt: &Attempt) -> bool {
        let current = self.waits_for_client(attempt).then(|| self.progressed.elapsed());
        self.client_delay + current.unwrap_or_default() >= STALL_TIME
    }

    /// Returns the outcome that counts. One session's errors in a row count once, so that its user
    /// cannot move the other sessions of the instance.
    pub(crate) fn discount(&self, attempt: &Attempt, outcome: Outcome) -> Outcome {
        let key = &self.request.key;
        let target = &attempt.picked.target;
        if outcome == Outcome::Bad
            && key.is_session
            && std::mem::replace(&mut *target.last_failed_session.lock(), key.hash) == key.hash
        {
            target.meter.failed(self.upstream.now());
            target.load.observe_result(false);
            return Outcome::Neutral;
        }
        outcome
    }

    /// Classifies a break on the instance's side.
    pub(crate) fn fault(&self, attempt: &Attempt, cause: &Break) -> Fault {
        if self.has_passed_close() {
            return Fault::Cancelled;
        }
        let stage = Stage {
            is_sent: attempt.instance.has_request(),
            has_response: attempt.phase > Phase::Waiting || attempt.instance.has_partial_head(),
            may_be_stale: attempt.is_reused
                && attempt.begun.elapsed() < self.upstream.config.timeouts.connect,
            has_client_stalled: self.has_client_stalled(attempt),
        };
        Fault::of_break(cause, stage)
    }

    /// Sends the request until the final response begins. Passes interim responses to the client.
    /// May be called again after `Fault::TryTimeout` and `Fault::Silent`.
    pub(crate) async fn response(&mut self, attempt: &mut Attempt) -> Result<Response, Stop> {
        self.run(attempt, |this, attempt, cx| {
            loop {
                ready!(this.client.poll_flush(cx)).map_err(Stop::Client)?;
                let context = ResponseContext {
                    request: this.request,
                    via: &this.upstream.via,
                    is_read: this.body.is_read,
                    awaits_continue: this.awaits_continue(attempt),
                };
                let read = ready!(attempt.instance.poll_response(cx, context));
                let response = read.map_err(|cause| match cause {
                    // This connection has carried HTTP/1, so the request may have been processed.
                    Break::Http2Only if attempt.is_reused => {
                        Stop::Instance(Break::Malformed("its response is not HTTP/1"))
                    }
                    cause => Stop::Instance(cause),
                })?;
                if response.is_final() {
                    let is_rejected = this.request.has_body && response.status >= 300;
                    attempt.may_have_unread_body = is_rejected || !attempt.is_uploaded();
                    return Poll::Ready(Ok(response));
                }
                attempt.download.has_progressed = true;
                // This ends a hold at the next turn.
                attempt.holds_upload_until = attempt.holds_upload_until.map(|_| attempt.begun);
                if response.status == 100 {
                    attempt.phase = Phase::Continued;
                } else if attempt.phase == Phase::Waiting {
                    attempt.phase = Phase::Informed;
                }
                if this.request.client.version != Version::Http10 {
                    this.client.push_head(response).map_err(Stop::Client)?;
                }
            }
        })
        .await
    }

    /// Sends the final response to the client. Returns the gRPC status in its trailers, if any.
    pub(crate) async fn deliver(
        &mut self,
        attempt: &mut Attempt,
        response: Response,
    ) -> Result<Option<&'static str>, Stop> {
        self.body.release();
        attempt.phase = Phase::Body;
        attempt.has_response_length = matches!(response.framing, Framing::Length(_));
        attempt.deadline = None;
        attempt.host_check = None;
        attempt.download = Transfer::new(response.has_body);
        attempt.download.has_progressed = true;
        self.client.push_head(response).map_err(Stop::Client)?;
        let mut grpc_status = None;
        self.run(attempt, |this, attempt, cx| {
            let is_grpc = this.request.client.is_grpc;
            let next_frame = |cx: &mut Context<'_>| {
                let frame = ready!(attempt.instance.peer().poll_frame(cx));
                if is_grpc && let Ok(Frame::Trailers(fields)) = &frame {
                    grpc_status = grpc::status_in_trailers(fields);
                }
                Poll::Ready(frame)
            };
            let poll = attempt.download.poll(cx, next_frame, this.client);
            if attempt.download.waits_for_receiver {
                attempt.instance.peer().read_ahead(cx);
            }
            poll.map_err(|error| match error {
                TransferError::Sender(cause) => Stop::Instance(cause),
                TransferError::Receiver(cause) => Stop::Client(cause),
            })
        })
        .await?;
        attempt.phase = Phase::Complete;
        Ok(grpc_status)
    }

    /// Sends the rest of the request after an early response, for as long as the instance takes it.
    pub(crate) async fn finish_upload(&mut self, attempt: &mut Attempt) -> Result<(), Stop> {
        if attempt.is_uploaded() {
            return Ok(());
        }
        self.run(attempt, |this, attempt, cx| {
            match &attempt.upload_state {
                UploadState::Running => {}
                UploadState::Complete | UploadState::Truncated => return Poll::Ready(Ok(())),
                UploadState::Refused(cause) => {
                    return Poll::Ready(Err(Stop::Instance(cause.clone())));
                }
            }
            if attempt.phase != Phase::Closed {
                match ready!(attempt.instance.peer().poll_closed(cx)) {
                    Break::Closed => ready!(this.client.poll_shutdown(cx)),
                    cause => return Poll::Ready(Err(Stop::Instance(cause))),
                }
                attempt.phase = Phase::Closed;
            }
            Poll::Pending
        })
        .await
    }

    /// Runs one step of the response, and the upload and the timeouts beside it.
    fn run<T>(
        &mut self,
        attempt: &mut Attempt,
        mut step: impl FnMut(&mut Self, &mut Attempt, &mut Context<'_>) -> Poll<Result<T, Stop>>,
    ) -> impl Future<Output = Result<T, Stop>> {
        poll_fn(move |cx| {
            loop {
                let waited_for_client = self.waits_for_client(attempt);
                self.advance_upload(attempt, cx)?;
                if let Poll::Ready(result) = step(self, attempt, cx) {
                    self.note_progress(attempt, waited_for_client);
                    return Poll::Ready(result);
                }
                self.watch_client(attempt, cx)?;
                self.note_progress(attempt, waited_for_client);
                ready!(self.poll_timers(attempt, cx))?;
            }
        })
    }

    fn advance_upload(&mut self, attempt: &mut Attempt, cx: &mut Context<'_>) -> Result<(), Stop> {
        let Exchange { client, body, .. } = self;
        if attempt.upload_state == UploadState::Running {
            let is_held = attempt.holds_upload_until.is_some();
            let next_frame = |cx: &mut Context<'_>| {
                if is_held && body.is_full() { Poll::Pending } else { body.poll_frame(cx, *client) }
            };
            let Poll::Ready(result) = attempt.upload.poll(cx, next_frame, attempt.instance.peer())
            else {
                if attempt.upload.waits_for_receiver {
                    client.read_ahead(cx);
                }
                return Ok(());
            };
            attempt.upload_state = match result {
                Ok(()) => UploadState::Complete,
                Err(TransferError::Sender(Break::Closed)) => {
                    self.half_close = HalfClose::Due(Instant::now());
                    UploadState::Truncated
                }
                Err(TransferError::Sender(cause))
                | Err(TransferError::Receiver(cause @ Break::Malformed(_))) => {
                    return Err(Stop::Client(cause));
                }
                // The instance may have sent a response first. Reading it will tell.
                Err(TransferError::Receiver(cause)) => UploadState::Refused(cause),
            };
        }
        if matches!(attempt.upload_state, UploadState::Refused(_)) && attempt.phase >= Phase::Body {
            // A client that reads only after it has written everything would wait forever.
            while !body.is_read && matches!(body.poll_frame(cx, *client), Poll::Ready(Ok(_))) {}
        }
        Ok(())
    }

    /// Passes a client's close or reset on to the instance.
    fn watch_client(&mut self, attempt: &mut Attempt, cx: &mut Context<'_>) -> Result<(), Stop> {
        if self.half_close != HalfClose::No {
            return Ok(());
        }
        match self.client.poll_closed(cx) {
            Poll::Ready(Break::Closed) if attempt.upload_state != UploadState::Running => {
                self.half_close = HalfClose::Due(Instant::now() + HALF_CLOSE_DELAY);
                let is_unanswered = attempt.phase < Phase::Body && !attempt.upload.has_progressed;
                if is_unanswered && self.waited(attempt) > PROMPT_CLOSE {
                    self.count_abandoned();
                    attempt.picked.target.load.silence.record_release();
                }
                self.count_if_body_stalled(attempt);
                Ok(())
            }
            Poll::Ready(Break::Closed) | Poll::Pending => Ok(()),
            Poll::Ready(cause) => {
                self.count_if_body_stalled(attempt);
                Err(Stop::Client(cause))
            }
        }
    }

    fn note_progress(&mut self, attempt: &mut Attempt, waited_for_client: bool) {
        let has_uploaded = std::mem::take(&mut attempt.upload.has_progressed);
        if std::mem::take(&mut attempt.download.has_progressed) || has_uploaded {
            let before = std::mem::replace(&mut self.progressed, Instant::now());
            if waited_for_client {
                self.client_delay += self.progressed - before;
            }
        }
    }

    fn awaits_continue(&self, attempt: &Attempt) -> bool {
        self.request.expects && !self.body.has_begun && attempt.phase < Phase::Continued
    }

    /// Returns whether the exchange stands still because the client does not send or read.
    fn waits_for_client(&self, attempt: &Attempt) -> bool {
        let is_unsent = attempt.upload_state == UploadState::Running
            && !(attempt.holds_upload_until.is_some() && self.body.is_full())
            && attempt.upload.waits_for_sender
            && !self.awaits_continue(attempt)
            // A gRPC stream may have no message to send for hours.
            && !self.request.client.is_grpc;
        is_unsent || attempt.download.waits_for_receiver
    }
}
