//! Decodes HTTP/1 message bodies (RFC 9112, sections 6 and 7).

use bytes::{Buf as _, Bytes, BytesMut};

use remora_model::limits;

use super::Frame;
use super::head::Trailers;

/// Chunks below this size are copied, in bytes.
const SMALL_CHUNK: usize = 4096;

/// The rest of a body that has not been read yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    Length(u64),
    Chunked(Chunk),
    /// A response body that ends when its connection closes.
    UntilClose,
}

/// How the receiver of a body finds its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Length(u64),
    Chunked,
    UntilClose,
}

/// The parser's position in a chunked body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chunk {
    /// Before the first digit of a chunk's size.
    Begin,
    Size(u64),
    /// In the spaces after the size.
    Padding(u64),
    Extension(u64),
    /// After the CR of the size's line.
    SizeEnd(u64),
    /// This many bytes of the chunk are left.
    Data(u64),
    DataEnd,
    /// After the CR that follows a chunk.
    Between,
    /// After the last chunk. This many bytes of the input are known not to end the trailers.
    Trailers(usize),
    Complete,
}

/// The body is not valid HTTP/1 framing, so its end cannot be determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadChunk;

impl Body {
    pub(crate) const EMPTY: Body = Body::Length(0);
    pub(crate) const CHUNKED: Body = Body::Chunked(Chunk::Begin);

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self, Body::Length(0) | Body::Chunked(Chunk::Complete))
    }

    /// Removes the next frame from the input. Returns none if that needs more input.
    pub(crate) fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, BadChunk> {
        match self {
            Body::Length(0) => Ok(Some(Frame::Last(Bytes::new()))),
            _ if input.is_empty() => Ok(None),
            Body::Length(left) => {
                let data = take(input, left);
                Ok(Some(if *left == 0 { Frame::Last(data) } else { Frame::Data(data) }))
            }
            Body::UntilClose => Ok(Some(Frame::Data(input.split().freeze()))),
            Body::Chunked(chunk) => chunk.decode(input),
        }
    }
}

/// Removes up to `left` bytes from the input, and counts them.
fn take(input: &mut BytesMut, left: &mut u64) -> Bytes {
    let count = usize::try_from(*left).map_or(input.len(), |left| left.min(input.len()));
    *left -= count as u64;
    input.split_to(count).freeze()
}

impl Chunk {
    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, BadChunk> {
        while let Some(byte) = input.first().copied() {
            match self {
                Chunk::Data(left) => {
                    let mut data = take(input, left);
                    // A small chunk must not keep a whole read buffer alive.
                    if data.len() < SMALL_CHUNK {
                        data = Bytes::copy_from_slice(&data);
                    }
                    if *left == 0 {
                        *self = Chunk::DataEnd;
                    }
                    return Ok(Some(Frame::Data(data)));
                }
                Chunk::Trailers(scanned) => {
                    let Some(end) = find_trailers_end(input, scanned)? else { break };
                    *self = Chunk::Complete;
                    let trailers = Trailers::from_http1(&input.split_to(end)).ok_or(BadChunk)?;
                    return Ok(Some(match trailers.size() {
                        0 => Frame::Last(Bytes::new()),
                        _ => Frame::Trailers(trailers),
                    }));
                }
                _ => {
                    *self = self.after(byte)?;
                    input.advance(1);
                }
            }
        }
        Ok(None)
    }

