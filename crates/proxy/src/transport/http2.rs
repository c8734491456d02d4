//! Flow control and write batching, for the HTTP/2 connections on both sides of the proxy.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

/// The flow-control window of one stream, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 256 * 1024;
/// The flow-control window of a connection. Stalled streams must not use it up, or they would block
/// the others: it is enough for a thousand.
pub(crate) const CONNECTION_WINDOW: u32 = 1024 * STREAM_WINDOW;

/// Runs a connection. Whenever that is woken, the other tasks that are ready run first. Otherwise
/// tokio runs it right after each stream that has queued a frame, and each frame is a system call.
pub(crate) async fn batch_writes(connection: impl Future<Output = ()>) {
    let mut connection = pin!(connection);
    let mut is_due = false;
    poll_fn(|cx| {
        is_due = !is_due;
        if is_due {
            return connection.as_mut().poll(cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
