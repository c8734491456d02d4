//! Parses and rewrites the heads of HTTP/1 messages (RFC 9110, section 7.6). Hop-by-hop fields are
//! removed, and forwarding fields are added. Everything else is forwarded unchanged: the target,
//! and the case and order of the fields.

mod fields;

use std::io::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use httparse::Header;

use remora_telemetry::Span;

use super::body::Body;
use super::config::HashOn;
use super::failure::Failure;
use super::hash_key::HashKey;
use super::retry::Repeatable;
use fields::{Field, Summary, field, fields, write};

pub(super) use fields::lists;

/// Details of this proxy and the client, from which a request's forwarding fields are written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hop<'h> {
    /// The client's address.
    pub client: IpAddr,
    pub service: &'h str,
    /// The listener's name in `Via`.
    pub via: &'h str,
    /// The client came over TLS.
    pub is_secure: bool,
    /// The part of the request that keeps it at one instance, if there is one.
    pub hash_on: Option<&'h HashOn>,
}

/// A request as it is forwarded.
#[derive(Debug)]
pub(super) struct Request {
    pub head: Vec<u8>,
    pub body: Body,
    pub repeatable: Repeatable,
    /// The client wants only the head of the response.
    pub is_head: bool,
    /// The client supports chunks and interim responses.
    pub is_http11: bool,
    pub keep_alive: bool,
    /// The client waits for `100 Continue` before it sends the body.
    pub expects: bool,
    /// The client asks for another protocol.
    pub upgrades: bool,
    pub key: HashKey,
    /// The span of the exchange with the instance, if the request is traced.
    pub span: Option<Span>,
}

impl Request {
    /// Returns method and target, for the log.
    pub(super) fn line(&self) -> String {
        let line = self.head.split(|byte| *byte == b'\r').next().unwrap_or_default();
        let line = line.strip_suffix(b" HTTP/1.1").unwrap_or(line);
        String::from_utf8_lossy(line).into_owned()
    }
}

/// A response as the client gets it.
#[derive(Debug)]
pub(super) struct Response {
    pub status: u16,
    pub head: Vec<u8>,
    pub body: Body,
    pub framing: Framing,
    /// The instance accepts another request on the same connection.
    pub reusable: bool,
    /// The time after which the instance closes the idle connection, if it announces one.
    pub idle_timeout: Option<Duration>,
    /// The proxy accepts another request on the client's connection.
    pub keep_alive: bool,
}

/// How a response's body is passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Unchanged,
    /// The instance ends the body by closing its connection. Chunks let the client's connection
    /// stay open.
    IntoChunks,
    /// For an HTTP/1.0 client.
    OutOfChunks,
}

/// Parses the request at the beginning of `input`. Returns it with the length of its head; none if
/// the head is incomplete.
pub(super) fn request(input: &[u8], hop: &Hop<'_>) -> Result<Option<(usize, Request)>, Failure> {
    let word = input.trim_ascii_start().split(|byte| *byte == b' ').next().unwrap_or_default();
    if !word.iter().all(u8::is_ascii_graphic) {
        return Err(Failure::Malformed("this is not an HTTP/1 request"));
    }
    let Some((line, begin)) = first_line(input) else { return Ok(None) };
    let line = RequestLine::read(line)?;
    let block = input.get(begin..).unwrap_or_default();
    let read = fields(block, |len, fields| Ok((begin + len, line.forward(fields, hop)?)));
    read.map_err(Failure::Malformed)?.transpose()
}

/// The destination of a request to a wildcard listener, which serves every service.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub host: String,
    /// `CONNECT`: the client wants a connection to the service, for any protocol.
    pub is_tunnel: bool,
}

/// Returns the destination of the request at the beginning of `input`, and how many bytes a request
/// for a tunnel has; none if the head is incomplete.
pub(super) fn destination(input: &[u8]) -> Result<Option<(usize, Destination)>, Failure> {
    let Some((line, begin)) = first_line(input) else { return Ok(None) };
    if let Some(rest) = line.strip_prefix(b"CONNECT ") {
        let host = rest.split(|byte| *byte == b' ').next().unwrap_or_default();
        let host = String::from_utf8_lossy(host).into_owned();
        let read = fields(input.get(begin..).unwrap_or_default(), |len, _| begin + len);
        let len = read.map_err(Failure::Malformed)?;
        return Ok(len.map(|len| (len, Destination { host, is_tunnel: true })));
    }
    let line = RequestLine::read(line)?;
    let (_, host) = line.origin_form()?;
    let read = fields(input.get(begin..).unwrap_or_default(), |_, fields| {
        let field = fields.iter().find(|one| field(one.name) == Field::Host);
        let host = host.or(field.map(|one| one.value)).unwrap_or_default();
        Destination { host: String::from_utf8_lossy(host).into_owned(), is_tunnel: false }
    });
    Ok(read.map_err(Failure::Malformed)?.map(|destination| (0, destination)))
}

