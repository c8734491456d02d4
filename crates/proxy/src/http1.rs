//! Serves one client connection of an HTTP upstream.
//!
//! Messages are parsed with httparse and passed on as bytes. hyper rejects request targets that
//! browsers send, and hides interim responses.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;

use crate::balance::Policy;

use super::access_log::Access;
use super::attempts::Attempts;
use super::config::Protocol;
use super::connect::{Alpn, ClientAddr};
use super::endpoint::EndpointTarget;
use super::exchange::{Exchange, ExchangeEnd};
use super::failure::Failure;
use super::head::{self, Destination, Hop, Request};
use super::http2;
use super::idle_timeout::{IdleTimeout, Timer};
use super::listener::Listener;
use super::retry::{Repeatable, Retries, Stage};
use super::socket::{HeadError, Socket, fill, read_head};
use super::stream::Stream;
use super::tcp;
use super::traced;
use super::upstream::{PickedInstance, Preference, Upstream};

/// Grace period for one more request of a recently served client, once the listener closes. The
/// response to that request announces the close. Closing at once would lose a request that is in
/// flight.
const LAST_REQUEST_GRACE: Duration = Duration::from_millis(500);

struct Client {
    socket: Socket,
    addr: ClientAddr,
    activity: IdleTimeout,
    timer: Timer,
}

/// The next step of a connection after a request.
enum Next {
    /// The client may send another one.
    Request,
    /// The rest of the client's data is read and discarded, without a response.
    End,
    /// Both ends have switched to another protocol.
    Tunnel(Arc<Upstream>, Socket, PickedInstance),
    Gone,
}

/// Serves one client until it disconnects, is idle for too long, or the listener closes. Each
/// request uses the current upstream of the listener. All that an idle connection does not need is
/// boxed, so that its task is small.
pub(super) async fn serve(listener: &Listener, stream: Stream, addr: ClientAddr) {
    let (activity, timer) = (IdleTimeout::new(), Timer::new());
    let mut client = Client { socket: Socket::new(stream), addr, activity, timer };
    // A client that has just connected should send a request soon.
    let mut most = listener.upstream.load().config.timeouts.head;
    while client.wait_for_request(most, listener).await {
        let current = listener.upstream.load_full();
        if current.config.protocol != Protocol::Http {
            return;
        }
        if client.socket.input.starts_with(http2::PREFACE_BEGIN) {
            return Box::pin(http2::serve(listener, client.socket, addr)).await;
        }
        most = current.config.timeouts.keep_alive;
        match Box::pin(client.serve(listener, &current)).await {
            Next::Request => {}
            Next::End => return Box::pin(client.socket.close(most)).await,
            Next::Tunnel(upstream, instance, picked) => {
                return Box::pin(tunnel(&upstream, &picked.target, client.socket, instance)).await;
            }
            Next::Gone => return,
        }
    }
}

/// Copies bytes in both directions after a change of protocol, for example to WebSocket. Some of
/// them have been read already.
async fn tunnel(
    upstream: &Upstream,
    target: &EndpointTarget,
    mut client: Socket,
    mut instance: Socket,
) {
    if client.stream.send(&instance.input).await.is_ok()
        && instance.stream.send(&client.input).await.is_ok()
    {
        drop((client.input, instance.input));
        tcp::join(upstream, target, client.stream, instance.stream).await;
    }
}

impl Client {
    /// Waits for the beginning of a request. Returns false if none comes.
    async fn wait_for_request(&mut self, most: Duration, listener: &Listener) -> bool {
        let Client { socket: Socket { stream, input }, activity, timer, .. } = self;
        if !input.is_empty() {
            return true;
        }
        // An idle connection has no buffer.
        *input = BytesMut::new();
        let begins = async {
            loop {
                let count = fill(stream, input).await?;
                // HTTP/2 begins with PRI, which can be told from POST and PUT then.
                if count == 0 || !b"PR".starts_with(input) {
                    return io::Result::Ok(count);
                }
            }
        };
        let ends = async {
            // A busy client never gets past this line, so its task need not watch the listener.
            timer.past(|| activity.touched() + most.min(LAST_REQUEST_GRACE)).await;
            listener.closing.or(timer.past(|| activity.touched() + most)).await;
        };
        tokio::select! {
            biased;
            read = begins => {
                activity.touch();
                matches!(read, Ok(1..))
            }
            () = ends => false,
        }
    }

