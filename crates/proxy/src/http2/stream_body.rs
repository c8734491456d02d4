//! Bodies of HTTP/2 streams: received from a client or an instance, and sent to the other one.

use std::error::Error;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, header};
use http_body::{Body, Frame, SizeHint};

/// An error of a body from either HTTP version.
pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// The body that a peer sends.
pub(super) struct ReceivedBody {
    stream: RecvStream,
    /// The bytes that have not been read yet, if the peer has announced them.
    left: Option<u64>,
    is_data_complete: bool,
}

impl ReceivedBody {
    /// Wraps a stream. `headers`: those of the request or response that the body belongs to.
    pub(super) fn new(stream: RecvStream, headers: &HeaderMap) -> ReceivedBody {
        let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok());
        let left =
            if stream.is_end_stream() { Some(0) } else { length.and_then(|n| n.parse().ok()) };
        ReceivedBody { stream, left, is_data_complete: false }
    }
}

impl Body for ReceivedBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let ReceivedBody { stream, left, is_data_complete } = self.get_mut();
        if !*is_data_complete {
            match ready!(stream.poll_data(cx)) {
                Some(Ok(data)) => {
                    // The peer may send as much again: the reader takes one piece at a time.
                    let _ = stream.flow_control().release_capacity(data.len());
                    *left = left.map(|left| left.saturating_sub(data.len() as u64));
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Some(Err(error)) => return Poll::Ready(failed(error)),
                None => *is_data_complete = true,
            }
        }
        Poll::Ready(match ready!(stream.poll_trailers(cx)) {
            Ok(trailers) => trailers.map(|trailers| Ok(Frame::trailers(trailers))),
            Err(error) => failed(error),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// Returns the last item of a body whose stream was reset. A server that has responded early resets
/// the rest of the request without an error (RFC 9113, section 8.1).
fn failed(error: h2::Error) -> Option<Result<Frame<Bytes>, h2::Error>> {
    (error.reason() != Some(Reason::NO_ERROR)).then_some(Err(error))
}

/// Sends a body as fast as the peer takes it, and ends the stream with it. Returns early if the
/// peer wants no more.
pub(super) async fn send_body(
    body: impl Body<Data = Bytes, Error = BoxError>,
    mut stream: SendStream<Bytes>,
) {
    let mut body = pin!(body);
    loop {
        let next = poll_fn(|cx| match stream.poll_reset(cx) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending => body.as_mut().poll_frame(cx).map(Some),
        });
        let sent = match next.await {
            None => return,
            Some(None) => stream.send_data(Bytes::new(), true),
            Some(Some(Err(error))) => return stream.send_reset(reason(&error)),
            Some(Some(Ok(frame))) => match frame.into_data() {
                Ok(data) => {
                    if !data.is_empty() && !has_capacity(&mut stream).await {
                        return;
                    }
                    let is_last = body.is_end_stream();
                    if stream.send_data(data, is_last).is_ok() && !is_last {
                        continue;
                    }
                    return;
                }
                Err(frame) => match frame.into_trailers() {
                    Ok(trailers) => stream.send_trailers(trailers),
                    Err(_) => continue,
                },
            },
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "cannot end a stream");
            stream.send_reset(Reason::INTERNAL_ERROR);
        }
        return;
    }
}

/// Waits until the peer takes more data. Returns false if it wants none.
///
/// This reserves one byte only: a stream that waits must not keep the window of the connection
/// from others. `send_data` reserves the rest.
async fn has_capacity(stream: &mut SendStream<Bytes>) -> bool {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        match poll_fn(|cx| stream.poll_capacity(cx)).await {
            Some(Ok(_)) => {}
            Some(Err(_)) | None => return false,
        }
    }
    true
}

/// Returns the reset code for a stream whose body has failed: the code of the stream that the body
/// came from.
fn reason(error: &BoxError) -> Reason {
    let cause = error.downcast_ref::<h2::Error>().and_then(h2::Error::reason);
    cause.unwrap_or(Reason::INTERNAL_ERROR)
}
