//! A connection with buffers for both directions. It holds no buffer while it waits.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWrite as _, ReadBuf};
use tokio::time::timeout;

use remora_model::limits;

use super::stream::Stream;
use crate::message::Break;

/// The size of a read, in bytes. Smaller pieces of output are copied, and sent together.
const READ_SIZE: usize = 16 * 1024;
/// The size of a read while a large body streams through, which saves most system calls.
const LARGE_READ_SIZE: usize = 128 * 1024;

pub(crate) struct Socket {
    pub stream: Stream,
    /// The bytes that were read and not consumed yet.
    pub input: BytesMut,
    /// The number of bytes of `input` that are known not to be a complete head.
    scanned: usize,
    /// The last read was large, so the next one probably is too.
    is_streaming: bool,
    output: Output,
    /// At least one byte was written.
    pub has_written: bool,
    /// The kernel reports a reset once, to a read or a write. Later reads look like an orderly end.
    failure: Option<Box<Break>>,
}

/// The bytes to write, in this order.
#[derive(Default)]
struct Output {
    copied: Vec<u8>,
    /// The number of bytes of `copied` that are written.
    position: usize,
    data: Bytes,
    suffix: &'static [u8],
    /// The stream has not been flushed since the last write. TLS keeps some bytes until then.
    is_dirty: bool,
}

/// Why no head could be read.
#[derive(Debug)]
pub(crate) enum HeadError<E> {
    Broken(Break),
    TooLarge,
    Malformed(E),
}

impl Socket {
    pub(crate) fn new(stream: Stream) -> Socket {
        Socket {
            stream,
            input: BytesMut::new(),
            scanned: 0,
            is_streaming: false,
            output: Output::default(),
            has_written: false,
            failure: None,
        }
    }

    /// Appends at least one byte to `input`.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>> {
        let read = if self.is_streaming {
            self.input.reserve(LARGE_READ_SIZE);
            pin!(self.stream.read_buf(&mut self.input)).poll(cx)
        } else {
            // The bytes arrive on the stack, so the buffer is only as large as they are.
            let mut room = [MaybeUninit::uninit(); READ_SIZE];
            let mut piece = ReadBuf::uninit(&mut room);
            let read = Pin::new(&mut self.stream).poll_read(cx, &mut piece);
            match piece.filled() {
                [] => {}
                // A new buffer is cheaper than the growth of an empty one.
                bytes if self.input.is_empty() => self.input = bytes.into(),
                bytes => self.input.extend_from_slice(bytes),
            }
            read.map_ok(|()| piece.filled().len())
        };
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        match ready!(read) {
            Ok(count @ 1..) => {
                self.is_streaming = count >= READ_SIZE;
                return Poll::Ready(Ok(()));
            }
            Ok(0) => {}
            // Many programs end TLS without `close_notify`.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => self.failure = Some(Box::new(error.into())),
        }
        Poll::Ready(Err(self.failure().unwrap_or(Break::Closed)))
    }

    /// Returns the failure of the connection, if a read or a write has shown one.
    pub(crate) fn failure(&self) -> Option<Break> {
        self.failure.as_deref().cloned()
    }

    /// Reads until `parse` finds the head of a message, and removes the head from the input.
    pub(crate) fn poll_head<T, E>(
        &mut self,
        cx: &mut Context<'_>,
        parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, E>,
    ) -> Poll<Result<T, HeadError<E>>> {
        loop {
            // Most heads arrive at once. One that arrives byte by byte is not parsed again for each
            // byte, except for those that identify the protocol.
            let may_be_complete = self.scanned < 16 || has_blank_line(&self.input, self.scanned);
            if self.input.len() > self.scanned
                && may_be_complete
                && let Some((len, head)) = parse(&self.input).map_err(HeadError::Malformed)?
            {
                self.input.advance(len);
                self.scanned = 0;
                let is_allowed = len <= limits::HTTP_HEADERS;
                return Poll::Ready(if is_allowed { Ok(head) } else { Err(HeadError::TooLarge) });
            }
            if self.input.len() > limits::HTTP_HEADERS {
                return Poll::Ready(Err(HeadError::TooLarge));
            }
            self.scanned = self.input.len();
            ready!(self.poll_fill(cx)).map_err(HeadError::Broken)?;
        }
    }

    /// Returns whether the output has to be flushed before more is queued.
    pub(crate) fn is_full(&self) -> bool {
        let Output { copied, data, suffix, .. } = &self.output;
        copied.len() >= READ_SIZE || !data.is_empty() || !suffix.is_empty()
    }

    /// Queues a copy of a few bytes.
    pub(crate) fn queue(&mut self, bytes: &[u8]) {
        self.output.copied.extend_from_slice(bytes);
    }

    /// Queues a few bytes, if possible without a copy.
    pub(crate) fn queue_owned(&mut self, bytes: Vec<u8>) {
        if self.output.copied.is_empty() {
            self.output.copied = bytes;
        } else {
            self.queue(&bytes);
        }
    }

    /// Queues data and a suffix. The output may be full afterwards.
    pub(crate) fn queue_data(&mut self, data: Bytes, suffix: &'static [u8]) {
        if data.len() < READ_SIZE {
            self.queue(&data);
            self.queue(suffix);
        } else {
            self.output.data = data;
            self.output.suffix = suffix;
        }
    }

    /// Queues all that has been read from another socket.
    pub(crate) fn queue_input_of(&mut self, source: &mut Socket) {
        if source.input.len() < READ_SIZE {
            self.queue_owned(std::mem::take(&mut source.input).into());
        } else {
            self.queue_data(source.input.split().freeze(), b"");
        }
    }

    /// Writes all that is queued.
    #[inline]
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Break>> {
        // An exchange flushes at each poll, often with nothing queued.
        if !self.output.is_dirty && matches!(self.output.parts(), [[], [], []]) {
            return Poll::Ready(Ok(()));
        }
        self.poll_write_output(cx).map_err(|error| self.record_write_error(error))
    }

    fn record_write_error(&mut self, error: io::Error) -> Break {
        // With these errors, the peer closed in an orderly way before it reset the connection, or
        // the next read reports the reset.
        let is_orderly =
            matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::NotConnected);
        let failure = Break::from(error);
        if !is_orderly {
            self.failure = Some(Box::new(failure.clone()));
        }
        self.output = Output::default();
        failure
    }

    #[inline(never)]
    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let stream = Pin::new(&mut self.stream);
            let written = match self.output.parts() {
                [[], [], []] => {
                    ready!(stream.poll_flush(cx))?;
                    self.output = Output::default();
                    return Poll::Ready(Ok(()));
                }
                [part, [], []] | [[], part, []] => stream.poll_write(cx, part),
                parts => stream.poll_write_vectored(cx, &parts.map(IoSlice::new)),
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.output.advance(count),
            }
            self.has_written = true;
        }
    }

    /// Writes all that is queued, and closes the sending side. A failure shows in the next read.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if ready!(self.poll_flush(cx)).is_ok()
            && let Err(error) = ready!(Pin::new(&mut self.stream).poll_shutdown(cx))
        {
            self.record_write_error(error);
        }
        Poll::Ready(())
    }

    /// Returns whether the connection can be closed at once. Closing over unread bytes would reset
    /// it, and TLS has a closing message.
    pub(crate) fn may_close(&self) -> bool {
        self.input.is_empty() && !matches!(self.stream, Stream::Tls(_))
    }

    /// Closes the sending side, then discards what the client sends, until it closes, is silent or
    /// takes too long. If unread bytes were left, the kernel would reset the connection, and a
    /// client that is still sending would lose the response.
    pub(crate) async fn close(mut self, max_time: Duration) {
        let closing = async {
            poll_fn(|cx| self.poll_shutdown(cx)).await;
            loop {
                self.input.clear();
                let read = timeout(limits::REJECTED_BODY_DRAIN, poll_fn(|cx| self.poll_fill(cx)));
                if !matches!(read.await, Ok(Ok(()))) {
                    return;
                }
            }
        };
        let _ = timeout(max_time, closing).await;
    }
}