    /// Reads one request and answers it.
    async fn serve(&mut self, listener: &Listener, current: &Arc<Upstream>) -> Next {
        let upstream = if current.config.is_for_every_service() {
            match self.destination(listener, current).await {
                Ok(Some((upstream, false))) => upstream,
                Ok(Some((upstream, true))) => return Box::pin(self.open_tunnel(upstream)).await,
                Ok(None) => return Next::Gone,
                Err(failure) => return self.refuse(current, &failure, None).await,
            }
        } else {
            current.clone()
        };
        let mut request = match self.request(&upstream).await {
            Ok(Some(request)) => request,
            Ok(None) => return Next::Gone,
            Err(failure) => return self.refuse(&upstream, &failure, None).await,
        };
        request.keep_alive &= !listener.closing.has_begun();
        request.span = traced::begin(&listener.tracer, &upstream.label, &mut request.head);
        match self.forward(&upstream, &request).await {
            Ok(next) => next,
            Err(failure) => self.refuse(&upstream, &failure, Some(&request)).await,
        }
    }

    /// Reads which service the next request is for. Returns its upstream, and whether the client
    /// wants a tunnel; none if it disconnects or takes too long.
    async fn destination(
        &mut self,
        listener: &Listener,
        current: &Arc<Upstream>,
    ) -> Result<Option<(Arc<Upstream>, bool)>, Failure> {
        let found = self.read(current, head::destination).await?;
        let Some(Destination { host, is_tunnel }) = found else { return Ok(None) };
        Ok(Some((listener.services.find(&host, current)?, is_tunnel)))
    }

    /// Reads a request. Returns none if the client disconnects or takes too long.
    async fn request(&mut self, upstream: &Upstream) -> Result<Option<Request>, Failure> {
        let config = &upstream.config;
        let hop = Hop {
            client: self.addr.client.ip().to_canonical(),
            service: &config.service,
            via: &upstream.via,
            is_secure: matches!(self.socket.stream, Stream::Tls(_)),
            hash_on: (config.balance == Policy::RingHash).then_some(&config.hash_on),
        };
        self.read(upstream, |input| head::request(input, &hop)).await
    }

    /// Reads from the client until `parse` returns a result for the head of a request.
    async fn read<T>(
        &mut self,
        upstream: &Upstream,
        parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, Failure>,
    ) -> Result<Option<T>, Failure> {
        let Client { socket: Socket { stream, input }, activity, timer, .. } = self;
        let end = activity.touched() + upstream.config.timeouts.head;
        let read = tokio::select! {
            biased;
            read = read_head(stream, input, activity, parse) => read,
            () = timer.past(|| end) => return Ok(None),
        };
        match read {
            Ok(found) => Ok(Some(found)),
            Err(HeadError::End(_)) => Ok(None),
            Err(HeadError::TooLarge) => Err(Failure::TooLarge),
            Err(HeadError::Malformed(failure)) => Err(failure),
        }
    }

    /// Connects the client to an instance, for any protocol.
    async fn open_tunnel(&mut self, upstream: Arc<Upstream>) -> Next {
        let preference = Preference { key: None, repeatable: Repeatable::Safe };
        let connected = Attempts::new(&upstream, &self.addr, preference).connection().await;
        let (picked, stream) = match connected {
            Ok(connected) => connected,
            Err(failure) => return self.refuse(&upstream, &failure, None).await,
        };
        upstream.meter.request(200);
        match self.socket.stream.send(b"HTTP/1.1 200 Connection established\r\n\r\n").await {
            Ok(()) => Next::Tunnel(upstream, Socket::new(stream), picked),
            Err(_) => Next::Gone,
        }
    }

