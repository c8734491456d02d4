//! Tries instances until one responds, as the policy allows.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use h2::Reason;
use tokio::time::Instant;

use super::Caller;
use super::retry_state::{Attempts, NextAttempt};
use crate::exchange::endpoint_peer::EndpointPeer;
use crate::exchange::http2::Http2Peer;
use crate::exchange::{Attempt, Exchange, PROMPT_CLOSE, Stop};
use crate::message::failure::{self, Failure};
use crate::message::head::{Response, Version};
use crate::message::{Break, grpc};
use crate::policy::{self, Fault, Outcome};
use crate::transport::connect::ConnectError;
use crate::upstream::Preference;
use crate::upstream::endpoint::EndpointTarget;
use crate::upstream::pool::Pool;
use crate::upstream::queue::PickedInstance;
use crate::upstream::route::Route;
use crate::upstream::versions::Versions;

/// Why a request has no response from an instance.
pub(super) enum NoResponse {
    Failure(Failure),
    /// The instance has reset the stream, and the client can see the same.
    StreamReset(Reason),
    ClientGone(Break),
}

impl From<Failure> for NoResponse {
    fn from(failure: Failure) -> NoResponse {
        NoResponse::Failure(failure)
    }
}

/// Returns the attempt whose response the client gets, with the head of that response.
pub(super) async fn find_response(
    exchange: &mut Exchange<'_>,
    caller: &Caller,
) -> Result<(Box<Attempt>, Response), NoResponse> {
    let request = exchange.request;
    let preference = Preference { key: request.key.hash, repeatable: request.repeatable };
    let mut attempts = Attempts::new(exchange.upstream, preference);
    let pinned = caller.private_pools.target(exchange.upstream);
    let is_private = pinned.is_some() || request.authenticates_connection;
    if let Some(target) = pinned {
        attempts.pin(target);
    }
    let mut search = Search { exchange, caller, attempts, is_private, last_response: None };
    match search.run().await {
        Err(gone @ NoResponse::ClientGone(_)) => Err(gone),
        Err(error) => search.last_response.ok_or(error),
        found => found,
    }
}

struct Search<'s, 'x> {
    exchange: &'s mut Exchange<'x>,
    caller: &'s Caller,
    attempts: Attempts,
    /// The request must use a connection that only its client uses.
    is_private: bool,
    /// A response that caused a retry. The client gets it if no other response comes.
    last_response: Option<(Box<Attempt>, Response)>,
}

impl Search<'_, '_> {
    async fn run(&mut self) -> Result<(Box<Attempt>, Response), NoResponse> {
        let mut same_instance = None;
        let mut is_first = true;
        let arrived = self.exchange.progressed;
        loop {
            let picked = match same_instance.take() {
                Some(picked) => picked,
                None => unless_gone(self.exchange, pin!(self.attempts.next())).await??,
            };
            let Some(mut attempt) = self.begin(picked).await? else { continue };
            // The wait for an instance is not the instance's time.
            if std::mem::take(&mut is_first) {
                self.exchange.progressed = attempt.begun;
            }
            let next = loop {
                match self.exchange.response(&mut attempt).await {
                    Ok(response) if !self.is_retried(&mut attempt, &response) => {
                        return Ok((attempt, response));
                    }
                    Ok(response) => {
                        attempt.set_aside();
                        self.last_response = Some((attempt, response));
                        break None;
                    }
                    Err(stop) => match self.recover(&mut attempt, stop) {
                        Ok(Some(NextAttempt::SameInstance)) => break Some(attempt.picked),
                        Ok(Some(NextAttempt::OtherInstance)) => break None,
                        Ok(None) => {}
                        Err(error) => {
                            let upstream = self.exchange.upstream;
                            if matches!(error, NoResponse::ClientGone(_)) {
                                self.exchange.count_cancelled(&attempt, arrived);
                                if upstream.is_limited() {
                                    attempt.await_instance(upstream.config.timeouts.response);
                                }
                            }
                            return Err(error);
                        }
                    },
                }
            };
            same_instance = next;
            self.exchange.body.rewind();
        }
    }

