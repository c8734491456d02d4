//! A buffered socket of an HTTP/1 connection.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;

use remora_model::limits;

use super::idle_timeout::IdleTimeout;
use super::stream::Stream;

/// The size of a read, in bytes.
const READ_SIZE: usize = 16 * 1024;
/// The size of a read while a large body streams through, which saves most system calls.
const LARGE_READ_SIZE: usize = 128 * 1024;

/// A stream with the bytes that were read from it and not consumed yet.
pub(super) struct Socket {
    pub stream: Stream,
    pub input: BytesMut,
}

/// Why no head could be read.
#[derive(Debug)]
pub(super) enum HeadError<E> {
    /// The stream has ended or broken.
    End(Option<io::Error>),
    TooLarge,
    Malformed(E),
}

impl Socket {
    pub(super) fn new(stream: Stream) -> Socket {
        Socket { stream, input: BytesMut::new() }
    }

    /// Returns whether the connection can be closed at once. Closing over unread bytes would reset
    /// it, and TLS has a closing message.
    pub(super) fn may_close(&self) -> bool {
        self.input.is_empty() && !matches!(self.stream, Stream::Tls(_))
    }

    /// Closes the sending side, then discards what the client sends, until it closes, is silent or
    /// takes too long. If unread bytes were left, the kernel would reset the connection, and a
    /// client that is still sending would lose the response.
    pub(super) async fn close(mut self, most: Duration) {
        // The client has disconnected.
        if self.stream.shutdown().await.is_err() {
            return;
        }
        let listening = async {
            self.input.clear();
            while let Ok(Ok(1..)) =
                timeout(limits::REJECTED_BODY_DRAIN, fill(&mut self.stream, &mut self.input)).await
            {
                self.input.clear();
            }
        };
        let _ = timeout(most, listening).await;
    }
}

/// Reads more bytes; returns 0 at the end of the stream.
pub(super) async fn fill<R: AsyncRead + Unpin>(
    from: &mut R,
    input: &mut BytesMut,
) -> io::Result<usize> {
    if input.capacity() - input.len() >= READ_SIZE {
        return from.read_buf(input).await;
    }
    // The bytes arrive on the stack, so a connection that waits needs no buffer for them.
    poll_fn(|cx| {
        let mut room = [MaybeUninit::uninit(); READ_SIZE];
        let mut piece = ReadBuf::uninit(&mut room);
        ready!(Pin::new(&mut *from).poll_read(cx, &mut piece))?;
        input.extend_from_slice(piece.filled());
        Poll::Ready(Ok(piece.filled().len()))
    })
    .await
}

/// Removes a forwarded piece of a body from the buffer. After a large piece, grows the buffer.
pub(super) fn consume(input: &mut BytesMut, used: usize) {
    input.advance(used);
    if used >= READ_SIZE {
        input.reserve(LARGE_READ_SIZE);
    }
}

/// Reads until `parse` finds the head of a message, and removes the head from the input.
pub(super) async fn read_head<R: AsyncRead + Unpin, T, E>(
    from: &mut R,
    input: &mut BytesMut,
    activity: &IdleTimeout,
    parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, E>,
) -> Result<T, HeadError<E>> {
    let mut seen = 0;
    loop {
        // Most heads arrive at once. One that arrives byte by byte is not parsed again for each
        // byte.
        if !input.is_empty()
            && (seen == 0 || has_blank_line(input, seen))
            && let Some((len, head)) = parse(input).map_err(HeadError::Malformed)?
        {
            input.advance(len);
            return Ok(head);
        }
        if input.len() > limits::HTTP_HEADERS {
            return Err(HeadError::TooLarge);
        }
        seen = input.len();
        match fill(from, input).await {
            Ok(0) => return Err(HeadError::End(None)),
            Ok(_) => activity.touch(),
            Err(error) => return Err(HeadError::End(Some(error))),
        }
    }
}

/// Returns whether an empty line ends after the first `seen` bytes.
fn has_blank_line(input: &[u8], seen: usize) -> bool {
    let fresh = input.get(seen.saturating_sub(2)..).unwrap_or_default();
    let ends = fresh.iter().enumerate().filter(|(_, byte)| **byte == b'\n');
    let behind = ends.filter_map(|(at, _)| fresh.get(at + 1..));
    behind.into_iter().any(|rest| matches!(rest, [b'\n', ..] | [b'\r', b'\n', ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_head_is_read_in_pieces_of_any_size() {
        let activity = IdleTimeout::new();
        let parse = |input: &[u8]| -> Result<_, ()> {
            let end = input.windows(4).position(|four| four == b"\r\n\r\n");
            Ok(end.map(|end| (end + 4, input[..end].to_vec())))
        };
        for piece in [1, 2, 3, 5, 100] {
            let parts = b"A: b\r\nC: d\r\n\r\nbody".chunks(piece);
            let mut from = in_pieces(parts);
            let mut input = BytesMut::new();
            let head = read_head(&mut from, &mut input, &activity, parse).await.unwrap();
            assert_eq!(head, b"A: b\r\nC: d", "{piece}");
        }
    }

    /// Returns a stream that yields these pieces, one at a time.
    fn in_pieces<'p>(pieces: impl Iterator<Item = &'p [u8]>) -> impl AsyncRead + Unpin {
        let pieces: Vec<_> = pieces.map(|piece| io::Result::Ok(piece.to_vec())).collect();
        let pieces = pieces.into_iter().map(|piece| piece.map(io::Cursor::new));
        tokio_util::io::StreamReader::new(futures::stream::iter(pieces))
    }
}
