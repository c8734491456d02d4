//! Percent-encodes the visible bytes in a `:path` that the `http` crate rejects.
//!
//! curl and Go send `?query=up{job="x"}` as it was typed, and most servers accept it. h2 resets the
//! stream before the application sees the request. So the path is escaped before h2 reads it.
//!
//! An escaped path must not enter h2's dynamic table. It is longer than the client's entry, so h2
//! would evict entries to which the client still refers. The request's `:scheme` is inserted as a
//! *placeholder* instead: the indexes stay the same, and a shorter entry only delays evictions.
//! References to a placeholder are then replaced with the escaped path.
//!
//! A path stays as it is, and h2 resets its stream, in these cases:
//! * Its name refers to an entry of the dynamic table that is not a placeholder.
//! * The client inserts it, and it is shorter than the placeholder (6 bytes for `http`, 7 for
//!   `https`), or the request's `:scheme` is not from the static table.
//! * The header block would exceed `limits::HTTP_HEADERS`.

mod block;
mod placeholders;

#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use remora_model::limits;

use super::h2_authority::Authorities;
use super::h2_rewrite::frames::{Edit, HEAD, Head, Replacement, Rewrite};
use super::h2_rewrite::headers::{Field, Literal, Name, fields};
use super::h2_rewrite::reader::Reader;
use block::{Block, BlockError};
use placeholders::Placeholders;

/// Indexes of `:path` in the static table (RFC 7541, appendix A).
const PATH_INDEXES: [usize; 2] = [4, 5];
/// First byte of a literal `:path`.
const PATH: u8 = 0x04;
/// First byte of a literal `:scheme`.
const SCHEME: u8 = 0x06;
/// Flag in such a byte: the field is added to the dynamic table.
const INSERT: u8 = 0x40;

/// The server's side of an HTTP/2 connection, from the first byte of the preface. Percent-encodes
/// `<`, `>` and the backtick in the paths of requests, `"`, `<` and `>` in their queries, and bytes
/// that are not UTF-8. Replaces an invalid `:authority` with a placeholder. Writes pass through.
///
/// The server must keep the default maximum frame size and header table size, and limit header
/// lists to `limits::HTTP_HEADERS`.
#[derive(Debug)]
pub struct EscapePaths<S> {
    stream: S,
    reader: Reader<Paths>,
}

impl<S> EscapePaths<S> {
    pub fn new(stream: S) -> EscapePaths<S> {
        EscapePaths { stream, reader: Reader::default() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapePaths<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let EscapePaths { stream, reader } = self.get_mut();
        reader.poll_read(stream, cx, buf)
    }
}

remora_net::delegate_async_write!(EscapePaths, stream);

/// A range of a header block, and the bytes that replace it.
type Splice = (Range<usize>, Vec<u8>);

#[derive(Debug, Default)]
struct Paths {
    placeholders: Placeholders,
}

impl Rewrite for Paths {
    fn rewrite(&mut self, head: Head, received: &mut [u8]) -> Option<Edit> {
        Authorities.rewrite(head, received)?;
        let block = match Block::read(head, received) {
            Ok(block) => block,
            Err(BlockError::Incomplete) => return None,
            Err(BlockError::Invalid) => {
                // The block's insertions are not counted, so the indexes are unknown from now on.
                self.placeholders = Placeholders::default();
                return Some(Edit::Pass(HEAD + head.len));
            }
        };
        let splices = self.find_splices(&block.fields);
        if splices.is_empty() {
            return Some(Edit::Pass(block.len));
        }
        let frames = block.encode(&apply(&block.fields, splices));
        Some(Edit::Replace(Replacement { len: block.len, frames }))
    }
}

impl Paths {
    /// Returns the changes to a header block, and records its insertions into the dynamic table.
    fn find_splices(&mut self, block: &[u8]) -> Vec<Splice> {
        let mut splices = Vec::new();
        // A second path makes a request malformed. It is never expanded, which bounds the output.
        let mut has_path = false;
        for (range, field) in fields(block) {
            match field {
                Field::Indexed(index) if !has_path => {
                    if let Some(path) = self.placeholders.get(index) {
                        splices.push((range, encode_literal(PATH, path)));
                        has_path = true;
                    }
                }
                Field::Literal(literal) => {
                    let names_placeholder = matches!(
                        literal.name,
                        Name::Indexed(index) if self.placeholders.get(index).is_some()
                    );
                    let is_first_path = !has_path
                        && (names_placeholder || literal.name.is(block, b":path", &PATH_INDEXES));
                    has_path |= is_first_path;
                    if is_first_path && let Some(escaped) = self.escape(block, &range, &literal) {
                        splices.extend(escaped);
                    } else if names_placeholder {
                        let name = if literal.is_inserted { INSERT | PATH } else { PATH };
                        splices.push((range.start..literal.value.head, vec![name]));
                    }
                    if literal.is_inserted {
                        self.placeholders.count_insertion();
                    }
                }
                Field::Indexed(_) | Field::TableSizeUpdate => {}
            }
        }
        splices
    }

