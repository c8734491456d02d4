//! The checksum at the end of the small files that an agent reads back.
//!
//! It is a line of spaces and tabs, one for each bit. Parsers of JSON and postcard skip it, so
//! earlier releases still read these files. Their own files have no such line, and are accepted.
//! That hides no single fault: damage to the line leaves the content intact, and content that is
//! truncated does not parse.

use super::digest_of;

/// Bytes of the SHA-256 digest that are kept.
const DIGEST_BYTES: usize = 8;
const TRAILER_LEN: usize = 1 + 8 * DIGEST_BYTES;

/// The content of a file is not what was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it does not match its checksum")]
pub struct Mismatch;

/// Returns the checksum of `content` as it is stored.
pub fn trailer(content: &[u8]) -> Vec<u8> {
    let mut trailer = vec![b'\n'];
    for byte in digest_of(content).0.into_iter().take(DIGEST_BYTES) {
        trailer.extend((0..8_u8).map(|bit| if (byte >> bit) & 1 == 0 { b' ' } else { b'\t' }));
    }
    trailer
}

/// Returns `content` followed by its checksum.
pub fn append(mut content: Vec<u8>) -> Vec<u8> {
    let trailer = trailer(&content);
    content.extend(trailer);
    content
}

/// Returns the content of a file without its checksum, if it has one.
pub fn verify(file: &[u8]) -> Result<&[u8], Mismatch> {
    let Some((content, stored)) = file.split_last_chunk::<TRAILER_LEN>() else { return Ok(file) };
    let [first, bits @ ..] = stored;
    if *first != b'\n' || !bits.iter().all(|bit| matches!(bit, b' ' | b'\t')) {
        return Ok(file);
    }
    if trailer(content) == stored.as_slice() { Ok(content) } else { Err(Mismatch) }
}
