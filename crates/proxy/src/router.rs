//! Forwards one HTTP request of any version: makes attempts until one has a response, and reports
//! how it ended.

mod report;
mod retry_loop;
pub(crate) mod retry_state;
pub(crate) mod tcp;
pub(crate) mod traced;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use h2::Reason;
use http::HeaderValue;
use tokio::time::{Instant, timeout};

use crate::balance::Policy;
use crate::exchange::endpoint_peer::EndpointPeer;
use crate::exchange::transfer::Transfer;
use crate::exchange::tunnel::Tunnel;
use crate::exchange::{Attempt, Exchange, Stop};
use crate::message::failure::Failure;
use crate::message::head::{Hop, Recipient, Request, Response, Trailers, Version, to_value};
use crate::message::repeatable::Repeatable;
use crate::message::{Break, Client, Frame, grpc};
use crate::policy::Outcome;
use crate::transport::connect::ClientAddr;
use crate::transport::idle_timeout::Timer;
use crate::upstream::Upstream;
use crate::upstream::pool::PrivatePools;
use report::Report;
use retry_loop::{NoResponse, find_response};

/// What all requests of one client connection share.
pub(crate) struct Caller {
    pub addr: ClientAddr,
    addr_text: HeaderValue,
    is_secure: bool,
    private_pools: PrivatePools,
}

impl Caller {
    pub(crate) fn new(addr: ClientAddr, is_secure: bool) -> Caller {
        let addr_text = to_value(addr.client.ip().to_canonical().to_string());
        Caller { addr, addr_text, is_secure, private_pools: PrivatePools::default() }
    }

    pub(crate) fn hop<'u>(&self, upstream: &'u Upstream) -> Hop<'u> {
        let config = &upstream.config;
        Hop {
            client: self.addr.client.ip().to_canonical(),
            client_text: self.addr_text.clone(),
            service: &config.service,
            via: &upstream.via,
            is_secure: self.is_secure,
            hash_on: (config.balance == Policy::RingHash).then_some(&config.hash_on),
        }
    }
}

/// How a request has ended for its client.
pub(crate) enum End {
    /// The client has a complete response, from the instance or from the proxy.
    Complete,
    /// Both ends have switched to another protocol.
    Upgraded(Box<Tunnel>),
    /// The client has to see this break, instead of a response or the rest of one.
    Aborted(Break),
}

pub(crate) async fn forward(
    upstream: &Arc<Upstream>,
    caller: &Caller,
    request: &mut Request,
    client: &mut dyn Client,
    timer: &mut Timer,
) -> End {
    upstream.place_new_session(&mut request.key);
    if request.repeatable != Repeatable::Safe && upstream.config.retry_on.covers(request) {
        request.repeatable = Repeatable::Safe;
    }
    let request = &*request;
    let mut exchange = Exchange::new(upstream, request, client, timer);
    let report = Report { upstream, caller, request: Some(request), begun: exchange.progressed };
    match find_response(&mut exchange, caller).await {
        Ok((attempt, response)) => pass_response(&mut exchange, attempt, response, &report).await,
        Err(NoResponse::Failure(failure)) => {
            // The next request can be found only if this one was read to its end.
            let keep_alive = request.client.keep_alive && exchange.body.is_read;
            let recipient = Recipient { keep_alive, ..request.client };
            if !exchange.is_counted() {
                upstream.record_failure(&failure);
            }
            Box::pin(send_failure(&report, &failure, recipient, exchange.client)).await
        }
        Err(NoResponse::StreamReset(code)) => {
            exchange.count_error(&Break::StreamReset(code));
            report.response(502, None);
            report.log(502, None);
            if request.client.is_grpc {
                report.grpc_status(grpc::name(grpc::code_of_reset(code)));
            }
            End::Aborted(Break::StreamReset(code))
        }
        Err(NoResponse::ClientGone(cause)) => {
            exchange.count_abandoned();
            End::Aborted(cause)
        }
    }
}

/// Responds with the reason why a request cannot be forwarded at all.
pub(crate) async fn reject(
    upstream: &Upstream,
    caller: &Caller,
    failure: &Failure,
    recipient: Recipient,
    client: &mut dyn Client,
) -> End {
    let report = Report { upstream, caller, request: None, begun: Instant::now() };
    upstream.record_failure(failure);
    send_failure(&report, failure, recipient, client).await
}

async fn send_failure(
    report: &Report<'_>,
    failure: &Failure,
    recipient: Recipient,
    client: &mut dyn Client,
) -> End {
    report.failure(failure, recipient.is_grpc);
    let (response, body) =
        failure.response(&report.upstream.label, &report.upstream.via.name, recipient);
    let frame = response.has_body.then_some(Frame::Last(body));
    match client.push_head(response) {
        Ok(()) => send_last(report.upstream, frame, client).await,
        Err(cause) => End::Aborted(cause),
    }
}

/// Ends the client's response, with a frame of the proxy's own if there is one.
async fn send_last(upstream: &Upstream, mut frame: Option<Frame>, client: &mut dyn Client) -> End {
    let mut transfer = Transfer::new(frame.is_some());
    let mut next_frame = |_: &mut Context<'_>| Poll::Ready(frame.take().ok_or(Break::Closed));
    let sending = poll_fn(|cx| transfer.poll(cx, &mut next_frame, client));
    match timeout(upstream.config.timeouts.head, sending).await {
        Ok(Ok(())) => End::Complete,
        Ok(Err(_)) | Err(_) => End::Aborted(Break::Closed),
    }
}

