//! Lets the streams of an HTTP/2 connection share a system call.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// Runs a connection. Whenever a busy one is woken, the other tasks that are ready run first.
/// Otherwise tokio runs it right after each stream that has queued a frame, to write only that.
pub fn batch_writes<F: Future>(
    mut connection: Pin<&mut F>,
    is_busy: impl Fn() -> bool,
) -> impl Future<Output = F::Output> {
    let mut has_yielded = true;
    poll_fn(move |cx| {
        has_yielded = !has_yielded && is_busy();
        if !has_yielded {
            return connection.as_mut().poll(cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}