    /// Returns the changes that escape the path in `range`; none if it stays as it is.
    fn escape(
        &mut self,
        block: &[u8],
        range: &Range<usize>,
        literal: &Literal,
    ) -> Option<Vec<Splice>> {
        let mut is_rejected = rejected_bytes();
        // Nearly every path ends here.
        if literal.value.has_only_short_codes(block)
            || !literal.value.any(block, |byte| is_rejected(byte) || !byte.is_ascii())
        {
            return None;
        }
        let path = literal.value.text(block)?;
        let escaped = percent_encode(&path);
        if escaped.len() == path.len() {
            return None;
        }
        let field = encode_literal(PATH, &escaped);
        if block.len() - range.len() + field.len() > limits::HTTP_HEADERS {
            return None;
        }
        if !literal.is_inserted {
            return Some(vec![(range.clone(), field)]);
        }
        let (scheme_range, scheme) = find_scheme(block)?;
        let size = ":path".len() + path.len();
        if ":scheme".len() + scheme.len() > size {
            return None;
        }
        self.placeholders.add(size, escaped);
        // The scheme moves to the path's position, which keeps the order of the insertions.
        let both = [encode_literal(INSERT | SCHEME, scheme.as_bytes()), field].concat();
        Some(vec![(scheme_range, Vec::new()), (range.clone(), both)])
    }
}

/// Finds a `:scheme` whose name and value are from the static table.
fn find_scheme(block: &[u8]) -> Option<(Range<usize>, &'static str)> {
    fields(block).find_map(|(range, field)| match field {
        Field::Indexed(6) => Some((range, "http")),
        Field::Indexed(7) => Some((range, "https")),
        _ => None,
    })
}

/// Returns a function that takes the bytes of a `:path` in order, and reports whether each is a
/// visible one that `http::uri::PathAndQuery` rejects.
fn rejected_bytes() -> impl FnMut(u8) -> bool {
    let mut in_query = false;
    // A fragment is dropped without a check.
    let mut in_fragment = false;
    move |byte| {
        in_query |= byte == b'?';
        in_fragment |= byte == b'#';
        let quote = if in_query { b'"' } else { b'`' };
        !in_fragment && (byte == b'<' || byte == b'>' || byte == quote)
    }
}

fn percent_encode(path: &[u8]) -> Vec<u8> {
    let mut is_rejected = rejected_bytes();
    // h2 closes the whole connection over a path that is not UTF-8.
    let is_text = str::from_utf8(path).is_ok();
    crate::url::escape(path, |byte| is_rejected(byte) || !(is_text || byte.is_ascii()))
}

/// Encodes a field from its first byte and its value (RFC 7541, sections 5 and 6.2).
fn encode_literal(first: u8, value: &[u8]) -> Vec<u8> {
    let mut field = vec![first, value.len().min(0x7f) as u8];
    if let Some(mut rest) = value.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            field.push(0x80 | (rest & 0x7f) as u8);
            rest >>= 7;
        }
        field.push(rest as u8);
    }
    field.extend_from_slice(value);
    field
}

/// Returns the block with the splices, which do not overlap.
fn apply(block: &[u8], mut splices: Vec<Splice>) -> Vec<u8> {
    splices.sort_unstable_by_key(|(range, _)| range.start);
    let mut output = Vec::with_capacity(block.len());
    let mut copied = 0;
    for (range, bytes) in splices {
        output.extend_from_slice(&block[copied..range.start]);
        output.extend_from_slice(&bytes);
        copied = range.end;
    }
    output.extend_from_slice(&block[copied..]);
    output
}