    /// Parses the next byte of the framing. The parser is strict: if another proxy in front of this
    /// one understood the framing differently, a client could smuggle a request past it.
    fn after(self, byte: u8) -> Result<Chunk, BadChunk> {
        let digit = char::from(byte).to_digit(16).map(u64::from);
        Ok(match (self, byte) {
            (Chunk::Begin, _) => Chunk::Size(digit.ok_or(BadChunk)?),
            (Chunk::Size(size), b'\r')
            | (Chunk::Padding(size), b'\r')
            | (Chunk::Extension(size), b'\r') => Chunk::SizeEnd(size),
            (Chunk::Size(size) | Chunk::Padding(size), b';') => Chunk::Extension(size),
            (Chunk::Size(size) | Chunk::Padding(size), b' ' | b'\t') => Chunk::Padding(size),
            (Chunk::Size(size), _) => {
                let shifted = size.checked_mul(16).ok_or(BadChunk)?;
                Chunk::Size(shifted + digit.ok_or(BadChunk)?)
            }
            (Chunk::Extension(size), byte) if byte != b'\n' => Chunk::Extension(size),
            (Chunk::SizeEnd(0), b'\n') => Chunk::Trailers(0),
            (Chunk::SizeEnd(size), b'\n') => Chunk::Data(size),
            (Chunk::DataEnd, b'\r') => Chunk::Between,
            (Chunk::Between, b'\n') => Chunk::Begin,
            _ => return Err(BadChunk),
        })
    }
}

/// Returns the length of the trailer section with its empty line; none if it is incomplete.
fn find_trailers_end(input: &[u8], scanned: &mut usize) -> Result<Option<usize>, BadChunk> {
    while let Some(byte) = input.get(*scanned) {
        *scanned += 1;
        match &input[..*scanned] {
            [b'\r', b'\n'] | [.., b'\n', b'\r', b'\n'] => return Ok(Some(*scanned)),
            _ if *scanned > limits::HTTP_HEADERS => return Err(BadChunk),
            [.., b'\r', b'\n'] => {}
            _ if *byte == b'\n' => return Err(BadChunk),
            _ => {}
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes the input in pieces of that size. Returns the data with the trailers in brackets,
    /// the bytes after the body, and whether the body is complete.
    fn read(mut body: Body, input: &[u8], size: usize) -> Result<(String, String, bool), BadChunk> {
        let mut buffer = BytesMut::new();
        let mut content = Vec::new();
        for piece in input.chunks(size) {
            buffer.extend_from_slice(piece);
            while !body.is_complete() {
                match body.decode(&mut buffer)? {
                    Some(Frame::Data(data) | Frame::Last(data)) => content.extend(data),
                    Some(Frame::Trailers(lines)) => {
                        content.extend([b"[", &*lines.into_text(), b"]"].concat())
                    }
                    None => break,
                }
            }
        }
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        Ok((text(&content), text(&buffer), body.is_complete()))
    }

    #[test]
    fn a_body_ends_where_its_length_or_its_last_chunk_says() {
        let chunks = "5\r\nhello\r\n0A ;a=\"b\"\r\n, 90123456\r\n0\r\nX-Sum: 1\r\n\r\nGET /";
        let hop_by_hop = "0\r\nConnection: close\r\nContent-Length: 1\r\n\r\n";
        for (body, input, content, rest, is_complete) in [
            (Body::CHUNKED, chunks, "hello, 90123456[X-Sum: 1\r\n]", "GET /", true),
            (Body::CHUNKED, "1\r\na\r\n0\r\n\r\n", "a", "", true),
            (Body::CHUNKED, hop_by_hop, "", "", true),
            (Body::Length(7), "12345678", "1234567", "8", true),
            (Body::Length(7), "123", "123", "", false),
            (Body::UntilClose, "123", "123", "", false),
            (Body::EMPTY, "123", "", "123", true),
        ] {
            for size in [1, 2, 3, 7, 100] {
                let expected = (content.to_owned(), rest.to_owned(), is_complete);
                assert_eq!(read(body.clone(), input.as_bytes(), size), Ok(expected), "{size}");
            }
        }
    }

    #[test]
    fn ambiguous_chunks_are_rejected() {
        for wrong in [
            "\r\n",
            "x\r\n",
            "-1\r\n",
            "0x5\r\nhello\r\n",
            "5 5\r\nhello\r\n",
            "5\nhello\r\n",
            "5\r\r\nhello\r\n",
            "5;a\nhello\r\n",
            "5\r\nhello!\r\n",
            "5\r\nhello\n0\r\n\r\n",
            "0\r\nA: b\n\r\n",
            "0\r\n\n",
            "10000000000000000\r\n",
        ] {
            assert_eq!(read(Body::CHUNKED, wrong.as_bytes(), 100), Err(BadChunk), "{wrong:?}");
        }
    }
}
