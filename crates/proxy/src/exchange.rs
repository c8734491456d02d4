//! Forwards one HTTP/1 request and its response, both at the same time.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::AsyncWriteExt as _;
use tokio::time::sleep;

use super::body::{BadChunk, Body};
use super::endpoint::EndpointTarget;
use super::head::{self, Framing, Request, Response};
use super::idle_timeout::{IdleTimeout, Timer};
use super::observation::{Observation, RequestOutcome};
use super::response_timeout::ResponseTimeout;
use super::retry::{AttemptError, Retries, Stage};
use super::socket::{HeadError, Socket, consume, fill, read_head};
use super::stream::{ReadHalf, WriteHalf};
use super::upstream::Upstream;

/// Delay before a client's half-close is passed on to the instance. Many servers treat a half-close
/// as a disconnect. But busybox' wget and `nc -N`, for example, only mean that the request is
/// complete.
const HALF_CLOSE_DELAY: Duration = Duration::from_secs(1);

/// One request, with its connections to the client and to the instance.
pub(super) struct Exchange<'x, 'b> {
    pub upstream: &'x Upstream,
    pub target: &'x EndpointTarget,
    pub request: &'x Request,
    pub client: &'x mut Socket,
    pub instance: &'x mut Socket,
    pub activity: &'x IdleTimeout,
    pub timer: &'x mut Timer,
    /// The connection to the instance has been used before.
    pub is_reused: bool,
    /// There is an instance that was not tried yet.
    pub has_other: bool,
    pub retries: &'x mut Retries<'b>,
}

/// The result of an exchange that had a response.
pub(super) struct ExchangeEnd {
    pub status: u16,
    /// The client has received the whole response.
    pub is_complete: bool,
    /// The client's connection can be reused.
    pub keep_alive: bool,
    /// The proxy has read everything that the client sent.
    pub is_read: bool,
    /// The connection to the instance can be reused.
    pub reusable: bool,
    /// The time after which the instance closes the idle connection, if it announces one.
    pub idle_timeout: Option<Duration>,
}

/// Why sending a request has stopped.
enum SendEnd {
    /// Not a byte was written.
    Unsent(String),
    /// The client has closed its connection.
    Gone,
    /// The end of the body cannot be determined.
    Malformed,
}

/// The progress of sending a request.
#[derive(Default)]
struct Progress {
    is_sent: AtomicBool,
    /// The client has closed its sending side, and the proxy has passed that on to the instance.
    half_closed: AtomicBool,
}

impl Progress {
    fn is_sent(&self) -> bool {
        self.is_sent.load(Ordering::Relaxed)
    }

    fn is_half_closed(&self) -> bool {
        self.half_closed.load(Ordering::Relaxed)
    }
}