    /// Sends the head of the request to an instance. Returns none if that cannot be connected to.
    async fn begin(&mut self, picked: PickedInstance) -> Result<Option<Box<Attempt>>, NoResponse> {
        let Exchange { upstream, request, .. } = *self.exchange;
        let target = &picked.target;
        let private_pool =
            self.is_private.then(|| self.caller.private_pools.pool(upstream, target));
        let route = Route { upstream, target, client: &self.caller.addr };
        target.load.silence.record_call(picked.at);
        match self.open(route, private_pool.as_deref().unwrap_or(&target.pool)).await? {
            Ok(instance) => {
                // If the instance supports only HTTP/2, it says so within a round trip.
                let may_be_http2_only = request.has_body && is_unproven_http1(&instance.0, target);
                let mut attempt = Box::new(Attempt::new(picked, instance, private_pool, request));
                attempt.deadline =
                    upstream.config.timeouts.attempt.map(|time| attempt.begun + time);
                let hold_time = upstream.config.timeouts.connect / 4;
                attempt.holds_upload_until = may_be_http2_only.then(|| attempt.begun + hold_time);
                Ok(Some(attempt))
            }
            Err(error) => {
                self.attempts.give_up(target, error.reason);
                Ok(None)
            }
        }
    }

    /// Returns the instance's side of a new attempt, and whether its connection was open before.
    async fn open(
        &mut self,
        route: Route<'_>,
        pool: &Pool,
    ) -> Result<Result<(EndpointPeer, bool), ConnectError>, NoResponse> {
        let Exchange { upstream, request, .. } = *self.exchange;
        if let Some(max_age) = upstream.config.timeouts.max_age {
            route.target.pool.renew(max_age);
        }
        let is_secure = upstream.config.tls.is_some();
        let (rules, endpoint) = (&upstream.config.headers, &route.target.endpoint);
        let http1 = |stream| {
            let head = request.head.to_http1();
            EndpointPeer::http1(stream, &rules.apply(&head, endpoint, is_secure), request)
        };
        // The second round follows if TLS has shown that the instance supports only HTTP/2.
        for _ in 0..2 {
            let versions = *route.target.versions.lock();
            if versions.tries_http2(request) {
                let lease = pin!(route.lease_http2(pool, request.client.is_grpc));
                match unless_gone(self.exchange, lease).await? {
                    Ok(Some((lease, is_reused))) => {
                        let head = rules.apply(&request.head, endpoint, is_secure);
                        let peer = Http2Peer::of_instance(lease, &head, request, upstream)?;
                        return Ok(Ok((EndpointPeer::Http2(peer), is_reused)));
                    }
                    Ok(None) => {}
                    Err(error) => return Ok(Err(error)),
                }
            }
            // A private connection is worth the risk of being stale: it is authenticated.
            let max_idle_time = policy::max_idle_time(request.repeatable, upstream.config.retries)
                .filter(|_| !self.is_private);
            if let Some(stream) = pool.take(max_idle_time) {
                return Ok(Ok((http1(stream), true)));
            }
            poll_fn(|cx| Poll::Ready(check_client(self.exchange.client.poll_closed(cx)))).await?;
            // Not cancelled with the request: impatient clients would hide an unreachable host.
            let (mut connecting, mut watch) =
                (Box::pin(route.connect_http1()), CloseWatch::default());
            let connected = poll_fn(|cx| {
                let connected = connecting.as_mut().poll(cx);
                if connected.is_pending() {
                    let _ = watch.poll_closed(self.exchange, cx);
                }
                connected
            });
            match connected.await {
                Ok(Some(stream)) => return Ok(Ok((http1(stream), false))),
                Ok(None) => {}
                Err(error) => return Ok(Err(error)),
            }
        }
        let reason = "it supports neither HTTP/1.1 nor HTTP/2";
        upstream.record_unreachable(route.target, reason);
        Ok(Err(ConnectError::unreachable(reason.to_owned())))
    }

