//! The header fields that a proxy interprets.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};
use httparse::{EMPTY_HEADER, Error, Header, Status};

use crate::message::grpc;

/// Most heads have fewer fields than this. Others need an allocation.
const INLINE_FIELDS: usize = 24;

/// The role of a header field for a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Any,
    Host,
    Length,
    Codings,
    Connection,
    Upgrade,
    KeepAlive,
    Te,
    /// Another field that is always hop-by-hop.
    HopByHop,
    Trailer,
    Date,
    ContentType,
    Authorization,
    Expect,
    MaxForwards,
    Via,
    ForwardedFor,
    ForwardedProto,
}

impl Field {
    pub(super) fn is_hop_by_hop(self) -> bool {
        use Field::{Codings, Connection, HopByHop, KeepAlive, Te, Upgrade};
        matches!(self, Codings | Connection | Upgrade | KeepAlive | Te | HopByHop)
    }
}

/// Identifies a field by its name. The length rules out nearly all names, so few are compared.
pub(super) fn field(name: &str) -> Field {
    match name.len() {
        2 if is(name, b"te") => Field::Te,
        3 if is(name, b"via") => Field::Via,
        4 if is(name, b"host") => Field::Host,
        4 if is(name, b"date") => Field::Date,
        6 if is(name, b"expect") => Field::Expect,
        7 if is(name, b"upgrade") => Field::Upgrade,
        7 if is(name, b"trailer") => Field::Trailer,
        10 if is(name, b"connection") => Field::Connection,
        10 if is(name, b"keep-alive") => Field::KeepAlive,
        12 if is(name, b"content-type") => Field::ContentType,
        12 if is(name, b"max-forwards") => Field::MaxForwards,
        13 if is(name, b"authorization") => Field::Authorization,
        14 if is(name, b"content-length") => Field::Length,
        15 if is(name, b"x-forwarded-for") => Field::ForwardedFor,
        16 if is(name, b"proxy-connection") => Field::HopByHop,
        17 if is(name, b"transfer-encoding") => Field::Codings,
        17 if is(name, b"x-forwarded-proto") => Field::ForwardedProto,
        18 if is(name, b"proxy-authenticate") => Field::HopByHop,
        19 if is(name, b"proxy-authorization") => Field::HopByHop,
        _ => Field::Any,
    }
}

/// Compares without case. With a constant length, this takes one comparison for each eight bytes.
#[inline(always)]
fn is<const N: usize>(name: &str, lower_case: &[u8; N]) -> bool {
    // This bit makes a letter lower case. No other character of a name becomes a letter or `-` by it.
    const LOWER_CASE: u64 = u64::from_ne_bytes([0x20; 8]);
    let fold = |bytes: &[u8]| {
        let mut word = [0; 8];
        word[..bytes.len()].copy_from_slice(bytes);
        u64::from_ne_bytes(word) | LOWER_CASE
    };
    let Ok(name) = <&[u8; N]>::try_from(name.as_bytes()) else { return false };
    let ((words, rest), (known, known_rest)) = (name.as_chunks::<8>(), lower_case.as_chunks::<8>());
    words.iter().zip(known).all(|(word, known)| fold(word) == fold(known))
        && fold(rest) == fold(known_rest)
}

/// A summary of the header fields that the proxy acts on.
#[derive(Debug, Default)]
pub(super) struct Summary<'h> {
    pub hosts: usize,
    pub host: Option<&'h [u8]>,
    pub length: Option<u64>,
    pub codings: Codings,
    pub close: bool,
    pub keep_alive: bool,
    /// The `timeout` in `Keep-Alive`: the sender closes a connection that is idle for this long.
    pub idle_timeout: Option<Duration>,
    /// The protocol in `Upgrade`.
    pub protocol: Option<&'h [u8]>,
    upgrades: bool,
    pub expects: bool,
    /// `TE` lists `trailers`.
    pub accepts_trailers: bool,
    pub announces_trailers: bool,
    pub has_date: bool,
    pub has_forwarded_for: bool,
    pub has_forwarded_proto: bool,
    pub is_grpc: bool,
    /// `Authorization` has a scheme that authenticates the connection (RFC 4559, section 6).
    pub authenticates_connection: bool,
    /// `Connection` names other fields, which are hop-by-hop too.
    names: bool,
}

/// The content of `Transfer-Encoding`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Codings {
    pub any: bool,
    /// The last coding is `chunked`.
    pub chunked: bool,
    /// A coding changes the content, as `gzip` does.
    pub other: bool,
}

