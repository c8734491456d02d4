//! Timeouts of a connection: slow heads, idle connections.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use remora_lifecycle::memory::{Class, Reservation};
use remora_model::limits;
use remora_net::Connection;

use super::h2_authority::Reader;
use super::linger::Linger;
use super::read_buffer::{Arrival, ReadBuffer};
use super::write_buffer::WriteBuffer;
use crate::target::Targets;

/// Timeouts of a connection.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionTimeouts {
    /// From the first byte of a request's header to the last. The first request's time starts with
    /// the connection.
    pub head: Duration,
    /// Without a request, until the next one begins.
    pub idle: Duration,
}

/// The result of checking a connection's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// No timeout has passed; check again at this time.
    Wait(Instant),
    /// The connection is unused and can be closed gracefully.
    Idle,
    /// A request's header was begun, but is still incomplete.
    HalfSent,
}

#[derive(Debug)]
struct State {
    requests: usize,
    /// When the current request's header began to arrive.
    head_since: Option<Instant>,
    quiet_since: Instant,
    /// HTTP/2: bytes between requests are frames of the protocol, not headers of requests.
    multiplexed: bool,
    /// The connection is closed as soon as the client does not keep up.
    is_evicted: bool,
    /// The connection is closed without waiting for a client that may still be sending.
    closes_at_once: bool,
    /// Woken at the end of a request, and by an eviction.
    waker: Option<Waker>,
}

/// Tracks the activity of a connection. Shared by its stream, its requests and its task.
#[derive(Debug, Clone)]
pub struct ConnectionTimer(Arc<Mutex<State>>);

impl ConnectionTimer {
    pub fn new(now: Instant) -> ConnectionTimer {
        ConnectionTimer(Arc::new(Mutex::new(State {
            requests: 0,
            head_since: Some(now),
            quiet_since: now,
            multiplexed: false,
            is_evicted: false,
            closes_at_once: false,
            waker: None,
        })))
    }

    /// Records that bytes arrived, and returns what they belong to.
    fn arrived(&self, now: Instant) -> Arrival {
        let mut state = self.0.lock();
        if state.multiplexed {
            Arrival::Frames
        } else if state.requests > 0 {
            Arrival::Body
        } else if state.head_since.is_some() {
            Arrival::Head
        } else {
            state.head_since = Some(now);
            Arrival::NewHead
        }
    }

    /// Records that the connection speaks HTTP/2.
    pub fn multiplex(&self) {
        let mut state = self.0.lock();
        state.multiplexed = true;
        state.head_since = None;
    }

    /// Records that a request's header is complete. The request lasts until the returned value is
    /// dropped.
    pub fn request(&self) -> RequestGuard {
        let mut state = self.0.lock();
        state.requests += 1;
        state.head_since = None;
        RequestGuard(self.clone())
    }

    /// Returns the number of requests in flight.
    pub fn requests(&self) -> usize {
        self.0.lock().requests
    }