    /// Forwards the request to an instance, over an idle connection or a new one.
    async fn forward(
        &mut self,
        upstream: &Arc<Upstream>,
        request: &Request,
    ) -> Result<Next, Failure> {
        let begun = Instant::now();
        let preference = Preference { key: request.key.hash, repeatable: request.repeatable };
        let mut attempts = Attempts::new(upstream, &self.addr, preference);
        let (budget, most) = (&upstream.retry_budget, upstream.config.retries);
        let mut retries = Retries::new(budget, most, request.repeatable);
        let mut needs_fresh = false;
        loop {
            let (stream, is_reused, picked) = connection(&mut attempts, needs_fresh).await?;
            let mut instance = Socket::new(stream);
            let target = &picked.target;
            let exchange = Exchange {
                upstream,
                target,
                request,
                client: &mut self.socket,
                instance: &mut instance,
                activity: &self.activity,
                timer: &mut self.timer,
                is_reused,
                has_other: attempts.has_other(),
                retries: &mut retries,
            };
            let attempt_error = match exchange.run().await {
                Ok(None) => return Ok(Next::Gone),
                Ok(Some(end)) => {
                    let ExchangeEnd { status, is_complete, keep_alive, is_read, .. } = end;
                    upstream.meter.request(status);
                    if let Some(span) = &request.span {
                        traced::record(span, status, Some(&target.address()));
                    }
                    if upstream.config.access_log {
                        let client = self.addr.client.ip();
                        let instance = Some(target.address());
                        Access { client, request: &request.line(), status, instance, begun }
                            .log(&upstream.label);
                    }
                    if status == 101 {
                        return Ok(Next::Tunnel(upstream.clone(), instance, picked));
                    }
                    if end.reusable {
                        target.pool.put(upstream.now(), instance.stream, end.idle_timeout);
                    }
                    return Ok(match keep_alive {
                        _ if !is_complete => Next::Gone,
                        true => Next::Request,
                        false if is_read && self.socket.may_close() => Next::Gone,
                        false => Next::End,
                    });
                }
                Err(attempt_error) => attempt_error,
            };
            let was_stale =
                is_reused && matches!(attempt_error.stage, Stage::Unsent | Stage::Sent { .. });
            if !attempts.may_retry(attempt_error.stage, was_stale, is_reused, &mut retries) {
                return Err(attempts.failure(target, attempt_error));
            }
            needs_fresh = true;
            if was_stale {
                // Connections that have been idle for longer are probably dead too.
                target.pool.clear();
            } else {
                attempts.give_up(target, attempt_error.reason);
            }
        }
    }

    /// Responds with the reason why the request was not forwarded.
    async fn refuse(
        &mut self,
        upstream: &Upstream,
        failure: &Failure,
        request: Option<&Request>,
    ) -> Next {
        let (service, client) = (&upstream.label, self.addr.client.ip());
        match failure {
            Failure::Malformed(_) | Failure::Unsupported(_) => {
                tracing::warn!(%service, %client, %failure, "request not forwarded");
            }
            _ => tracing::debug!(%service, %client, %failure, "request not forwarded"),
        }
        upstream.meter.request(failure.status().as_u16());
        if let Some(span) = request.and_then(|request| request.span.as_ref()) {
            traced::record(span, failure.status().as_u16(), None);
        }
        // Without a body, the end of the request is known.
        let keep_alive = request.is_some_and(|one| one.keep_alive && one.body.is_complete());
        let is_head = request.is_some_and(|one| one.is_head);
        if upstream.config.access_log {
            let (client, line) = (self.addr.client.ip(), request.map(Request::line));
            let (status, request) = (failure.status().as_u16(), line.as_deref().unwrap_or("-"));
            Access { client, request, status, instance: None, begun: Instant::now() }
                .log(&upstream.label);
        }
        let response = failure.response(upstream, is_head, keep_alive);
        match self.socket.stream.send(&response).await {
            Ok(()) if keep_alive => Next::Request,
            Ok(()) => Next::End,
            Err(_) => Next::Gone,
        }
    }
}

/// Returns a connection to an instance, and whether it has been used before. Takes an idle one,
/// unless `fresh`.
async fn connection(
    attempts: &mut Attempts<'_>,
    fresh: bool,
) -> Result<(Stream, bool, PickedInstance), Failure> {
    loop {
        let picked = attempts.next().await?;
        if !fresh && let Some(stream) = picked.target.pool.take() {
            return Ok((stream, true, picked));
        }
        if let Some(stream) = Box::pin(attempts.connect(&picked, Alpn::Http1)).await {
            return Ok((stream, false, picked));
        }
    }
}