    /// Records a response. Returns whether another instance is tried instead of passing it on.
    fn is_retried(&mut self, attempt: &mut Attempt, response: &Response) -> bool {
        let exchange = &*self.exchange;
        let is_grpc_end = exchange.request.client.is_grpc && !response.has_body;
        let grpc_status = if is_grpc_end { grpc::status(&response.head) } else { None };
        let outcome = match Outcome::of_status(response.status) {
            Outcome::Bad if exchange.has_passed_close() || exchange.has_client_stalled(attempt) => {
                Outcome::Neutral
            }
            // One client that triggers a bug must not send all others to the fallback.
            Outcome::Bad
                if !(502..=504).contains(&response.status)
                    && exchange.upstream.ejection_needs_fallback(&attempt.picked.target) =>
            {
                Outcome::Tolerated
            }
            Outcome::Good if response.has_body => Outcome::Open,
            Outcome::Good => grpc_status.map_or(Outcome::Good, Outcome::of_grpc_status),
            outcome => outcome,
        };
        let target = &attempt.picked.target;
        if matches!(attempt.instance, EndpointPeer::Http1(_)) {
            target.has_served_http1.store(true, Ordering::Relaxed);
            let mut versions = target.versions.lock();
            *versions = versions.after_http1_response();
        } else {
            target.http2_responses.fetch_add(1, Ordering::Relaxed);
        }
        let outcome = exchange.discount(attempt, outcome);
        let latency = exchange.waited(attempt);
        attempt.responded = (exchange.upstream.record_response(target, latency, outcome), latency);
        // Another instance would not know the session.
        if exchange.request.key.is_session
            || !exchange.upstream.config.retry_on.has_status(response.status, grpc_status)
        {
            return false;
        }
        let status = grpc_status.map_or_else(|| response.status.to_string(), str::to_owned);
        let reason = format!("it responded with {status}");
        retry(&mut self.attempts, exchange, target, (Fault::Unavailable, &reason)).is_some()
    }

    /// Decides what follows an attempt that has stopped without a response. Returns none if it
    /// keeps waiting.
    fn recover(
        &mut self,
        attempt: &mut Attempt,
        stop: Stop,
    ) -> Result<Option<NextAttempt>, NoResponse> {
        let exchange = &*self.exchange;
        let upstream = exchange.upstream;
        let target = attempt.picked.target.clone();
        let waited = exchange.waited(attempt);
        let (fault, reason) = match &stop {
            Stop::Client(cause) => {
                attempt.instance.abort(cause);
                target.load.silence.record_cancellation(waited);
                upstream.record_no_response(&target, waited, Outcome::Neutral);
                return Err(match cause {
                    Break::Malformed(reason) => Failure::Malformed(reason).into(),
                    _ => NoResponse::ClientGone(cause.clone()),
                });
            }
            Stop::Instance(cause) => {
                // A definite answer is no silence, and the ejection decides about it. But even a
                // deadlocked app may follow the close of its client.
                if !exchange.has_passed_close() {
                    target.load.silence.record_life();
                }
                (exchange.fault(attempt, cause), cause.to_string())
            }
            Stop::Expired(fault) => (*fault, fault.description().to_owned()),
        };
        if matches!(stop, Stop::Instance(Break::Http2Only)) {
            *target.versions.lock() = Versions::Http2Only;
        } else if fault == Fault::Dropped && is_unproven_http1(&attempt.instance, &target) {
            let mut versions = target.versions.lock();
            *versions = versions.after_http1_drop();
        } else if matches!(fault, Fault::Stale | Fault::Unprocessed) {
            attempt.pool().clear_idle();
        }
        // The time of an upload is not the instance's.
        if fault == Fault::TryTimeout
            && exchange.request.has_body
            && let Some(limit) = upstream.config.timeouts.attempt
            && (waited < limit || !exchange.body.is_read && exchange.request.client.is_grpc)
        {
            attempt.deadline = Some(Instant::now() + limit.checked_sub(waited).unwrap_or(limit));
            return Ok(None);
        }
        let next = retry(&mut self.attempts, exchange, &target, (fault, &reason));
        if fault == Fault::TryTimeout && next.is_none() {
            attempt.deadline = None;
            return Ok(None);
        }
        if fault == Fault::Silent && next.is_none() {
            return Ok(None);
        }
        // `timeout` is for all attempts together, so a retry may have had little of it.
        let was_hurried = fault == Fault::Timeout && waited < upstream.config.timeouts.response;
        let outcome = if was_hurried {
            Outcome::Neutral
        } else {
            exchange.discount(attempt, fault.outcome())
        };
        upstream.record_no_response(&target, waited, outcome);
        if next.is_some() {
            return Ok(next);
        }
        let address = target.address();
        Err(match (stop, fault) {
            (Stop::Instance(cause), _) if exchange.has_passed_close() => {
                NoResponse::ClientGone(cause)
            }
            (Stop::Instance(Break::StreamReset(code)), _)
                if exchange.request.client.version == Version::Http2 =>
            {
                NoResponse::StreamReset(code)
            }
            (_, Fault::Idle) if !exchange.has_passed_close() => Failure::ClientIdle.into(),
            (_, Fault::Timeout | Fault::Idle) => {
                Failure::Slow { address, after: upstream.config.timeouts.response }.into()
            }
            _ => Failure::NoResponse(failure::Attempt { address, reason }).into(),
        })
    }
}

