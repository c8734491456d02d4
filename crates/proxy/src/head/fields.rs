//! The header fields that a proxy interprets.

use std::time::Duration;

use httparse::{EMPTY_HEADER, Error, Header, Status};

/// Most heads have fewer fields than this. Others need an allocation.
const INLINE_FIELDS: usize = 48;

/// The role of a header field for a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Any,
    Host,
    Length,
    Codings,
    Connection,
    Upgrade,
    /// Always hop-by-hop.
    HopByHop,
    Expect,
    MaxForwards,
    Via,
    ForwardedFor,
    ForwardedProto,
}

/// Identifies a field by its name. The length rules out nearly all names, so few are compared.
pub(super) fn field(name: &str) -> Field {
    match name.len() {
        2 if is(name, b"te") => Field::HopByHop,
        3 if is(name, b"via") => Field::Via,
        4 if is(name, b"host") => Field::Host,
        6 if is(name, b"expect") => Field::Expect,
        7 if is(name, b"upgrade") => Field::Upgrade,
        10 if is(name, b"connection") => Field::Connection,
        10 if is(name, b"keep-alive") => Field::HopByHop,
        12 if is(name, b"max-forwards") => Field::MaxForwards,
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

/// Compares without case. With a constant length, the compiler compares all bytes at once.
fn is<const N: usize>(name: &str, lower_case: &[u8; N]) -> bool {
    let Ok(mut name) = <[u8; N]>::try_from(name.as_bytes()) else { return false };
    name.make_ascii_lowercase();
    name == *lower_case
}

/// A summary of the header fields that concern the connection and the body's framing.
#[derive(Debug, Default)]
pub(super) struct Summary<'h> {
    pub hosts: usize,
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
    /// `Connection` names other fields, which are hop-by-hop too.
    names: bool,
}

/// The content of `Transfer-Encoding`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Codings {
    pub any: bool,
    /// The last coding is `chunked`.
    pub chunked: bool,
}

impl<'h> Summary<'h> {
    pub(super) fn of(fields: &[Header<'h>]) -> Result<Summary<'h>, &'static str> {
        let mut summary = Summary::default();
        let mut chunked = 0;
        for one in fields {
            match field(one.name) {
                Field::Host => summary.hosts += 1,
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
                Field::HopByHop if is(one.name, b"keep-alive") => {
                    summary.idle_timeout = idle_timeout(one.value).or(summary.idle_timeout);
                }
                Field::Upgrade => summary.protocol = Some(one.value),
                Field::Expect => {
                    summary.expects = one.value.eq_ignore_ascii_case(b"100-continue");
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
        self.names && options.into_iter().any(|one| lists(one.value, name))
    }
}

fn length(value: &[u8]) -> Option<u64> {
    // `parse` alone would accept a sign.
    let digits = value.iter().all(u8::is_ascii_digit);
    str::from_utf8(value).ok().filter(|_| digits)?.parse().ok()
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

/// Returns whether a list contains a word, alone or after others, such as a proxy's name in `Via`.
pub(crate) fn lists(value: &[u8], word: &str) -> bool {
    let mut words = value.split(|byte| matches!(byte, b',' | b' ' | b'\t'));
    words.any(|one| one.eq_ignore_ascii_case(word.as_bytes()))
}

pub(super) fn write(head: &mut Vec<u8>, name: &str, value: &[u8]) {
    for part in [name.as_bytes(), b": ", value, b"\r\n"] {
        head.extend_from_slice(part);
    }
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