    /// Returns ready unless a request is in flight on an HTTP/1 connection.
    fn poll_answered(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.requests == 0 || state.multiplexed {
            return Poll::Ready(());
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Records that the agent stops. An idle connection must not delay that.
    pub fn stop(&self) {
        let mut state = self.0.lock();
        state.closes_at_once = state.requests == 0 || state.multiplexed;
    }

    /// Makes a blocked write fail, which closes the connection and frees its unsent response.
    pub fn evict(&self) {
        let mut state = self.0.lock();
        state.is_evicted = true;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Returns the result of a write, or an error if it blocks on an evicted connection.
    fn unless_evicted<T>(
        &self,
        cx: &Context<'_>,
        write: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if write.is_ready() {
            return write;
        }
        let mut state = self.0.lock();
        if state.is_evicted {
            return Poll::Ready(Err(io::Error::other("the response was cut off")));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    pub fn check(&self, now: Instant, timeouts: ConnectionTimeouts) -> Verdict {
        let state = self.0.lock();
        if state.requests > 0 {
            return Verdict::Wait(now + timeouts.idle.min(timeouts.head));
        }
        if let Some(since) = state.head_since {
            let end = since + timeouts.head;
            return if now < end { Verdict::Wait(end) } else { Verdict::HalfSent };
        }
        // A header may begin at any time, and does not wake the task. To enforce its timeout within
        // twice the limit, the wait is never longer than the limit.
        let end = state.quiet_since + timeouts.idle;
        if now < end { Verdict::Wait(end.min(now + timeouts.head)) } else { Verdict::Idle }
    }
}

/// A request in flight, until its response is sent or given up.
#[derive(Debug)]
pub struct RequestGuard(ConnectionTimer);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.requests = state.requests.saturating_sub(1);
        state.quiet_since = Instant::now();
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

/// A stream that tracks arriving bytes, and rewrites those that hyper would reject. Written bytes
/// are buffered until a flush.
pub struct TimedStream {
    stream: Connection,
    reader: Reader,
    targets: Targets,
    read_buffer: ReadBuffer,
    write_buffer: WriteBuffer,
    timer: ConnectionTimer,
    last_read: Instant,
    /// Set if the client closes its side while a request is in flight. hyper sees the end of the
    /// stream when this timer fires, or earlier.
    half_closed: Option<Pin<Box<Sleep>>>,
    linger: Option<Linger>,
}

impl TimedStream {
    pub fn new(stream: Connection, timer: ConnectionTimer) -> TimedStream {
        TimedStream {
            stream,
            reader: Reader::default(),
            targets: Targets::new(),
            read_buffer: ReadBuffer::new(Class::ReadBuffers.pool()),
            write_buffer: WriteBuffer::default(),
            timer,
            last_read: Instant::now(),
            half_closed: None,
            linger: None,
        }
    }

    /// Reports the end of the stream. While a request is in flight, the end is delayed until
    /// `limits::HTTP_HALF_CLOSE_TIMEOUT` after the request's last byte: hyper takes it for a
    /// disconnect and drops the response, although `nc -N` and others have only finished sending. A
    /// client that closes later has timed out, and its request must not outlive its retry.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.timer.poll_answered(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        let half_closed =
            || Box::pin(sleep_until(self.last_read + limits::HTTP_HALF_CLOSE_TIMEOUT));
        self.half_closed.get_or_insert_with(half_closed).as_mut().poll(cx).map(Ok)
    }
}

impl AsyncRead for TimedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let timed = self.get_mut();
        if timed.targets.release(buf) {
            return Poll::Ready(Ok(()));
        }
        if timed.half_closed.is_some() {
            return timed.poll_end(cx);
        }
        let before = buf.filled().len();
        let TimedStream { stream, reader, read_buffer, .. } = timed;
        ready!(match read_buffer.max_read() {
            None => reader.poll_read(stream, cx, buf),
            Some(max) => reader.poll_read(&mut stream.take(max as u64), cx, buf),
        })?;
        if buf.filled().len() > before {
            timed.last_read = Instant::now();
            let arrival = timed.timer.arrived(timed.last_read);
            let bytes = match arrival {
                Arrival::Frames => timed.reader.block_sizes.max,
                _ => buf.filled().len() - before,
            };
            timed.read_buffer.record(bytes, arrival)?;
            timed.targets.escape(buf, before, arrival == Arrival::NewHead);
        } else if buf.remaining() > 0 {
            return timed.poll_end(cx);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TimedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let TimedStream { stream, write_buffer, timer, .. } = self.get_mut();
        let write = write_buffer.poll_write(stream, cx, buf);
        timer.unless_evicted(cx, write)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let TimedStream { stream, write_buffer, .. } = self.get_mut();
        ready!(write_buffer.poll_out(stream, cx))?;
        Pin::new(stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let TimedStream { stream, write_buffer, timer, linger, .. } = self.get_mut();
        if linger.is_none() {
            ready!(write_buffer.poll_out(stream, cx))?;
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }
        if timer.0.lock().closes_at_once {
            return Poll::Ready(Ok(()));
        }
        linger.get_or_insert_with(Linger::begin).poll(stream, cx).map(Ok)
    }

    /// With vectored writes, h2 flushes before the end of a response whose message has 256 bytes or
    /// more. Without them, it copies up to 1 KiB and goes on.
    fn is_write_vectored(&self) -> bool {
        false
    }
}

/// The body of a response. Its request is in flight until this is dropped.
pub struct GuardedBody<B> {
    pub body: B,
    pub _guard: RequestGuard,
    /// The memory of an HTTP/2 stream.
    pub _memory: Option<Reservation>,
}

impl<B: Body + Unpin> Body for GuardedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::time::sleep;

    use super::*;

    const TIMEOUTS: ConnectionTimeouts =
        ConnectionTimeouts { head: Duration::from_secs(10), idle: Duration::from_secs(60) };

    fn after(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn the_header_timeout_and_the_idle_timeout_are_separate() {
        let start = Instant::now();
        let timer = ConnectionTimer::new(start);
        assert_eq!(timer.check(after(start, 10), TIMEOUTS), Verdict::HalfSent, "nothing came");
        let guard = timer.request();
        let long = after(start, 1000);
        assert!(matches!(timer.check(long, TIMEOUTS), Verdict::Wait(_)), "a request may last");
        drop(guard);
        assert!(matches!(timer.check(after(start, 59), TIMEOUTS), Verdict::Wait(_)));
        assert_eq!(timer.check(after(start, 60), TIMEOUTS), Verdict::Idle);
        timer.arrived(after(start, 30));
        timer.arrived(after(start, 39));
        let late = after(start, 40);
        assert_eq!(timer.check(late, TIMEOUTS), Verdict::HalfSent, "by its first byte");
    }

    #[tokio::test(start_paused = true)]
    async fn http2_frames_between_requests_start_no_header_timeout() {
        let start = Instant::now();
        let timer = ConnectionTimer::new(start);
        timer.arrived(start);
        timer.multiplex();
        timer.arrived(after(start, 20));
        assert!(matches!(timer.check(after(start, 59), TIMEOUTS), Verdict::Wait(_)));
        assert_eq!(timer.check(after(start, 60), TIMEOUTS), Verdict::Idle);
        let timer = ConnectionTimer::new(start);
        timer.arrived(start);
        assert_eq!(timer.check(after(start, 10), TIMEOUTS), Verdict::HalfSent);
    }

    #[tokio::test(start_paused = true)]
    async fn a_half_closed_connection_stays_open_for_its_response() {
        let limit = limits::HTTP_HALF_CLOSE_TIMEOUT;
        for (waited, answer, heard) in [
            (Duration::ZERO, limit / 2, limit / 2),
            (Duration::ZERO, limit * 2, limit),
            (limit * 2, limit * 2, Duration::ZERO),
        ] {
            let (mut client, ours) = tokio::io::duplex(64);
            let timer = ConnectionTimer::new(Instant::now());
            let mut timed = TimedStream::new(Box::new(ours), timer.clone());
            let guard = timer.request();
            sleep(waited).await;
            client.shutdown().await.unwrap();
            let closed = Instant::now();
            let answered = async {
                sleep(answer).await;
                drop(guard);
            };
            let heard_of = async {
                assert_eq!(timed.read(&mut [0; 8]).await.unwrap(), 0);
                closed.elapsed()
            };
            let ((), after) = tokio::join!(answered, heard_of);
            assert!(after.abs_diff(heard) <= Duration::from_millis(1), "{after:?}");
        }
    }
}
