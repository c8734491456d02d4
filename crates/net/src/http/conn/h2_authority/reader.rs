//! Reads a connection and rewrites its `:authority` fields.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

use super::frames::Frames;

/// Reads from a connection, and holds back an incomplete frame until it can be rewritten.
#[derive(Debug)]
pub struct Reader {
    frames: Frames,
    /// Received bytes that were not passed on: the beginning of a frame, and usually empty.
    kept: BytesMut,
    /// How many of them may be passed on.
    free: usize,
}

impl Reader {
    pub fn new() -> Reader {
        Reader { frames: Frames::new(), kept: BytesMut::new(), free: 0 }
    }

    pub fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.free == 0 {
            if self.kept.is_empty() {
                let before = buf.filled().len();
                ready!(Pin::new(&mut *stream).poll_read(cx, buf))?;
                let received = buf.filled_mut().get_mut(before..).unwrap_or_default();
                let gone = self.frames.pass(received);
                if gone == received.len() {
                    return Poll::Ready(Ok(()));
                }
                self.kept.extend_from_slice(received.get(gone..).unwrap_or_default());
                buf.set_filled(before + gone);
                if gone > 0 {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let received = ready!(poll_read_buf(Pin::new(&mut *stream), cx, &mut self.kept))?;
                // At the end of the stream an incomplete frame is passed on unchanged.
                self.free =
                    if received == 0 { self.kept.len() } else { self.frames.pass(&mut self.kept) };
            }
        }
        let len = self.free.min(buf.remaining());
        buf.put_slice(self.kept.get(..len).unwrap_or_default());
        self.kept.advance(len);
        self.free -= len;
        if self.kept.is_empty() {
            self.kept = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}