impl<'h> Summary<'h> {
    pub(super) fn of(fields: &[Header<'h>]) -> Result<Summary<'h>, &'static str> {
        let mut summary = Summary::default();
        let mut chunked = 0;
        for one in fields {
            match field(one.name) {
                Field::Host => {
                    summary.hosts += 1;
                    summary.host = Some(one.value);
                }
                Field::Length => {
                    let length = length(one.value).ok_or("its Content-Length is not a number")?;
                    if summary.length.replace(length).is_some_and(|other| other != length) {
                        return Err("it has two Content-Lengths");
                    }
                }
                Field::Codings => {
                    summary.codings.any = true;
                    for coding in one.value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                        // The field is forwarded unchanged, and not every recipient skips these.
                        if coding.is_empty() {
                            return Err("its Transfer-Encoding has an empty coding");
                        }
                        summary.codings.chunked = coding.eq_ignore_ascii_case(b"chunked");
                        chunked += usize::from(summary.codings.chunked);
                        summary.codings.other |=
                            !summary.codings.chunked && !coding.eq_ignore_ascii_case(b"identity");
                    }
                }
                Field::Connection => {
                    for option in tokens(one.value) {
                        let is = |known: &[u8]| option.eq_ignore_ascii_case(known);
                        match () {
                            () if is(b"close") => summary.close = true,
                            () if is(b"keep-alive") => summary.keep_alive = true,
                            () if is(b"upgrade") => summary.upgrades = true,
                            () => summary.names = true,
                        }
                    }
                }
                Field::KeepAlive => {
                    summary.idle_timeout = idle_timeout(one.value).or(summary.idle_timeout);
                }
                Field::Upgrade => summary.protocol = Some(one.value),
                Field::Expect => {
                    summary.expects = one.value.eq_ignore_ascii_case(b"100-continue");
                }
                Field::Te => summary.accepts_trailers |= count_word(one.value, "trailers") > 0,
                Field::Trailer => summary.announces_trailers = true,
                Field::Date => summary.has_date = true,
                Field::ForwardedFor => summary.has_forwarded_for = true,
                Field::ForwardedProto => summary.has_forwarded_proto = true,
                Field::ContentType => summary.is_grpc = grpc::is_content_type(one.value),
                Field::Authorization => {
                    let scheme =
                        one.value.split(u8::is_ascii_whitespace).next().unwrap_or_default();
                    summary.authenticates_connection |= scheme.eq_ignore_ascii_case(b"NTLM")
                        || scheme.eq_ignore_ascii_case(b"Negotiate");
                }
                _ => {}
            }
        }
        if chunked > 1 {
            return Err("its Transfer-Encoding has chunked twice");
        }
        Ok(summary)
    }

    /// Returns the protocol that a client wants to switch to. HTTP/2 is ignored: the client offers
    /// it only to its direct peer, and the settings that it needs are not forwarded.
    pub(super) fn wanted_protocol(&self) -> Option<&'h [u8]> {
        let other = |protocol: &&[u8]| !protocol.eq_ignore_ascii_case(b"h2c");
        self.protocol.filter(|_| self.upgrades).filter(other)
    }

    /// Returns whether `Connection` declares the field as hop-by-hop.
    pub(super) fn is_named(&self, fields: &[Header<'_>], name: &str) -> bool {
        let options = fields.iter().filter(|one| field(one.name) == Field::Connection);
        self.names && options.into_iter().any(|one| count_word(one.value, name) > 0)
    }
}

fn length(value: &[u8]) -> Option<u64> {
    // `parse` would accept a sign.
    let append = |number: u64, byte: &u8| {
        number.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)?.into())
    };
    value.iter().try_fold(0, append).filter(|_| !value.is_empty())
}

/// Parses `timeout=5, max=100` (RFC 2068, section 19.7.1.1).
fn idle_timeout(value: &[u8]) -> Option<Duration> {
    tokens(value).find_map(|parameter| {
        let (name, seconds) = str::from_utf8(parameter).ok()?.split_once('=')?;
        let seconds = seconds.trim().trim_matches('"').parse().ok()?;
        name.trim().eq_ignore_ascii_case("timeout").then(|| Duration::from_secs(seconds))
    })
}

/// Returns the parts of a comma-separated list.
fn tokens(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).filter(|token| !token.is_empty())
}

/// Returns how often a list contains a word, alone or after others, such as a name in `Via`.
pub(super) fn count_word(value: &[u8], word: &str) -> usize {
    let words = value.split(|byte| matches!(byte, b',' | b' ' | b'\t'));
    words.filter(|one| one.eq_ignore_ascii_case(word.as_bytes())).count()
}

/// The bytes that a part of a head may have.
pub(super) struct ByteSet([bool; 256]);

impl ByteSet {
    pub(super) const fn alphanumeric_and(mut others: &[u8]) -> ByteSet {
        let mut set = [false; 256];
        let mut byte = 0_u8;
        while byte.is_ascii() {
            set[byte as usize] = byte.is_ascii_alphanumeric();
            byte += 1;
        }
        while let [byte, rest @ ..] = others {
            set[*byte as usize] = true;
            others = rest;
        }
        ByteSet(set)
    }

