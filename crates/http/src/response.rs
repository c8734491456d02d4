//! Limits the memory of unsent responses, for all listeners and tunnels together.
//!
//! A response stays in memory until its client has read it, and a client may read slowly or not at
//! all. Without a limit, a few stalled clients with large responses could exhaust the agent's
//! memory. So every response body is wrapped in a `BudgetedBody`, which applies two limits:
//!
//! * A frame above `limits::RESPONSE_SMALL` moves into one of two process-wide budgets, `MEDIUM` or
//!   `LARGE`, and the connection gets it in small copied chunks. (An HTTP/1 response of unknown
//!   length gets the whole frame, which the budget only counts.) A full budget evicts the frames of
//!   the slowest clients, which frees their memory even if their connections never poll again. See
//!   the `budget` module.
//! * An HTTP/2 connection can have thousands of streams, so even small frames add up. They count in
//!   the connection's backlog until they are sent. See the `backlog` module.
//!
//! # When memory is short
//!
//! A large response to a read takes its memory from those budgets before it is built, and is refused
//! if there is none. See the `encoder` and `turns` modules.
//!
//! The `Refusal` of the request's route decides what happens to a response that does not fit:
//!
//! | `Refusal` | used for | result |
//! |---|---|---|
//! | `Status` | HTTP reads | 429 with `Retry-After`, decided before the head is sent |
//! | `GrpcTrailers` | gRPC reads | trailers with the status `RESOURCE_EXHAUSTED` |
//! | `Wait` | streams of events | waits for room in the backlog, up to `limits::RESPONSE_WAIT` |
//! | `Never` | writes | is sent, unless the backlog is far beyond its limit |
//!
//! To make room, a response that can be refused may evict only the frames of slow clients, which
//! read at less than `limits::RESPONSE_RATE`. Any other response evicts as many frames as it needs.
//! A write is not refused because it has already been applied, and its client needs the result.
//!
//! # States
//!
//! ```text
//! Open    -> Held      the handler's body yields a frame that needs a budget
//! Held    -> Open      the connection takes the last chunk of that frame
//! Held    -> Aborted   the frame was evicted
//! Open    -> Aborted   the backlog has no room, and a refusal is not possible
//! Open    -> Refused   a gRPC read does not fit
//! Refused -> Ended     the refusal is sent
//! ```
//!
//! An HTTP read may also begin as `Held` or `Refused`, or as `Aborted` if its body fails at once. A
//! response that completes normally ends in `Open`, with the end of the handler's body. An aborted
//! one ends with an error, so a client never mistakes a part of a response for all of it.
//!
//! # Example
//!
//! A client requests a key listing of 10 MiB, which the handler returns as one frame. Before the
//! head is sent, `budgeted` moves that frame into `LARGE`. If the budget is full and all its
//! clients are reading fast enough, the client gets 429 instead. Otherwise the connection takes 640
//! chunks of 16 KiB. If the client stops reading halfway, the frame stays until another response
//! needs the room and evicts it. When the client reads again, the next poll fails, and hyper closes
//! the HTTP/1 connection or resets the HTTP/2 stream.

mod backlog;
mod budget;
pub(crate) mod encoder;
mod large_events;
pub(crate) mod prefetch;
pub(crate) mod turns;

use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker, ready};
use std::{io, mem};

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use remora_lifecycle::Repeats;
use remora_lifecycle::memory::{self, Class};
use remora_model::limits;

use crate::conn::timeouts::ConnectionTimer;
use crate::grpc_framing::is_grpc;
use crate::{GRPC_STATUS, Refusal};
use backlog::Admission;
pub(crate) use backlog::{Backlog, Backlogs};
use budget::{ErasedBody, Reservation, ResponseBudget, WhenFull};
use large_events::LargeEvent;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const REFUSAL: &str = "too many large responses are being sent by this agent: try again";

/// The bytes that a request may allocate for its response without a reservation.
const UNRESERVED: usize = 1024 * 1024;

/// The budget for frames above `limits::RESPONSE_SMALL`, up to `limits::RESPONSE_MEDIUM`.
static MEDIUM: LazyLock<ResponseBudget> =
    LazyLock::new(|| ResponseBudget::new(Class::MediumResponses.pool()));
/// The budget for larger frames. It is separate, so that they do not evict the medium ones.
static LARGE: LazyLock<ResponseBudget> =
    LazyLock::new(|| ResponseBudget::new(Class::LargeResponses.pool()));

/// Returns the maximum size in bytes of a response that a handler may build. It is the size of the
/// `LARGE` budget, or a separate limit while the state takes too much of the agent's memory.
pub fn max_response_size() -> usize {
    memory::budget().max_response()
}

/// Returns the size in bytes up to which a response fits now, without evicting another.
pub fn spare_response_size() -> usize {
    MEDIUM.spare().min(LARGE.spare())
}

