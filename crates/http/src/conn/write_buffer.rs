//! Buffers small writes until the next flush.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::AsyncWrite;

/// Limit of buffered bytes; what exceeds it is written at once.
const CAPACITY: usize = 16 * 1024;

/// Collects small writes, so that they are sent together.
#[derive(Debug, Default)]
pub struct WriteBuffer {
    held: BytesMut,
}

impl WriteBuffer {
    pub fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
        piece: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.held.len() + piece.len() > CAPACITY {
            ready!(self.poll_out(stream, cx))?;
            if piece.len() > CAPACITY {
                return Pin::new(stream).poll_write(cx, piece);
            }
        }
        self.held.extend_from_slice(piece);
        Poll::Ready(Ok(piece.len()))
    }

    /// Writes all buffered bytes. Callers do this before they flush or shut down the stream.
    pub fn poll_out<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut *stream).poll_write(cx, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.held.advance(written),
            }
        }
        // An idle connection holds no memory.
        self.held = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A writer that accepts so many bytes at once, and records each call.
    struct ShortWriter {
        most: usize,
        calls: Vec<Vec<u8>>,
    }

    impl AsyncWrite for ShortWriter {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = bytes.get(..self.most).unwrap_or(bytes).to_vec();
            let len = taken.len();
            self.calls.push(taken);
            Poll::Ready(Ok(len))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn write(buffer: &mut WriteBuffer, stream: &mut ShortWriter, piece: &[u8]) -> usize {
        poll_fn(|cx| buffer.poll_write(stream, cx, piece)).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn small_writes_are_coalesced_in_order() {
        let mut buffer = WriteBuffer::default();
        let mut stream = ShortWriter { most: usize::MAX, calls: Vec::new() };
        assert_eq!(write(&mut buffer, &mut stream, b"head").await, 4);
        assert_eq!(write(&mut buffer, &mut stream, b"message").await, 7);
        assert_eq!(write(&mut buffer, &mut stream, b"end").await, 3);
        assert_eq!(stream.calls.len(), 0);
        poll_fn(|cx| buffer.poll_out(&mut stream, cx)).await.unwrap();
        assert_eq!(stream.calls, [b"headmessageend"]);

        let (small, large) = (vec![1; CAPACITY], vec![2; CAPACITY + 1]);
        stream.calls.clear();
        assert_eq!(write(&mut buffer, &mut stream, b"a").await, 1);
        assert_eq!(write(&mut buffer, &mut stream, &small).await, CAPACITY);
        assert_eq!(write(&mut buffer, &mut stream, &large).await, CAPACITY + 1);
        assert_eq!(stream.calls, [vec![b'a'], small, large]);
    }

    #[tokio::test(start_paused = true)]
    async fn short_writes_are_continued() {
        let mut buffer = WriteBuffer::default();
        let mut stream = ShortWriter { most: 3, calls: Vec::new() };
        assert_eq!(write(&mut buffer, &mut stream, b"01234567").await, 8);
        poll_fn(|cx| buffer.poll_out(&mut stream, cx)).await.unwrap();
        assert_eq!(stream.calls.concat(), b"01234567");
        // A stream that accepts no bytes is an error.
        let mut stream = ShortWriter { most: 0, calls: Vec::new() };
        assert_eq!(write(&mut buffer, &mut stream, b"8").await, 1);
        let error = poll_fn(|cx| buffer.poll_out(&mut stream, cx)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }
}
