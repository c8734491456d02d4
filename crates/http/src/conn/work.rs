//! Decides how long a stopping agent keeps a connection open.
//!
//! A clean stop should be invisible to clients and to other agents. A write that is cut off cannot
//! be retried safely, because its client does not know whether it was applied. But the agent cannot
//! wait for every connection to end either, because a client can hold one open indefinitely.
//!
//! So the agent waits only for its own work: a handler that has its whole request, and has not
//! responded yet. Everything else lasts as long as the client wants: a stream, an upload, a
//! response that is not read, a GOAWAY that is not acknowledged. All of that shares one short grace
//! period, `limits::HTTP_STOP_GRACE`, so no handler has to watch for the shutdown except to end its
//! stream with a better error.
//!
//! Edges keep their slow clients from being cut off by a server's grace period. They buffer a
//! request's body before they forward it (`body.rs` in the `forward` crate), and a finite response
//! before they pass it on (`read_ahead.rs`).

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use http::{Request, Response, Version};
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, sleep};

use remora_model::limits;

use crate::handler::Handler;

/// The count is polled during a shutdown, so that requests wake no task at other times.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Counts the handlers of one connection that are running and do not wait for their client.
#[derive(Clone, Default)]
pub struct Work(Arc<Activity>);

#[derive(Default)]
struct Activity {
    running: AtomicUsize,
    has_progressed: AtomicBool,
    is_closing: AtomicBool,
}

impl Work {
    /// Counts one piece of work until the result is dropped.
    pub fn begin(&self) -> Share {
        self.0.running.fetch_add(1, Ordering::Relaxed);
        Share { work: self.clone(), is_counted: AtomicBool::new(true) }
    }

    /// Makes the next request the last one of its connection.
    pub fn begin_closing(&self) {
        self.0.is_closing.store(true, Ordering::Relaxed);
    }

    pub fn is_closing(&self) -> bool {
        self.0.is_closing.load(Ordering::Relaxed)
    }

    /// Starts the grace period again.
    pub fn note_progress(&self) {
        self.0.has_progressed.store(true, Ordering::Relaxed);
    }

    /// Calls the handler, and counts it until it responds.
    pub fn call<B>(
        &self,
        handler: &Handler,
        request: Request<B>,
    ) -> impl Future<Output = Result<Response<Body>, !>> + Send + use<B>
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        let share = Arc::new(self.begin());
        let is_http2 = request.version() == Version::HTTP_2;
        let request = request
            .map(|body| Body::new(TrackedBody { body, is_http2, share: Arc::downgrade(&share) }));
        handler.call(request).map(move |response| {
            drop(share);
            response
        })
    }

    /// Runs a connection whose graceful shutdown has begun. Gives up once it has had no work for
    /// `limits::HTTP_STOP_GRACE`. The caller then drops it, which leaves open responses without
    /// their last chunk or trailers, so that clients see them fail.
    pub async fn finish(
        &self,
        connection: impl Future<Output = hyper::Result<()>>,
    ) -> hyper::Result<()> {
        tokio::select! {
            biased;
            ended = connection => ended,
            () = self.until_idle() => Ok(()),
        }
    }

    async fn until_idle(&self) {
        let mut idle_since = Instant::now();
        while idle_since.elapsed() < limits::HTTP_STOP_GRACE {
            sleep(POLL_INTERVAL).await;
            let has_progressed = self.0.has_progressed.swap(false, Ordering::Relaxed);
            if has_progressed || self.0.running.load(Ordering::Relaxed) > 0 {
                idle_since = Instant::now();
            }
        }
    }
}

/// One handler's part of the count. The handler's future owns it; a body may outlive that.
pub struct Share {
    work: Work,
    is_counted: AtomicBool,
}

impl Share {
    fn set_counted(&self, is_counted: bool) {
        if self.is_counted.swap(is_counted, Ordering::Relaxed) == is_counted {
            return;
        }
        if is_counted {
            self.work.0.running.fetch_add(1, Ordering::Relaxed);
        } else {
            self.work.0.running.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_counted(false);
    }
}

/// A request body. From the first wait for it until its end, its handler is not counted. It fails
/// unless the client has completed it.
struct TrackedBody<B> {
    body: B,
    is_http2: bool,
    share: Weak<Share>,
}

impl<B> TrackedBody<B> {
    fn set_counted(&self, is_counted: bool) {
        if let Some(share) = self.share.upgrade() {
            share.set_counted(is_counted);
        }
    }
}

impl<B: http_body::Body<Error: Into<axum::BoxError>> + Unpin> http_body::Body for TrackedBody<B> {
    type Data = B::Data;
    type Error = axum::BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Self::Error>>> {
        let tracked = self.get_mut();
        let frame = Pin::new(&mut tracked.body).poll_frame(cx);
        match &frame {
            Poll::Pending => tracked.set_counted(false),
            Poll::Ready(Some(Ok(_))) if !tracked.body.is_end_stream() => {}
            Poll::Ready(_) => tracked.set_counted(true),
        }
        // hyper takes a reset with NO_ERROR for the end of the body, and the part that has arrived
        // would be stored.
        if tracked.is_http2 && matches!(frame, Poll::Ready(None)) && !tracked.body.is_end_stream() {
            return Poll::Ready(Some(Err("the client has reset the stream".into())));
        }
        frame.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B> Drop for TrackedBody<B> {
    fn drop(&mut self) {
        self.set_counted(true);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::{StreamExt as _, stream};
    use http_body_util::BodyExt as _;

    use super::*;

    const WORK: Duration = Duration::from_secs(2);

    /// Reads the body, and then works for a while.
    async fn slow(request: Request<Body>) -> Result<Response<Body>, !> {
        request.into_body().collect().await.unwrap();
        sleep(WORK).await;
        Ok(Response::new(Body::empty()))
    }

    /// Returns a body whose chunks arrive with a delay each.
    fn delayed(chunks: usize) -> Body {
        Body::from_stream(stream::iter(0..chunks).then(|_| async {
            sleep(POLL_INTERVAL * 2).await;
            Ok::<_, !>(Bytes::from_static(b"x"))
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_waits_for_handlers_but_not_for_clients() {
        let stalled = Body::from_stream(stream::pending::<Result<Bytes, !>>());
        for (name, body, work_ends) in [
            ("no body", Body::empty(), WORK),
            ("a late body", delayed(1), POLL_INTERVAL * 2 + WORK),
            ("an endless body", delayed(usize::MAX), Duration::ZERO),
            ("a stalled body", stalled, Duration::ZERO),
        ] {
            let work = Work::default();
            let start = Instant::now();
            let handler = Handler::new(tower::service_fn(slow), crate::Routes(&[]));
            tokio::spawn(work.call(&handler, Request::new(body)));
            work.finish(pending()).await.unwrap();
            let error = start.elapsed().abs_diff(work_ends + limits::HTTP_STOP_GRACE);
            assert!(error <= POLL_INTERVAL * 2, "{name}: {:?}", start.elapsed());
        }
    }
}