/// Passes the instance's response to the client, and the rest of the request to the instance.
async fn pass_response(
    exchange: &mut Exchange<'_>,
    mut attempt: Box<Attempt>,
    response: Response,
    report: &Report<'_>,
) -> End {
    let Response { status, reusable, idle_timeout, has_body, .. } = response;
    let is_grpc = exchange.request.client.is_grpc && response.is_grpc && status == 200;
    let is_open = has_body && Outcome::of_status(status) == Outcome::Good;
    let head_status = if is_grpc && !has_body { grpc::status(&response.head) } else { None };
    report.response(status, Some(&attempt.picked.target));
    // The client has also waited for the earlier attempts.
    let (now, latency) = attempt.responded;
    exchange.count_response(now, latency + (attempt.begun - report.begun));
    if status >= 500 {
        exchange.count_error(&format_args!("an instance responded with {status}"));
    }
    let delivered = exchange.deliver(&mut attempt, response).await;
    report.log(status, Some(&attempt.picked.target));

    let upstream = exchange.upstream;
    let grpc_status = match delivered {
        Ok(trailer_status) => trailer_status.or(head_status),
        Err(stop) => {
            if let Stop::Instance(cause) = &stop
                && is_open
            {
                let outcome =
                    exchange.discount(&attempt, exchange.fault(&attempt, cause).outcome());
                upstream.record_outcome(&attempt.picked.target, outcome);
            }
            return Box::pin(abort(exchange, attempt, stop, is_grpc, report)).await;
        }
    };
    if let Some(status) = grpc_status {
        report.grpc_status(status);
        if grpc::is_server_error(status) {
            exchange.count_error(&format_args!("an instance responded with {status}"));
        }
    }
    if is_open {
        let outcome = grpc_status.map_or(Outcome::Good, Outcome::of_grpc_status);
        upstream.record_outcome(&attempt.picked.target, exchange.discount(&attempt, outcome));
    }
    match exchange.finish_upload(&mut attempt).await {
        Ok(()) => {}
        Err(Stop::Client(cause)) => {
            attempt.instance.abort(&cause);
            return End::Aborted(cause);
        }
        Err(Stop::Instance(cause)) => return end_refused_upload(status, cause, exchange.request),
        Err(Stop::Expired(_)) => {
            return end_refused_upload(status, Break::Closed, exchange.request);
        }
    }
    if status == 101 {
        let Attempt { picked, instance: EndpointPeer::Http1(peer), .. } = *attempt else {
            return End::Aborted(Break::Closed);
        };
        let tunnel = Tunnel::new(upstream.clone(), picked, peer.socket);
        return End::Upgraded(Box::new(tunnel));
    }
    if reusable && !exchange.has_passed_close() {
        attempt.recycle(exchange.progressed, idle_timeout);
    }
    End::Complete
}

/// Decides how a client that has its response learns that the rest of its body did not arrive.
fn end_refused_upload(status: u16, cause: Break, request: &Request) -> End {
    match cause {
        // The response says so, and a reset might keep the client from reading it.
        _ if status >= 300 => End::Complete,
        // The instance has declined the rest (RFC 9113, section 8.1).
        Break::StreamReset(Reason::NO_ERROR) => End::Complete,
        Break::StreamReset(_) => End::Aborted(cause),
        // Its stream is reset if it does not end soon.
        _ if request.client.version == Version::Http2 => End::Complete,
        _ => End::Aborted(Break::Failed(cause.to_string())),
    }
}

/// Ends a response that cannot be completed, so that the client sees what a direct connection would
/// have shown it.
async fn abort(
    exchange: &mut Exchange<'_>,
    mut attempt: Box<Attempt>,
    stop: Stop,
    is_grpc: bool,
    report: &Report<'_>,
) -> End {
    let (cause, reason) = match stop {
        Stop::Client(cause) => {
            // A client may leave a stream or a download whenever it likes.
            if is_grpc && grpc::is_past_deadline(&exchange.request.head, report.begun.elapsed()) {
                exchange.count_error(&"the call has reached its client's deadline");
            }
            attempt.instance.abort(&cause);
            return End::Aborted(cause);
        }
        Stop::Instance(cause) => (cause.clone(), cause.to_string()),
        Stop::Expired(fault) => (Break::Closed, fault.description().to_owned()),
    };
    if !exchange.has_passed_close() {
        exchange.count_error(&format_args!("the response is incomplete: {reason}"));
    }
    let service = &exchange.upstream.label;
    let instance = attempt.picked.target.address();
    drop(attempt);
    tracing::debug!(%service, %instance, %reason, "response not completed");
    if !is_grpc {
        return End::Aborted(cause);
    }
    if let Break::StreamReset(code) = cause {
        report.grpc_status(grpc::name(grpc::code_of_reset(code)));
        return End::Aborted(cause);
    }
    // A lost connection is UNAVAILABLE, on which clients reconnect. A reset would be INTERNAL.
    report.grpc_status(grpc::name(grpc::UNAVAILABLE));
    let text = format!("remora: service {service}: the call to {instance} has ended: {reason}");
    let fields = grpc::status_fields(grpc::UNAVAILABLE, &text);
    let trailers = Trailers::new(fields.iter().map(|(name, value)| (*name, value.as_bytes())));
    send_last(exchange.upstream, Some(Frame::Trailers(trailers)), exchange.client).await
}