/// Decides whether the request is sent again, as far as its body allows that.
fn retry(
    attempts: &mut Attempts,
    exchange: &Exchange<'_>,
    target: &Arc<EndpointTarget>,
    fault: (Fault, &str),
) -> Option<NextAttempt> {
    if !exchange.body.can_rewind() {
        return None;
    }
    if exchange.body.is_too_large_to_retry() {
        attempts.forbid_repeats();
    }
    attempts.retry(target, fault, exchange.has_client_closed())
}

/// Returns whether this is HTTP/1 to an instance that has never answered in it.
fn is_unproven_http1(instance: &EndpointPeer, target: &EndpointTarget) -> bool {
    matches!(instance, EndpointPeer::Http1(_)) && !target.has_served_http1.load(Ordering::Relaxed)
}

/// Fails if the client has cancelled its request. A half-close is no cancellation.
fn check_client(closed: Poll<Break>) -> Result<(), NoResponse> {
    match closed {
        Poll::Ready(Break::Closed) | Poll::Pending => Ok(()),
        Poll::Ready(cause) => Err(NoResponse::ClientGone(cause)),
    }
}

/// Watches a client while its request waits for an instance or a connection.
#[derive(Default)]
struct CloseWatch {
    since: Option<Instant>,
    has_seen_close: bool,
}

impl CloseWatch {
    /// Waits for the client's close, and counts the request as abandoned if that follows a wait.
    fn poll_closed(&mut self, exchange: &mut Exchange<'_>, cx: &mut Context<'_>) -> Poll<Break> {
        let since = *self.since.get_or_insert_with(Instant::now);
        let cause = ready!(exchange.client.poll_closed(cx));
        if !std::mem::replace(&mut self.has_seen_close, true) && since.elapsed() > PROMPT_CLOSE {
            exchange.count_abandoned();
        }
        Poll::Ready(cause)
    }
}

/// Waits for a future, unless the client cancels its request. The caller pins the future, which
/// would otherwise be stored twice.
async fn unless_gone<F: Future>(
    exchange: &mut Exchange<'_>,
    mut future: Pin<&mut F>,
) -> Result<F::Output, NoResponse> {
    let mut watch = CloseWatch::default();
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        check_client(watch.poll_closed(exchange, cx))?;
        Poll::Pending
    })
    .await
}