impl Exchange<'_, '_> {
    /// Runs the exchange. Returns none if the client has closed its connection before the response.
    pub(super) async fn run(self) -> Result<Option<ExchangeEnd>, AttemptError> {
        let Exchange { upstream, target, request, client, instance, activity, timer, .. } = self;
        let (mut from_client, to_client) = client.stream.split();
        let (from_instance, mut to_instance) = instance.stream.split();
        let progress = Progress::default();
        let sending = send(
            request,
            (&mut from_client, &mut client.input),
            &mut to_instance,
            &progress,
            activity,
        );
        let mut sending = pin!(sending);
        let mut forwarder = ResponseForwarder {
            from: from_instance,
            input: &mut instance.input,
            to: to_client,
            activity,
        };

        let observation = Observation::new(upstream, target);
        let timeout = ResponseTimeout {
            upstream,
            target,
            activity,
            observation: &observation,
            has_other: self.has_other,
            has_limit: true,
        };
        let result = tokio::select! {
            biased;
            response = forwarder.head(request, &progress) => response,
            stopped = &mut sending => Err(match stopped {
                SendEnd::Unsent(reason) => AttemptError { stage: Stage::Unsent, reason },
                SendEnd::Malformed => {
                    AttemptError { stage: Stage::Malformed, reason: String::new() }
                }
                SendEnd::Gone => return Ok(None),
            }),
            attempt_error = timeout.expired(timer, self.retries) => Err(attempt_error),
        };
        let mut response =
            evaluate_attempt(result, observation, self.is_reused, self.has_other, self.retries)?;

        let idle = upstream.config.timeouts.idle;
        let silent = || {
            let half_closed = progress.is_half_closed();
            let most = if half_closed { idle.min(upstream.config.timeouts.response) } else { idle };
            activity.touched() + most
        };
        let complete = tokio::select! {
            biased;
            complete = forwarder.body(&mut response) => complete,
            _ = sending => false,
            () = timer.past(silent) => false,
            () = upstream.until_cut_off() => false,
            () = upstream.has_left(target) => false,
        };
        let is_sent = progress.is_sent();
        let reusable = response.reusable && is_sent && !progress.is_half_closed();
        Ok(Some(ExchangeEnd {
            status: response.status,
            is_complete: complete,
            keep_alive: response.keep_alive && is_sent,
            is_read: is_sent,
            reusable: complete && reusable && forwarder.input.is_empty(),
            idle_timeout: response.idle_timeout,
        }))
    }
}

/// Sends the request, then waits for the client. Returns only if the exchange cannot go on.
async fn send(
    request: &Request,
    (from, input): (&mut ReadHalf<'_>, &mut BytesMut),
    to: &mut WriteHalf<'_>,
    progress: &Progress,
    activity: &IdleTimeout,
) -> SendEnd {
    let mut body = request.body.clone();
    // The part of the body that has arrived is sent together with the head.
    let Ok(used) = body.take(input, |_| {}) else { return SendEnd::Malformed };
    let joined;
    let first = match input.get(..used) {
        Some(begun @ [_, ..]) => {
            joined = [request.head.as_slice(), begun].concat();
            &joined
        }
        _ => &request.head,
    };
    let rest = match to.write(first).await {
        Ok(written) => first.get(written..).unwrap_or_default(),
        Err(error) => return SendEnd::Unsent(error.to_string()),
    };
    if to.send(rest).await.is_err() {
        // The instance may have sent a response before it closed the connection.
        return pending().await;
    }
    input.advance(used);
    while !body.is_complete() {
        match fill(from, input).await {
            Ok(1..) => activity.touch(),
            _ => return SendEnd::Gone,
        }
        let Ok(used) = body.take(input, |_| {}) else { return SendEnd::Malformed };
        if to.send(input.get(..used).unwrap_or_default()).await.is_err() {
            return pending().await;
        }
        consume(input, used);
    }
    progress.is_sent.store(true, Ordering::Relaxed);
    match fill(from, input).await {
        // The client has sent its next request early.
        Ok(1..) => return pending().await,
        Ok(0) => {}
        Err(_) => return SendEnd::Gone,
    }
    sleep(HALF_CLOSE_DELAY).await;
    progress.half_closed.store(true, Ordering::Relaxed);
    let _ = to.shutdown().await;
    pending().await
}

/// Records the result of the attempt for the instance's health and latency. A 502, 503 or 504
/// becomes an error if the request can be retried on another instance.
fn evaluate_attempt(
    result: Result<Response, AttemptError>,
    observation: Observation<'_>,
    is_reused: bool,
    has_other: bool,
    retries: &mut Retries<'_>,
) -> Result<Response, AttemptError> {
    let response = match result {
        Ok(response) => response,
        Err(attempt_error) => {
            if is_fault(attempt_error.stage, is_reused) {
                observation.failed();
            }
            return Err(attempt_error);
        }
    };
    let now = observation.responded(RequestOutcome::of_status(response.status));
    match retries.replace_response(response.status, has_other, is_reused, now) {
        Some(given_up) => Err(given_up),
        None => Ok(response),
    }
}

/// Returns whether the failure counts against the instance. An instance may close an idle
/// connection at the moment of the next request, which is no fault.
fn is_fault(stage: Stage, is_reused: bool) -> bool {
    match stage {
        Stage::Unsent | Stage::Sent { got_bytes: false } => !is_reused,
        Stage::Malformed | Stage::Ended => false,
        _ => true,
    }
}

/// Forwards the response from the instance to the client.
struct ResponseForwarder<'x> {
    from: ReadHalf<'x>,
    input: &'x mut BytesMut,
    to: WriteHalf<'x>,
    activity: &'x IdleTimeout,
}

