//! Detects HTTP/1 or HTTP/2 by the first bytes.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, ReadBuf};

use remora_net::Rewind;

/// The connection preface of an HTTP/2 client (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Bytes of the first read. Most request headers fit into it.
const PIECE: usize = 512;

/// The HTTP version that a client speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DetectedVersion {
    Http1,
    Http2,
}

/// Reads until the HTTP version is certain. A stream that ends earlier is HTTP/1.
pub async fn detect_version<S: AsyncRead + Unpin>(
    mut stream: S,
) -> io::Result<(DetectedVersion, Rewind<S>)> {
    let mut first = BytesMut::new();
    let version = loop {
        let received = poll_fn(|cx| take_piece(&mut stream, cx, &mut first)).await?;
        if first.starts_with(PREFACE) {
            break DetectedVersion::Http2;
        }
        if received == 0 || !PREFACE.starts_with(&first) {
            break DetectedVersion::Http1;
        }
    };
    Ok((version, Rewind::new(first, stream)))
}

/// Reads once, and returns the number of bytes.
fn take_piece<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    first: &mut BytesMut,
) -> Poll<io::Result<usize>> {
    // On the stack: the task would keep the buffer for as long as the connection lasts.
    let mut room = [0; PIECE];
    let mut piece = ReadBuf::new(&mut room);
    ready!(Pin::new(stream).poll_read(cx, &mut piece))?;
    first.extend_from_slice(piece.filled());
    Poll::Ready(Ok(piece.filled().len()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// Returns the version detected for bytes that arrive in pieces, and what is read afterwards.
    async fn detected(pieces: &[&[u8]]) -> (DetectedVersion, Vec<u8>) {
        let (mut client, server) = duplex(4096);
        let sends = async {
            for piece in pieces {
                client.write_all(piece).await.unwrap();
                tokio::task::yield_now().await;
            }
            drop(client);
        };
        let reads = async {
            let (version, mut stream) = detect_version(server).await.unwrap();
            let mut all = Vec::new();
            stream.read_to_end(&mut all).await.unwrap();
            (version, all)
        };
        tokio::join!(sends, reads).1
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_bytes_decide_the_version_and_are_read_again() {
        let long = [b"GET / HTTP/1.1\r\n".as_slice(), &[b'x'; 3 * PIECE]].concat();
        let two = [PREFACE, b"frames"].concat();
        for (version, sent) in [
            (DetectedVersion::Http2, &*two),
            (DetectedVersion::Http1, b"GET / HTTP/1.1\r\n\r\n"),
            (DetectedVersion::Http1, b"PRI * HTTP/2.0\r\n\r\nXX"),
            (DetectedVersion::Http1, b"PRI * "),
            (DetectedVersion::Http1, b"PROPFIND / HTTP/1.1\r\n\r\n"),
            (DetectedVersion::Http1, b""),
            (DetectedVersion::Http1, &long),
        ] {
            assert_eq!(detected(&[sent]).await, (version, sent.to_vec()));
            let single: Vec<&[u8]> = sent.chunks(1).collect();
            assert_eq!(detected(&single).await, (version, sent.to_vec()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_rest_of_a_head_is_read_with_its_beginning() {
        let (mut client, server) = duplex(8 * PIECE);
        let head = vec![b'x'; 2 * PIECE];
        client.write_all(&head).await.unwrap();
        let (_, mut stream) = detect_version(server).await.unwrap();
        let mut room = vec![0; 4 * PIECE];
        assert_eq!(stream.read(&mut room).await.unwrap(), head.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_with_a_small_buffer_gets_everything() {
        let (mut client, server) = duplex(4096);
        client.write_all(b"0123456789").await.unwrap();
        let (_, mut stream) = detect_version(server).await.unwrap();
        client.write_all(b"abc").await.unwrap();
        drop(client);
        let mut all = Vec::new();
        let mut room = [0; 4];
        loop {
            let read = stream.read(&mut room).await.unwrap();
            if read == 0 {
                break;
            }
            all.extend_from_slice(&room[..read]);
        }
        assert_eq!(all, b"0123456789abc");
    }
}