    pub(super) fn contains_all(&self, text: &[u8]) -> bool {
        text.iter().all(|byte| self.0[usize::from(*byte)])
    }
}

/// Returns whether all bytes may be part of a method (RFC 9110, section 5.6.2).
pub(super) fn is_token(text: &[u8]) -> bool {
    static ALLOWED: ByteSet = ByteSet::alphanumeric_and(b"!#$%&'*+-.^_`|~");
    ALLOWED.contains_all(text)
}

/// Inlined, because many names are constants, which are then copied without a call.
#[inline(always)]
pub(super) fn write(head: &mut Vec<u8>, name: &str, value: &[u8]) {
    head.extend_from_slice(name.as_bytes());
    head.extend_from_slice(b": ");
    head.extend_from_slice(value);
    head.extend_from_slice(b"\r\n");
}

/// Parses the header fields. Once they are complete, calls `read` with their length in bytes and
/// the fields.
pub(super) fn fields<T>(
    block: &[u8],
    read: impl FnOnce(usize, &[Header<'_>]) -> T,
) -> Result<Option<T>, &'static str> {
    let (mut few, mut many) = ([EMPTY_HEADER; INLINE_FIELDS], Vec::new());
    let mut parsed = httparse::parse_headers(block, &mut few);
    if parsed == Err(Error::TooManyHeaders) {
        many.resize(block.iter().filter(|byte| **byte == b'\n').count(), EMPTY_HEADER);
        parsed = httparse::parse_headers(block, &mut many);
    }
    match parsed {
        Ok(Status::Complete((len, fields))) => Ok(Some(read(len, fields))),
        Ok(Status::Partial) => Ok(None),
        Err(Error::HeaderName) => Err("the name of a header has an invalid character"),
        Err(Error::HeaderValue) => Err("the value of a header has an invalid character"),
        Err(_) => Err("a line of its head is malformed"),
    }
}

/// Returns the names and values in lines that [`write`] has written.
pub(super) fn lines(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    block.split(|byte| *byte == b'\n').filter_map(|line| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((name, value.get(1..)?.trim_ascii()))
    })
}

/// Returns the first value of a field in such lines.
pub(super) fn find<'b>(block: &'b [u8], name: &str) -> Option<&'b [u8]> {
    lines(block).find(|field| field.0.eq_ignore_ascii_case(name.as_bytes())).map(|field| field.1)
}

/// Converts such lines for HTTP/2; none if it cannot carry them. The values share the block.
pub(super) fn parse_for_http2(block: &Bytes) -> Option<Vec<(HeaderName, HeaderValue)>> {
    let mut fields = Vec::with_capacity(INLINE_FIELDS / 2);
    for (name, value) in lines(block) {
        let value = HeaderValue::from_maybe_shared(block.slice_ref(value)).ok()?;
        fields.push((HeaderName::from_bytes(name).ok()?, value));
    }
    Some(fields)
}

/// Returns the map that h2 sends; none if the fields are too many for one.
pub(crate) fn to_map(fields: impl Iterator<Item = (HeaderName, HeaderValue)>) -> Option<HeaderMap> {
    let mut map = HeaderMap::try_with_capacity(fields.size_hint().1?.min(INLINE_FIELDS)).ok()?;
    for (name, value) in fields {
        // These concern a connection of HTTP/1 (RFC 9113, section 8.2.2).
        if !matches!(name, CONNECTION | TRANSFER_ENCODING | UPGRADE) {
            map.try_append(name, value).ok()?;
        }
    }
    Some(map)
}

/// Removes spaces before colons and joins folded lines, as a proxy does in a response (RFC 9112,
/// sections 5.1 and 5.2). Returns the length of the original too; none if that is incomplete.
pub(super) fn repair(block: &[u8]) -> Option<(usize, Vec<u8>)> {
    let mut repaired = Vec::new();
    let mut len = 0;
    for line in block.split_inclusive(|byte| *byte == b'\n') {
        len += line.len();
        match line {
            b"\n" | b"\r\n" => return Some((len, [repaired.as_slice(), b"\r\n"].concat())),
            [b' ' | b'\t', ..] => {
                repaired.truncate(repaired.trim_ascii_end().len());
                repaired.push(b' ');
                repaired.extend_from_slice(line.trim_ascii());
            }
            _ => {
                let colon = line.iter().position(|byte| *byte == b':').unwrap_or(line.len());
                let (name, value) = line.split_at(colon);
                repaired.extend_from_slice(name.trim_ascii_end());
                repaired.extend_from_slice(value.trim_ascii_end());
            }
        }
        repaired.extend_from_slice(b"\r\n");
    }
    None
}
