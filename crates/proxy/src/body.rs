//! Finds the end of an HTTP/1 message body (RFC 9112, sections 6 and 7). Bodies are forwarded as
//! they arrive; this module only counts their bytes.

/// The rest of a body that has not been read yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Body {
    Length(u64),
    Chunked(Chunk),
    /// A response body that ends when its connection closes.
    UntilClose,
}

/// The parser's position in a chunked body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Chunk {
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
    /// At the beginning of a line after the last chunk.
    Trailer,
    TrailerField,
    TrailerFieldEnd,
    /// After the CR of the empty line.
    LastLine,
    Complete,
}

/// The body is not valid HTTP/1 framing, so its end cannot be determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BadChunk;

impl Body {
    pub(super) const EMPTY: Body = Body::Length(0);
    pub(super) const CHUNKED: Body = Body::Chunked(Chunk::Begin);

    pub(super) fn is_complete(&self) -> bool {
        matches!(self, Body::Length(0) | Body::Chunked(Chunk::Complete))
    }

    /// Returns how many of these bytes belong to the body. Passes its data to `content`, without
    /// the framing of the chunks.
    pub(super) fn take(
        &mut self,
        input: &[u8],
        mut content: impl FnMut(&[u8]),
    ) -> Result<usize, BadChunk> {
        let mut rest = input;
        while let Some(first) = rest.first()
            && !self.is_complete()
        {
            let used = match self {
                Body::Length(left) | Body::Chunked(Chunk::Data(left)) => {
                    let used =
                        usize::try_from(*left).map_or(rest.len(), |left| left.min(rest.len()));
                    *left -= used as u64;
                    used
                }
                Body::UntilClose => rest.len(),
                Body::Chunked(chunk) => {
                    *chunk = chunk.after(*first)?;
                    rest = rest.get(1..).unwrap_or_default();
                    continue;
                }
            };
            let (data, behind) = rest.split_at(used);
            content(data);
            rest = behind;
            if let Body::Chunked(chunk @ Chunk::Data(0)) = self {
                *chunk = Chunk::DataEnd;
            }
        }
        Ok(input.len() - rest.len())
    }
}

impl Chunk {
    /// Parses the next byte of the framing. The parser is strict: if proxy and instance understood
    /// the framing differently, a client could smuggle a request past one of them.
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
            (Chunk::SizeEnd(0), b'\n') => Chunk::Trailer,
            (Chunk::SizeEnd(size), b'\n') => Chunk::Data(size),
            (Chunk::DataEnd, b'\r') => Chunk::Between,
            (Chunk::Between, b'\n') => Chunk::Begin,
            (Chunk::Trailer, b'\r') => Chunk::LastLine,
            (Chunk::TrailerField, b'\r') => Chunk::TrailerFieldEnd,
            (Chunk::Trailer | Chunk::TrailerField, byte) if byte != b'\n' => Chunk::TrailerField,
            (Chunk::TrailerFieldEnd, b'\n') => Chunk::Trailer,
            (Chunk::LastLine, b'\n') => Chunk::Complete,
            _ => return Err(BadChunk),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the input in pieces of that size. Returns how many bytes belong to the body, its
    /// data, and whether it is complete.
    fn read(
        mut body: Body,
        input: &[u8],
        piece: usize,
    ) -> Result<(usize, Vec<u8>, bool), BadChunk> {
        let (mut used, mut said) = (0, Vec::new());
        for piece in input.chunks(piece) {
            used += body.take(piece, |data| said.extend_from_slice(data))?;
        }
        Ok((used, said, body.is_complete()))
    }

    #[test]
    fn a_body_ends_where_its_length_or_its_last_chunk_says() {
        let chunks = b"5\r\nhello\r\n0A ;a=\"b\"\r\n, 90123456\r\n0\r\nX-Sum: 1\r\n\r\n";
        let all = [&chunks[..], b"GET /"].concat();
        for piece in [1, 2, 3, 7, 100] {
            let told = read(Body::CHUNKED, &all, piece).unwrap();
            assert_eq!(told, (chunks.len(), b"hello, 90123456".to_vec(), true), "{piece}");
            let told = read(Body::Length(7), b"12345678", piece).unwrap();
            assert_eq!(told, (7, b"1234567".to_vec(), true));
            assert_eq!(read(Body::UntilClose, b"123", piece).unwrap(), (3, b"123".to_vec(), false));
        }
        assert_eq!(read(Body::Length(7), b"123", 9).unwrap(), (3, b"123".to_vec(), false));
        assert_eq!(read(Body::EMPTY, b"123", 9).unwrap(), (0, vec![], true));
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
