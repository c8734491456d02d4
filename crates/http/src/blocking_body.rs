//! A response body written by blocking code, with backpressure.

use std::io::{self, Write};

use bytes::Bytes;
use futures::{Stream, stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use remora_model::limits;

/// Chunks that are buffered for a slow client.
const WAITING: usize = 4;

/// Returns the output of `write` in chunks of `size` bytes, the last one shorter. `write` runs on a
/// blocking thread. It fails once the client has disconnected or stalled. That error is dropped, so
/// the client has to know the length.
pub fn written(
    size: usize,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send {
    let (sender, mut receiver) = mpsc::channel(WAITING);
    tokio::task::spawn_blocking(move || {
        let mut out = Pieces { sender, size, piece: Vec::with_capacity(size) };
        let _ = write(&mut out).and_then(|()| out.send());
    });
    stream::poll_fn(move |cx| receiver.poll_recv(cx))
}

struct Pieces {
    sender: mpsc::Sender<Bytes>,
    size: usize,
    piece: Vec<u8>,
}

impl Pieces {
    fn send(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(self.size));
        if piece.is_empty() {
            return Ok(());
        }
        let sending = self.sender.send_timeout(piece.into(), limits::DOWNLOAD_STALL_TIMEOUT);
        Handle::current().block_on(sending).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let now = bytes.get(..self.size - self.piece.len()).unwrap_or(bytes);
        self.piece.extend_from_slice(now);
        if self.piece.len() >= self.size {
            self.send()?;
        }
        Ok(now.len())
    }

    /// Does nothing: a chunk is sent once it is full.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn chunks_have_a_fixed_size_whatever_the_size_of_writes() {
        let all: Vec<u8> = (0..=255).collect();
        let expected = all.clone();
        let pieces = written(10, move |out| {
            let (first, rest) = all.split_at(25);
            out.write_all(first)?;
            out.flush()?;
            rest.iter().try_for_each(|byte| out.write_all(&[*byte]))
        });
        let pieces: Vec<Bytes> = pieces.collect().await;
        let sizes: Vec<usize> = pieces.iter().map(Bytes::len).collect();
        assert_eq!(sizes, [[10; 25].as_slice(), &[6]].concat());
        assert_eq!(pieces.concat(), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn the_writer_fails_once_the_client_stalls() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let _stalled = written(1, move |out| {
            let _ = sender.send(out.write_all(&[0; WAITING + 1]).is_err());
            Ok(())
        });
        // Paused time does not advance by itself while a blocking task runs.
        let start = std::time::Instant::now();
        while receiver.is_empty() {
            assert!(start.elapsed().as_secs() < 60, "the writer is still blocked");
            tokio::time::advance(limits::DOWNLOAD_STALL_TIMEOUT).await;
        }
        assert_eq!(receiver.recv().await, Some(true));
    }

    #[tokio::test]
    async fn the_writer_fails_once_the_client_disconnects() {
        let (told, hears) = tokio::sync::oneshot::channel();
        let pieces = written(10, move |out| {
            // More than the buffer holds, so the writer cannot finish before the client is gone.
            let failed = out.write_all(&[0; 10 * (WAITING + 1)]).map_err(|error| error.kind());
            let _ = told.send(failed);
            Ok(())
        });
        drop(pieces);
        assert_eq!(hears.await, Ok(Err(io::ErrorKind::BrokenPipe)));
    }
}