/// Logs a memory shortage and suppresses its repetitions, because one shortage may affect
/// thousands of streams.
pub(crate) fn warn_deduplicated(text: &str) {
    static LOGGED: LazyLock<Mutex<Repeats>> = LazyLock::new(Mutex::default);
    if LOGGED.lock().is_new(text) {
        tracing::warn!("{text}");
    }
}

/// The connection that carries a response: for HTTP/1 the handle through which an eviction closes
/// it, and for HTTP/2 the count of its unsent frames.
pub(crate) enum Transport {
    Http1(ConnectionTimer),
    Http2(Backlog),
}

/// A response body whose small frames pass through, and whose larger ones wait in a budget.
pub(crate) struct BudgetedBody<B> {
    state: State<B>,
    /// The response can be refused with gRPC trailers, even after its head was sent.
    is_grpc_read: bool,
    /// Set for an HTTP/1 response of unknown length, where each frame becomes one chunk (RFC 9112,
    /// section 7.1). Some clients of etcd's gateway parse each chunk as a message, so a frame of
    /// such a response is never split.
    chunked_connection: Option<ConnectionTimer>,
    /// Set for HTTP/2. Counts each frame in the connection's backlog until it is sent.
    admission: Option<Admission>,
}

enum State<B> {
    /// The handler's body is polled for its next frame.
    Open(B),
    /// A budget owns one frame and the handler's body. The frame is sent chunk by chunk.
    Held(Reservation<'static>),
    /// There is no memory for the response, and the client has yet to be told so.
    Refused,
    /// The response cannot be completed. Every poll returns an error.
    Aborted,
    /// The refusal has been sent.
    Ended,
}

/// The handler's body while a budget owns one of its frames. The body may refer to the frame's
/// memory, so an eviction has to drop both.
struct SuspendedBody<B> {
    body: B,
    /// Set if the frame is an event of an HTTP/2 stream. Until it is sent or evicted, it counts
    /// towards the limit at which the event streams of its connection wait (see `large_events`).
    _event: Option<LargeEvent>,
}

/// Subjects a response to the memory limits. With `Refusal::Status`, a response of known length for
/// which there is no memory is replaced by a 429 response.
pub(crate) fn budgeted<B>(
    response: Response<B>,
    refusal: Refusal,
    transport: Transport,
) -> Response<BudgetedBody<B>>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let (mut head, body) = response.into_parts();
    let len = body.size_hint().exact();
    let (chunked_connection, backlog) = match transport {
        Transport::Http1(connection) => (len.is_none().then_some(connection), None),
        Transport::Http2(backlog) => (None, Some(backlog)),
    };
    // The status can change only until the head is sent, so this refusal is decided here. A tiny
    // response is always sent: its refusal would take about as much memory.
    let refusable_len =
        len.filter(|len| refusal == Refusal::Status && *len > limits::RESPONSE_TINY as u64);
    let state = match refusable_len {
        Some(_) if backlog.as_ref().is_some_and(Backlog::is_full) => State::Refused,
        Some(len) if len > limits::RESPONSE_SMALL as u64 => {
            // A held body has no size hint from which hyper could derive this header.
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from(len));
            hold_first_frame(body)
        }
        _ => State::Open(body),
    };
    if matches!(state, State::Refused) {
        refuse(&mut head);
    }
    let is_grpc_read = refusal == Refusal::GrpcTrailers;
    // A read of unknown length is a stream of events, or is produced piece by piece. Its size
    // cannot be judged before the head is sent, so it waits for room instead of being refused.
    let refusal = if refusal == Refusal::Status && len.is_none() { Refusal::Wait } else { refusal };
    let admission = backlog.map(|backlog| Admission::new(backlog, refusal));
    Response::from_parts(head, BudgetedBody { state, is_grpc_read, chunked_connection, admission })
}

/// Turns the head of a response into that of a 429 with the text [`REFUSAL`].
fn refuse(head: &mut Parts) {
    head.status = StatusCode::TOO_MANY_REQUESTS;
    head.headers.remove(CONTENT_ENCODING);
    head.headers.insert(CONTENT_LENGTH, HeaderValue::from(REFUSAL.len()));
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    head.headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
}

/// Returns what a client gets in place of the response with this head, for which there is no memory.
pub(crate) fn refusal(mut head: Parts) -> Response<axum::body::Body> {
    if is_grpc(&head.headers) {
        // Without a message, gRPC has its status in the headers.
        head.headers.remove(CONTENT_LENGTH);
        head.headers.extend(resource_exhausted());
        return Response::from_parts(head, axum::body::Body::empty());
    }
    refuse(&mut head);
    Response::from_parts(head, REFUSAL.into())
}

/// Reserves memory for the first frame before the head is sent, while a refusal is still possible.
///
/// A local handler has its frame ready, so one poll without a waker is enough. A forwarded body
/// that is still arriving from a server may be pending. It stays open, and can no longer get a 429.
fn hold_first_frame<B>(mut body: B) -> State<B>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let mut context = Context::from_waker(Waker::noop());
    let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(&mut context) else {
        return State::Open(body);
    };
    match frame.and_then(|frame| frame.ok()?.into_data().ok()) {
        Some(data) => hold(data, SuspendedBody { body, _event: None }, WhenFull::Refuse),
        None => State::Aborted,
    }
}

