//! Entry points for the fuzz targets in `fuzz/`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead as _, ReadBuf};

use crate::EscapePaths;
use crate::conn::h2_authority::Reader;

/// Returns what hyper gets of a connection's bytes when it reads `piece` bytes at a time.
pub fn rewrite_authorities(mut received: &[u8], piece: usize) -> Vec<u8> {
    let mut reader = Reader::default();
    read_all(piece, |context, buffer| reader.poll_read(&mut received, context, buffer))
}

/// Returns what h2 gets through [`EscapePaths`] when it reads `piece` bytes at a time.
pub fn escape_paths(received: &[u8], piece: usize) -> Vec<u8> {
    let mut stream = EscapePaths::new(received);
    read_all(piece, |context, buffer| Pin::new(&mut stream).poll_read(context, buffer))
}

fn read_all(
    piece: usize,
    mut poll_read: impl FnMut(&mut Context<'_>, &mut ReadBuf<'_>) -> Poll<io::Result<()>>,
) -> Vec<u8> {
    let mut context = Context::from_waker(Waker::noop());
    let mut space = vec![0; piece];
    let mut output = Vec::new();
    loop {
        let mut buffer = ReadBuf::new(&mut space);
        let read = poll_read(&mut context, &mut buffer);
        if !matches!(read, Poll::Ready(Ok(()))) || buffer.filled().is_empty() {
            return output;
        }
        output.extend_from_slice(buffer.filled());
    }
}
