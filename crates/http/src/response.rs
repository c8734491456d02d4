//! Sends the responses of all listeners and tunnels within one memory budget.

mod backlog;
mod budget;
pub(crate) mod encoder;
mod large_events;
pub(crate) mod prefetch;

use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker, ready};
use std::{io, mem};

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use remora_lifecycle::Repeats;
use remora_lifecycle::memory::{self, Class};
use remora_model::limits;

use crate::conn::timeouts::ConnectionTimer;
use crate::{GRPC_STATUS, Refusal};
use backlog::Admission;
pub(crate) use backlog::{Backlog, Backlogs};
use budget::{Reservation, ResponseBudget, WhenFull};
use large_events::LargeEvent;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const REFUSAL: &str = "too many large responses are being sent by this agent: try again";

static MEDIUM: LazyLock<ResponseBudget> =
    LazyLock::new(|| ResponseBudget::new(Class::MediumResponses.pool()));
static LARGE: LazyLock<ResponseBudget> =
    LazyLock::new(|| ResponseBudget::new(Class::LargeResponses.pool()));

/// Returns the size in bytes beyond which a response is not built: normally that of a whole budget.
pub fn max_response_size() -> usize {
    memory::budget().max_response()
}

/// Returns the size in bytes up to which a response fits now, without evicting another.
pub fn spare_response_size() -> usize {
    MEDIUM.spare().min(LARGE.spare())
}

/// Logs a shortage once, although it affects thousands of streams.
pub(crate) fn warn_once(text: &str) {
    static LOGGED: LazyLock<Mutex<Repeats>> = LazyLock::new(Mutex::default);
    if LOGGED.lock().is_new(text) {
        tracing::warn!("{text}");
    }
}

/// The connection of a response.
pub(crate) enum Transport {
    Http1(ConnectionTimer),
    Http2(Backlog),
}

/// The body of a response. Small frames pass through, and others wait in a budget.
pub(crate) struct BudgetedBody<B> {
    state: State<B>,
    is_grpc_read: bool,
    /// Set if each frame becomes one chunk of HTTP/1. Some clients of etcd's gateway parse each chunk
    /// as a message, so a frame is never split.
    chunked: Option<ConnectionTimer>,
    /// Set for HTTP/2.
    admission: Option<Admission>,
}

enum State<B> {
    Open(B),
    /// The budget has the body, until its frame is sent.
    Held(Reservation<'static>),
    /// The text of the refusal is not sent yet.
    Refused,
    Broken,
    Ended,
}

/// Puts a response under the budget. A read for which there is no memory gets 429.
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
    let (chunked, backlog) = match transport {
        Transport::Http1(connection) => (len.is_none().then_some(connection), None),
        Transport::Http2(backlog) => (None, Some(backlog)),
    };
    let refusable =
        len.filter(|len| refusal == Refusal::Status && *len > limits::RESPONSE_TINY as u64);
    let state = match refusable {
        Some(_) if backlog.as_ref().is_some_and(Backlog::is_full) => State::Refused,
        Some(len) if len > limits::RESPONSE_SMALL as u64 => {
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from(len));
            hold_first_frame(body)
        }
        _ => State::Open(body),
    };
    if matches!(state, State::Refused) {
        head.status = StatusCode::TOO_MANY_REQUESTS;
        head.headers.remove(CONTENT_ENCODING);
        head.headers.insert(CONTENT_LENGTH, HeaderValue::from(REFUSAL.len()));
        head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        head.headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    let is_grpc_read = refusal == Refusal::GrpcTrailers;
    // Without a length, a read is a stream of events, or arrives piece by piece.
    let refusal = if refusal == Refusal::Status && len.is_none() { Refusal::Wait } else { refusal };
    let admission = backlog.map(|backlog| Admission::new(backlog, refusal));
    Response::from_parts(head, BudgetedBody { state, is_grpc_read, chunked, admission })
}

/// Asks for room before the head is sent. Only a body that a server is still sending is pending.
fn hold_first_frame<B>(mut body: B) -> State<B>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let mut context = Context::from_waker(Waker::noop());
    let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(&mut context) else {
        return State::Open(body);
    };
    match frame.and_then(|frame| frame.ok()?.into_data().ok()) {
        Some(data) => hold(data, (body, None), WhenFull::Refuse),
        None => State::Broken,
    }
}

/// What a budget keeps with a frame, and drops if it evicts that.
type Source<B> = (B, Option<LargeEvent>);

fn hold<B: Send + 'static>(data: Bytes, source: Source<B>, when_full: WhenFull) -> State<B> {
    budget_of(&data).reserve(data, Box::new(source), when_full).map_or(State::Refused, State::Held)
}

fn budget_of(data: &Bytes) -> &'static ResponseBudget {
    if data.len() > limits::RESPONSE_MEDIUM { &LARGE } else { &MEDIUM }
}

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
        let BudgetedBody { state, is_grpc_read, chunked, admission } = self.get_mut();
        let data = loop {
            match state {
                State::Open(body) => {
                    if let Some(admission) = admission
                        && !ready!(admission.poll_ready(cx))
                    {
                        *state = State::Broken;
                        continue;
                    }
                    let Some(frame) = ready!(Pin::new(body).poll_frame(cx)) else {
                        return Poll::Ready(None);
                    };
                    let data = match frame.map_err(io::Error::other)?.into_data() {
                        Ok(data) => data,
                        Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                    };
                    if admission.as_mut().is_some_and(|admission| !admission.admits(data.len())) {
                        *state = if *is_grpc_read { State::Refused } else { State::Broken };
                        continue;
                    }
                    if data.len() <= limits::RESPONSE_SMALL {
                        break data;
                    }
                    if let Some(connection) = chunked {
                        break budget_of(&data).lend(data, connection.clone());
                    }
                    let when_full = if *is_grpc_read { WhenFull::Refuse } else { WhenFull::Evict };
                    if let State::Open(body) = mem::replace(state, State::Broken) {
                        let event = admission.as_ref().and_then(|it| it.count_large(data.len()));
                        *state = hold(data, (body, event), when_full);
                    }
                }
                State::Held(reservation) => {
                    let Some((chunk, source)) = reservation.next_chunk() else {
                        *state = State::Broken;
                        continue;
                    };
                    if let Some(source) = source {
                        let source = source.downcast::<Source<B>>();
                        *state = source.map_or(State::Broken, |source| State::Open(source.0));
                    }
                    admission.iter().for_each(Admission::note_progress);
                    break chunk;
                }
                State::Refused => {
                    *state = State::Ended;
                    if *is_grpc_read {
                        return Poll::Ready(Some(Ok(Frame::trailers(resource_exhausted()))));
                    }
                    break Bytes::from_static(REFUSAL.as_bytes());
                }
                State::Broken => {
                    return Poll::Ready(Some(Err(io::Error::other("the response was cut off"))));
                }
                State::Ended => return Poll::Ready(None),
            }
        };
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