impl ResponseForwarder<'_> {
    /// Reads the head of the final response. Passes interim responses to the client at once.
    async fn head(
        &mut self,
        request: &Request,
        progress: &Progress,
    ) -> Result<Response, AttemptError> {
        let mut got_bytes = false;
        loop {
            let parse = |input: &[u8]| head::response(input, request, progress.is_sent());
            let read = read_head(&mut self.from, self.input, self.activity, parse).await;
            let reason = match read {
                Ok(Response { status: 101, .. }) if !request.upgrades => {
                    "it switched protocols without an Upgrade request".to_owned()
                }
                Ok(response) if response.status >= 200 || response.status == 101 => {
                    return Ok(response);
                }
                Ok(interim) => {
                    got_bytes = true;
                    if request.is_http11 {
                        // An error is ignored here: it shows again when the final response is
                        // written.
                        let _ = self.to.send(&interim.head).await;
                    }
                    continue;
                }
                Err(HeadError::End(None)) => "it closed the connection".to_owned(),
                Err(HeadError::End(Some(error))) => error.to_string(),
                Err(HeadError::TooLarge) => "the head of its response is too large".to_owned(),
                Err(HeadError::Malformed(why)) => why.to_owned(),
            };
            got_bytes |= !self.input.is_empty();
            return Err(AttemptError { stage: Stage::Sent { got_bytes }, reason });
        }
    }

    /// Sends head and body to the client. Returns false if the client did not receive all of it.
    async fn body(&mut self, response: &mut Response) -> bool {
        let mut out = std::mem::take(&mut response.head);
        loop {
            let Ok(used) = response.pass(self.input, &mut out) else { return false };
            // The beginning of the body is sent together with the head. The rest needs no copy.
            let piece = match self.input.get(..used) {
                Some(piece) if out.is_empty() && response.framing == Framing::Unchanged => piece,
                _ => out.as_slice(),
            };
            if self.to.send(piece).await.is_err() {
                return false;
            }
            self.activity.touch();
            consume(self.input, used);
            out.clear();
            if response.body.is_complete() {
                return true;
            }
            match fill(&mut self.from, self.input).await {
                Ok(1..) => {}
                Ok(0) if response.body == Body::UntilClose => {
                    let end: &[u8] =
                        if response.framing == Framing::IntoChunks { b"0\r\n\r\n" } else { b"" };
                    return self.to.send(end).await.is_ok();
                }
                _ => {
                    // After an orderly close the client would assume that the body is complete.
                    if response.body == Body::UntilClose {
                        self.to.reset_at_end();
                    }
                    return false;
                }
            }
        }
    }
}

impl Response {
    /// Appends the part of the body in `input` to `out`. Returns how many bytes of `input` belong
    /// to the body.
    fn pass(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, BadChunk> {
        match self.framing {
            Framing::Unchanged => {
                let used = self.body.take(input, |_| {})?;
                if !out.is_empty() {
                    out.extend_from_slice(input.get(..used).unwrap_or_default());
                }
                Ok(used)
            }
            Framing::OutOfChunks => self.body.take(input, |data| out.extend_from_slice(data)),
            Framing::IntoChunks => self.body.take(input, |data| {
                out.extend_from_slice(format!("{:x}\r\n", data.len()).as_bytes());
                out.extend_from_slice(data);
                out.extend_from_slice(b"\r\n");
            }),
        }
    }
}