/// Parses the response to `request` at the beginning of `input`. `is_sent`: the whole request has
/// been sent. The error says what is wrong with the response.
pub(super) fn response(
    input: &[u8],
    request: &Request,
    is_sent: bool,
) -> Result<Option<(usize, Response)>, &'static str> {
    let version = input.get(..8).unwrap_or(input);
    if !b"HTTP/1.1".starts_with(version) && !b"HTTP/1.0".starts_with(version) {
        return Err("its response is not HTTP/1");
    }
    let Some((line, begin)) = first_line(input) else { return Ok(None) };
    let (status, is_http11) = status(line).ok_or("the first line of its response is malformed")?;
    let block = input.get(begin..).unwrap_or_default();
    let read = fields(block, |len, fields| {
        let summary = Summary::of(fields)?;
        let mut response = frame(status, &summary, request);
        let stays = if is_http11 { !summary.close } else { summary.keep_alive };
        response.reusable = stays && response.body != Body::UntilClose;
        response.idle_timeout = summary.idle_timeout;
        // A client that waits for `100 Continue` may or may not send its body after a final
        // response, so its connection cannot be reused.
        response.keep_alive &= request.keep_alive && (is_sent || !request.expects);
        let head = &mut response.head;
        head.reserve(begin + len + 64);
        head.extend_from_slice(b"HTTP/1.1");
        head.extend_from_slice(line.get(8..).unwrap_or_default());
        head.extend_from_slice(b"\r\n");
        finish(&mut response, fields, &summary, request);
        Ok((begin + len, response))
    });
    read?.transpose()
}

/// Returns the first line without its line break, and the offset of the next one. Skips empty lines
/// before it (RFC 9112, section 2.2).
fn first_line(input: &[u8]) -> Option<(&[u8], usize)> {
    let rest = input.trim_ascii_start();
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let line = rest.get(..end)?;
    Some((line.strip_suffix(b"\r").unwrap_or(line), input.len() - rest.len() + end + 1))
}

struct RequestLine<'i> {
    method: &'i [u8],
    target: &'i [u8],
    is_http11: bool,
}

/// Path and query in two parts, and the host if the target is a whole URL.
type OriginForm<'i> = ([&'i [u8]; 2], Option<&'i [u8]>);

impl<'i> RequestLine<'i> {
    fn read(line: &'i [u8]) -> Result<RequestLine<'i>, Failure> {
        let mut words = line.split(|byte| *byte == b' ');
        let (Some(method), Some(target), Some(version), None) =
            (words.next(), words.next(), words.next(), words.next())
        else {
            return Err(Failure::Malformed("its first line is not METHOD TARGET HTTP/1.1"));
        };
        let is_http11 = match version {
            b"HTTP/1.1" => true,
            b"HTTP/1.0" => false,
            _ => return Err(Failure::Malformed("only HTTP/1.0 and HTTP/1.1 are supported")),
        };
        if method == b"CONNECT" {
            return Err(Failure::Unsupported(
                "only a listener for every service (`service: \"*\"`) carries CONNECT",
            ));
        }
        if target.is_empty() || target.iter().any(u8::is_ascii_control) {
            return Err(Failure::Malformed("its target has an invalid character"));
        }
        Ok(RequestLine { method, target, is_http11 })
    }

    /// Returns path and query, and the host if the target is a whole URL.
    fn origin_form(&self) -> Result<OriginForm<'i>, Failure> {
        if self.target.starts_with(b"/") || self.target == b"*" {
            return Ok(([self.target, b""], None));
        }
        let begin = self.target.windows(3).position(|three| three == b"://");
        let rest = begin.and_then(|begin| self.target.get(begin + 3..)).unwrap_or_default();
        let end = rest.iter().position(|byte| matches!(byte, b'/' | b'?')).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        // `Host` has no user information (RFC 9110, section 7.2).
        let host = authority.rsplit(|byte| *byte == b'@').next().filter(|host| !host.is_empty());
        let Some(host) = host else {
            return Err(Failure::Malformed("its target is neither a path nor a URL"));
        };
        let root: &[u8] = match path.first() {
            Some(b'/') => b"",
            None if self.method == b"OPTIONS" => b"*",
            _ => b"/",
        };
        Ok(([root, path], Some(host)))
    }