/// Moves a frame and its body into a budget. Only `WhenFull::Refuse` can lead to a refusal.
fn hold<B: Send + 'static>(data: Bytes, body: SuspendedBody<B>, when_full: WhenFull) -> State<B> {
    match budget_of(data.len()).reserve(data, Box::new(body), when_full) {
        Some(reservation) => State::Held(reservation),
        None => State::Refused,
    }
}

/// Continues with the body that a budget has returned with the last chunk of its frame.
fn resume<B: 'static>(source: ErasedBody) -> State<B> {
    // A budget serves bodies of all types, so it stores them as `Any`. This one was boxed by `hold`
    // for the same `B`, so the downcast fails only if this module has a bug.
    match source.downcast::<SuspendedBody<B>>() {
        Ok(suspended) => State::Open(suspended.body),
        Err(_) => State::Aborted,
    }
}

fn budget_of(len: usize) -> &'static ResponseBudget {
    if len > limits::RESPONSE_MEDIUM { &LARGE } else { &MEDIUM }
}

/// Returns the trailers that end a gRPC call with status 8, `RESOURCE_EXHAUSTED`.
fn resource_exhausted() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("8"));
    trailers.insert("grpc-message", HeaderValue::from_static(REFUSAL));
    trailers
}

impl<B> Body for BudgetedBody<B>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = io::Error;

    /// An error closes an HTTP/1 connection. With HTTP/2, it resets this stream only.
    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let BudgetedBody { state, is_grpc_read, chunked_connection, admission } = self.get_mut();
        // Each pass either produces data, returns, or changes the state and goes round again.
        let data = loop {
            match state {
                State::Open(body) => {
                    // A stream of events waits for room before it is polled, because an event that
                    // has not been produced yet takes no memory. The wait ends with false on a
                    // timeout.
                    if let Some(admission) = admission
                        && !ready!(admission.poll_ready(cx))
                    {
                        *state = State::Aborted;
                        continue;
                    }
                    if chunked_connection.is_some() && budget::has_unreturned_loans() {
                        cx.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                    let Some(frame) = ready!(Pin::new(body).poll_frame(cx)) else {
                        return Poll::Ready(None);
                    };
                    let data = match frame.map_err(io::Error::other)?.into_data() {
                        Ok(data) => data,
                        Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                    };
                    // `admits` checks a gRPC read or a write against the backlog at its first
                    // frame, and lets all other frames pass. The head is already out, so only gRPC
                    // can still report a refusal.
                    if admission.as_mut().is_some_and(|admission| !admission.admits(data.len())) {
                        *state = if *is_grpc_read { State::Refused } else { State::Aborted };
                        continue;
                    }
                    if data.len() <= limits::RESPONSE_SMALL {
                        break data;
                    }
                    // The frame must stay in one piece, so the connection gets all of it. The
                    // budget counts it meanwhile, and can free it only by closing the connection.
                    if let Some(connection) = chunked_connection {
                        break budget_of(data.len()).lend(data, connection.clone());
                    }
                    // A gRPC client can retry a refused read. Any other response can no longer be
                    // refused, so it evicts as many frames as it needs.
                    let when_full = if *is_grpc_read { WhenFull::Refuse } else { WhenFull::Evict };
                    // `Aborted` is only a placeholder while the body moves into the budget.
                    if let State::Open(body) = mem::replace(state, State::Aborted) {
                        let event = admission.as_ref().and_then(|it| it.count_large(data.len()));
                        *state = hold(data, SuspendedBody { body, _event: event }, when_full);
                    }
                }
                State::Held(reservation) => {
                    let Some((chunk, source)) = reservation.next_chunk() else {
                        // The frame was evicted to make room for another response.
                        *state = State::Aborted;
                        continue;
                    };
                    // The last chunk comes with the body, which may have further frames.
                    if let Some(source) = source {
                        *state = resume(source);
                    }
                    if let Some(admission) = admission {
                        admission.note_progress();
                    }
                    break chunk;
                }
                State::Refused => {
                    *state = State::Ended;
                    if *is_grpc_read {
                        return Poll::Ready(Some(Ok(Frame::trailers(resource_exhausted()))));
                    }
                    // `budgeted` has changed the head to 429, and this is the body that it
                    // announces.
                    break Bytes::from_static(REFUSAL.as_bytes());
                }
                State::Aborted => {
                    return Poll::Ready(Some(Err(io::Error::other("the response was cut off"))));
                }
                State::Ended => return Poll::Ready(None),
            }
        };
        // HTTP/2 queues the frame, so it counts in the backlog until the connection drops it.
        let data = match admission {
            Some(admission) => admission.count(data),
            None => data,
        };
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.state {
            State::Open(body) => body.is_end_stream(),
            state => matches!(state, State::Ended),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.state {
            State::Open(body) => body.size_hint(),
            _ => SizeHint::default(),
        }
    }
}