impl Output {
    fn parts(&self) -> [&[u8]; 3] {
        [&self.copied[self.position..], &self.data, self.suffix]
    }

    fn advance(&mut self, count: usize) {
        let of_copied = count.min(self.copied.len() - self.position);
        let of_data = (count - of_copied).min(self.data.len());
        self.position += of_copied;
        self.data.advance(of_data);
        self.suffix = &self.suffix[count - of_copied - of_data..];
        self.is_dirty = true;
    }
}

/// Returns whether an empty line ends after the first `scanned` bytes.
fn has_blank_line(input: &[u8], scanned: usize) -> bool {
    // The line break before the empty line may be in the last two bytes that were scanned.
    let start = scanned.saturating_sub(2).min(input.len());
    let fresh = &input[start..];
    let ends = fresh.iter().enumerate().filter(|(_, byte)| **byte == b'\n');
    let mut next_lines = ends.filter_map(|(at, _)| fresh.get(at + 1..));
    next_lines.any(|line| matches!(line, [b'\n', ..] | [b'\r', b'\n', ..]))
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn a_head_is_read_in_pieces_of_any_size() {
        const HEAD: &[u8] = b"First-Field: b\r\nSecond-Field: d\r\n\r\n";
        let parse = |input: &[u8]| -> Result<_, ()> {
            let end = input.windows(4).position(|four| four == b"\r\n\r\n");
            Ok(end.map(|end| (end + 4, input[..end + 4].to_vec())))
        };
        for size in [1, 2, 3, 5, 100] {
            let (near, mut far) = UnixStream::pair().unwrap();
            let mut socket = Socket::new(Stream::Unix(near));
            let mut head = Poll::Pending;
            for piece in HEAD.chunks(size) {
                assert!(head.is_pending(), "{size}");
                far.write_all(piece).await.unwrap();
                poll_fn(|cx| socket.poll_fill(cx)).await.unwrap();
                head = socket.poll_head(&mut Context::from_waker(Waker::noop()), parse);
            }
            assert!(matches!(head, Poll::Ready(Ok(head)) if head == HEAD), "{size}");
        }
    }
}
