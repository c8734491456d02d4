//! The header rules of a proxy (RFC 9110, section 7.6), for every version of HTTP. Hop-by-hop
//! fields are removed, and forwarding fields are added. Everything else is forwarded unchanged: the
//! target, and the case and order of the fields.
//!
//! A rule that each protocol implements separately goes missing in one of them. So the rules read
//! borrowed fields and write to a [`Head`], and one path serves all pairs of versions. A head is
//! converted only if it changes its version.

mod added;
mod fields;
mod request;
mod response;
mod rewrite;
mod storage;
mod trailers;

use httparse::Header;

pub(crate) use added::{Via, to_value};
pub(crate) use fields::to_map;
pub(crate) use request::{Destination, Hop, Request, RequestLine, destination, request};
pub(crate) use response::{Response, ResponseContext, StatusLine, response};
pub use rewrite::is_reserved_header;
pub(crate) use storage::{Head, Http2Line, Original};
pub(crate) use trailers::Trailers;

/// The version of HTTP that a client or an instance uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Http10,
    Http11,
    Http2,
}

impl Version {
    /// Parses the version in the first line of an HTTP/1 message. A higher minor version counts as
    /// the highest known one (RFC 9110, section 6.2).
    fn parse(word: &[u8]) -> Option<Version> {
        match word.strip_prefix(b"HTTP/1.")? {
            b"0" => Some(Version::Http10),
            [b'1'..=b'9'] => Some(Version::Http11),
            _ => None,
        }
    }
}

/// The fields of a message that was received.
#[derive(Clone, Copy)]
pub(crate) struct Received<'r> {
    pub fields: &'r [Header<'r>],
    /// Over HTTP/2, the original of each field.
    pub originals: &'r [Original<'r>],
    /// The HTTP/2 stream has not ended with its head.
    pub has_frames: bool,
}

impl<'r> Received<'r> {
    fn http1(fields: &'r [Header<'r>]) -> Received<'r> {
        Received { fields, originals: &[], has_frames: false }
    }
}

/// What a client's request says about the form of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Recipient {
    pub version: Version,
    /// The client wants only the head of the response.
    pub is_head: bool,
    pub is_grpc: bool,
    /// The client may send another request on its HTTP/1 connection.
    pub keep_alive: bool,
}

/// Returns the first line without its line break, and the offset of the next one. Skips empty lines
/// before it (RFC 9112, section 2.2).
pub(crate) fn first_line(input: &[u8]) -> Option<(&[u8], usize)> {
    let rest = input.trim_ascii_start();
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let line = rest.get(..end)?;
    Some((line.strip_suffix(b"\r").unwrap_or(line), input.len() - rest.len() + end + 1))
}
