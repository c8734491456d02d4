//! Entry points for the fuzz targets in `fuzz/`.

use std::task::{Context, Poll, Waker};

use tokio::io::ReadBuf;

use super::conn::h2_authority::Reader;

/// Returns what hyper gets of a connection's bytes when it reads `piece` bytes at a time.
pub fn rewrite_authorities(mut received: &[u8], piece: usize) -> Vec<u8> {
    let mut reader = Reader::new();
    let mut context = Context::from_waker(Waker::noop());
    let mut space = vec![0; piece];
    let mut output = Vec::new();
    loop {
        let mut buffer = ReadBuf::new(&mut space);
        let read = reader.poll_read(&mut received, &mut context, &mut buffer);
        if !matches!(read, Poll::Ready(Ok(()))) || buffer.filled().is_empty() {
            return output;
        }
        output.extend_from_slice(buffer.filled());
    }
}
