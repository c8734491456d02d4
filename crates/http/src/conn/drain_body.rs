//! A request body that is drained even if the handler did not read it.
//!
//! HTTP/1 closes the connection if a part of the request is unread, and the client may lose the
//! response. HTTP/2 resets the stream, which is no error (RFC 9113, section 8.1), but some clients
//! lose the response then as well.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use remora_lifecycle::memory::{Class, STREAM};
use remora_model::limits;

/// A request body that hands its unread rest to an [`UnreadBody`] when it is dropped.
pub struct DrainableBody<B: Body> {
    /// Taken when this is dropped.
    body: Option<B>,
    /// None: the rest of the body is not drained.
    back: Option<oneshot::Sender<B>>,
}

/// Receives the unread rest of a body. None: there is nothing to drain.
pub struct UnreadBody<B>(Option<oneshot::Receiver<B>>);

pub fn drainable<B: Body>(body: B) -> (DrainableBody<B>, UnreadBody<B>) {
    if body.is_end_stream() {
        return (DrainableBody { body: Some(body), back: None }, UnreadBody(None));
    }
    let (back, rest) = oneshot::channel();
    (DrainableBody { body: Some(body), back: Some(back) }, UnreadBody(Some(rest)))
}

impl<B> UnreadBody<B> {
    /// Returns the unread rest of the body, if the handler has dropped it.
    pub fn back(self) -> Option<B> {
        self.0?.try_recv().ok()
    }
}

/// Drains a body before the response, if that is quick. Then no client notices that it was unread.
pub async fn drain_body<B: Body<Data = Bytes> + Unpin>(body: &mut B) {
    let _ = timeout(limits::REJECTED_BODY_DRAIN, discard(body, limits::HTTP_BODY)).await;
}

/// Keeps an HTTP/2 stream open after its response, for as long as the lingering close of HTTP/1 lasts.
pub fn linger<B: Body<Data = Bytes, Error: Send> + Unpin + Send + 'static>(mut body: B) {
    if !body.is_end_stream()
        && let Some(memory) = Class::Streams.pool().try_reserve(STREAM)
    {
        // The body, and so the task, ends with its connection.
        tokio::spawn(async move {
            let _ = timeout(limits::HTTP_BODY_TIMEOUT, discard(&mut body, usize::MAX)).await;
            drop(memory);
        });
    }
}

async fn discard<B: Body<Data = Bytes> + Unpin>(body: &mut B, mut max_bytes: usize) {
    while let Ok(Some(Ok(frame))) = timeout(limits::HTTP_LINGER, body.frame()).await
        && let Some(left) = max_bytes.checked_sub(frame.data_ref().map_or(0, Bytes::len))
    {
        max_bytes = left;
    }
}

impl<B: Body + Unpin> Body for DrainableBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let DrainableBody { body: Some(body), back } = self.get_mut() else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            // The body was read to its end or failed, so nothing is left to drain.
            *back = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl<B: Body> Drop for DrainableBody<B> {
    fn drop(&mut self) {
        let rest = self.body.take().filter(|body| !body.is_end_stream());
        if let Some((rest, back)) = rest.zip(self.back.take()) {
            // The receiver is gone once the response is on its way.
            let _ = back.send(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures::stream::{self, BoxStream, StreamExt as _};
    use http_body_util::{BodyExt as _, Empty, StreamBody};
    use tokio::time::Instant;

    use super::{Bytes, Frame, UnreadBody, drain_body, drainable, limits};

    type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, !>>>;

    /// Returns a body of so many chunks, and a counter of those that were read.
    fn counted(pieces: usize, size: usize, ends: bool) -> (Body, Arc<AtomicUsize>) {
        let taken = Arc::new(AtomicUsize::new(0));
        let count = taken.clone();
        let pieces = stream::iter(0..pieces).map(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Ok(Frame::data(Bytes::from(vec![0; size])))
        });
        let body = match ends {
            true => StreamBody::new(pieces.boxed()),
            false => StreamBody::new(pieces.chain(stream::pending()).boxed()),
        };
        (body, taken)
    }

    async fn drain_rest(rest: UnreadBody<Body>) {
        drain_body(&mut rest.back().expect("it came back")).await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_body_is_drained_up_to_a_limit() {
        let begun = Instant::now();
        let (body, taken) = counted(3, 10, true);
        let (mut body, rest) = drainable(body);
        body.frame().await.unwrap().unwrap();
        drop(body);
        drain_rest(rest).await;
        assert_eq!((taken.load(Ordering::Relaxed), begun.elapsed()), (3, Duration::ZERO));

        let (body, taken) = counted(10, limits::HTTP_BODY / 2, true);
        let (body, rest) = drainable(body);
        drop(body);
        drain_rest(rest).await;
        assert_eq!((taken.load(Ordering::Relaxed), begun.elapsed()), (3, Duration::ZERO));

        let (body, _) = counted(3, 10, false);
        let (body, rest) = drainable(body);
        drop(body);
        drain_rest(rest).await;
        assert_eq!(begun.elapsed(), limits::REJECTED_BODY_DRAIN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_the_handler_still_holds_is_not_drained() {
        let (body, taken) = counted(3, 10, true);
        let (body, rest) = drainable(body);
        assert!(rest.back().is_none());
        assert_eq!(taken.load(Ordering::Relaxed), 0);
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_or_empty_body_is_not_returned() {
        let (body, rest) = drainable(counted(3, 10, true).0);
        body.collect().await.unwrap();
        assert!(rest.back().is_none());
        let (body, rest) = drainable(Empty::<Bytes>::new());
        drop(body);
        assert!(rest.back().is_none());
    }
}