    /// Returns the request that is sent to the instance.
    fn forward(&self, fields: &[Header<'_>], hop: &Hop<'_>) -> Result<Request, Failure> {
        let summary = Summary::of(fields).map_err(Failure::Malformed)?;
        let (target, host) = self.origin_form()?;
        match summary.hosts {
            0 if self.is_http11 && host.is_none() => {
                return Err(Failure::Malformed("the request has no Host"));
            }
            0 | 1 => {}
            _ => return Err(Failure::Malformed("the request has more than one Host")),
        }
        let body = match summary.codings {
            // RFC 9112, section 6.3.
            codings if codings.any && !(codings.chunked && self.is_http11) => {
                return Err(Failure::Malformed(
                    "its Transfer-Encoding does not end with chunked, or needs HTTP/1.1",
                ));
            }
            codings if codings.any => Body::CHUNKED,
            _ => Body::Length(summary.length.unwrap_or(0)),
        };
        let upgrade = summary.wanted_protocol().filter(|_| self.is_http11);
        let mut head = Vec::with_capacity(512);
        for part in [self.method, b" ", target[0], target[1], b" HTTP/1.1\r\n"] {
            head.extend_from_slice(part);
        }
        self.copy(&mut head, fields, &summary, host, hop)?;
        if summary.hosts == 0 {
            write(&mut head, "Host", host.unwrap_or(hop.service.as_bytes()));
        }
        if let Some(protocol) = upgrade {
            write(&mut head, "Connection", b"upgrade");
            write(&mut head, "Upgrade", protocol);
        }
        self.write_forwarding_fields(&mut head, fields, hop);
        let ends = summary.close || (summary.codings.any && summary.length.is_some());
        Ok(Request {
            head,
            repeatable: Repeatable::of(self.method, body.is_complete()),
            is_head: self.method == b"HEAD",
            is_http11: self.is_http11,
            keep_alive: !ends && (self.is_http11 || summary.keep_alive),
            expects: summary.expects && self.is_http11 && !body.is_complete(),
            upgrades: upgrade.is_some(),
            key: hash_key(fields, hop),
            span: None,
            body,
        })
    }

    /// Copies the client's header fields, except for those that are hop-by-hop or written anew.
    fn copy(
        &self,
        head: &mut Vec<u8>,
        fields: &[Header<'_>],
        summary: &Summary<'_>,
        host: Option<&[u8]>,
        hop: &Hop<'_>,
    ) -> Result<(), Failure> {
        let mut has_length = false;
        for one in fields {
            let value = match field(one.name) {
                Field::Host => host.unwrap_or(one.value),
                Field::Length if summary.codings.any || has_length => continue,
                Field::Length => {
                    has_length = true;
                    one.value
                }
                Field::Via if lists(one.value, hop.via) => return Err(Failure::Loop),
                Field::MaxForwards if matches!(self.method, b"OPTIONS" | b"TRACE") => {
                    let left = str::from_utf8(one.value).ok().and_then(|text| text.parse().ok());
                    let left: u64 = left.unwrap_or(u64::MAX);
                    let Some(left) = left.checked_sub(1) else { return Err(self.last_hop(fields)) };
                    write(head, one.name, left.to_string().as_bytes());
                    continue;
                }
                Field::Expect if !self.is_http11 => continue,
                Field::Connection | Field::Upgrade | Field::HopByHop | Field::ForwardedFor => {
                    continue;
                }
                Field::Any if summary.is_named(fields, one.name) => continue,
                _ => one.value,
            };
            write(head, one.name, value);
        }
        Ok(())
    }

    /// Adds the client's address, its protocol, and this proxy.
    fn write_forwarding_fields(&self, head: &mut Vec<u8>, fields: &[Header<'_>], hop: &Hop<'_>) {
        head.extend_from_slice(b"X-Forwarded-For: ");
        let is = |one: &&Header<'_>, wanted| field(one.name) == wanted;
        for one in fields.iter().filter(|one| is(one, Field::ForwardedFor)) {
            head.extend_from_slice(one.value);
            head.extend_from_slice(b", ");
        }
        // Writing into a vector cannot fail.
        let _ = write!(head, "{}", hop.client);
        if !fields.iter().any(|one| is(&one, Field::ForwardedProto)) {
            head.extend_from_slice(b"\r\nX-Forwarded-Proto: http");
            if hop.is_secure {
                head.push(b's');
            }
        }
        head.extend_from_slice(if self.is_http11 { b"\r\nVia: 1.1 " } else { b"\r\nVia: 1.0 " });
        head.extend_from_slice(hop.via.as_bytes());
        head.extend_from_slice(b"\r\n\r\n");
    }

    /// Returns the response to a request that must not be forwarded. It contains a TRACE request as
    /// received, without secrets (RFC 9110, section 9.3.8).
    fn last_hop(&self, fields: &[Header<'_>]) -> Failure {
        let mut shown = Vec::new();
        if self.method == b"TRACE" {
            for part in [self.method, b" ", self.target, b" HTTP/1.1\r\n"] {
                shown.extend_from_slice(part);
            }
            let secret = |name: &str| {
                let secrets = ["authorization", "proxy-authorization", "cookie"];
                secrets.iter().any(|secret| name.eq_ignore_ascii_case(secret))
            };
            for one in fields.iter().filter(|one| !secret(one.name)) {
                write(&mut shown, one.name, one.value);
            }
        }
        Failure::LastHop(shown)
    }
}

fn hash_key(fields: &[Header<'_>], hop: &Hop<'_>) -> HashKey {
    let Some(hash_on) = hop.hash_on else { return HashKey::default() };
    let values = |name: &str| {
        let of_name = fields.iter().filter(|one| one.name.eq_ignore_ascii_case(name));
        of_name.map(|one| one.value).collect::<Vec<_>>().into_iter()
    };
    hash_on.key(hop.client, hop.via, values, rand::random)
}

/// Returns the status, and whether the instance uses HTTP/1.1.
fn status(line: &[u8]) -> Option<(u16, bool)> {
    // A client could take a bare CR for the end of the line (RFC 9112, section 2.2).
    if line.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
        return None;
    }
    let digits = line.get(9..12).filter(|_| line.get(8) == Some(&b' '))?;
    let ends = line.get(12).is_none_or(|byte| *byte == b' ');
    let status = str::from_utf8(digits).ok()?.parse().ok()?;
    (ends && (100..=999).contains(&status)).then_some((status, line.starts_with(b"HTTP/1.1")))
}

/// Determines where the body ends and how it is passed on (RFC 9112, section 6.3).
fn frame(status: u16, summary: &Summary<'_>, request: &Request) -> Response {
    let is_empty = request.is_head || matches!(status, 100..=199 | 204 | 304);
    let (body, framing, keep_alive) = match summary.codings {
        _ if is_empty => (Body::EMPTY, Framing::Unchanged, true),
        codings if codings.chunked && request.is_http11 => {
            (Body::CHUNKED, Framing::Unchanged, true)
        }
        codings if codings.chunked => (Body::CHUNKED, Framing::OutOfChunks, false),
        codings if codings.any => (Body::UntilClose, Framing::Unchanged, false),
        _ => match summary.length {
            Some(length) => (Body::Length(length), Framing::Unchanged, true),
            None if request.is_http11 => (Body::UntilClose, Framing::IntoChunks, true),
            None => (Body::UntilClose, Framing::Unchanged, false),
        },
    };
    Response {
        status,
        head: Vec::new(),
        body,
        framing,
        reusable: false,
        idle_timeout: None,
        keep_alive,
    }
}

/// Copies the instance's header fields, except for the hop-by-hop ones, and adds those for the
/// client's connection.
fn finish(response: &mut Response, fields: &[Header<'_>], summary: &Summary<'_>, to: &Request) {
    let head = &mut response.head;
    let has_chunks = response.body == Body::CHUNKED && response.framing == Framing::Unchanged;
    let mut has_length = false;
    for one in fields {
        match field(one.name) {
            Field::Length if summary.codings.any || has_length => continue,
            Field::Length => has_length = true,
            Field::Codings if has_chunks || response.body == Body::UntilClose => {}
            Field::Codings | Field::Connection | Field::Upgrade | Field::HopByHop => continue,
            Field::Any if summary.is_named(fields, one.name) => continue,
            _ => {}
        }
        write(head, one.name, one.value);
    }
    if response.framing == Framing::IntoChunks {
        write(head, "Transfer-Encoding", b"chunked");
    }
    if let Some(cookie) = &to.key.set_cookie
        && response.status >= 200
    {
        write(head, "Set-Cookie", cookie.as_bytes());
    }
    match response.status {
        101 => {
            write(head, "Connection", b"upgrade");
            write(head, "Upgrade", summary.protocol.unwrap_or_default());
        }
        100..=199 => {}
        _ if !response.keep_alive => write(head, "Connection", b"close"),
        _ if !to.is_http11 => write(head, "Connection", b"keep-alive"),
        _ => {}
    }
    head.extend_from_slice(b"\r\n");
}
