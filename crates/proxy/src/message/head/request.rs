//! The head of a request, as the instance gets it.

use std::net::IpAddr;

use http::HeaderValue;
use httparse::Header;

use remora_model::limits;
use remora_telemetry::Span;

use super::added::{self, Via};
use super::fields::{ByteSet, Field, Summary, count_word, field, fields, is_token, write};
use super::{Head, Received, Recipient, Version, first_line};
use crate::config::HashOn;
use crate::message::body::Body;
use crate::message::failure::Failure;
use crate::message::hash_key::{self, HashKey};
use crate::message::repeatable::Repeatable;

/// Details of this proxy and the client, from which a request's forwarding fields are written.
#[derive(Debug, Clone)]
pub(crate) struct Hop<'h> {
    pub client: IpAddr,
    /// `client` as text.
    pub client_text: HeaderValue,
    pub service: &'h str,
    pub via: &'h Via,
    /// The client came over TLS.
    pub is_secure: bool,
    /// The part of the request that keeps it at one instance, if there is one.
    pub hash_on: Option<&'h HashOn>,
}

/// A request as it is forwarded.
#[derive(Debug)]
pub(crate) struct Request {
    pub head: Head,
    /// The framing that `head` announces.
    pub body: Body,
    /// Frames follow the head. Over HTTP/2 they may be empty.
    pub has_body: bool,
    /// The body has a transfer coding besides `chunked`.
    pub is_encoded: bool,
    pub repeatable: Repeatable,
    pub client: Recipient,
    /// The client waits for `100 Continue` before it sends the body.
    pub expects: bool,
    /// The client asks for another protocol.
    pub upgrades: bool,
    /// The credentials authenticate the connection instead of the request.
    pub authenticates_connection: bool,
    pub key: HashKey,
    /// The span of the exchange with the instance, if the request is traced.
    pub span: Option<Span>,
}

impl Request {
    /// Returns method and target, for the log.
    pub(crate) fn line(&self) -> String {
        let (method, target) = self.head.method_and_target();
        String::from_utf8_lossy(&[method, target].join(&b' ')).into_owned()
    }
}

/// Parses the HTTP/1 request at the beginning of `input`. Returns it with the length of its head;
/// none if the head is incomplete.
pub(crate) fn request(input: &[u8], hop: &Hop<'_>) -> Result<Option<(usize, Request)>, Failure> {
    let Some((line, begin)) = request_line(input)? else { return Ok(None) };
    if line.method == b"CONNECT" {
        return Err(Failure::Unsupported(
            "only a listener for every service (`service: \"*\"`) carries CONNECT",
        ));
    }
    let block = &input[begin..];
    let read = fields(block, |len, fields| {
        Ok((begin + len, line.forward(Received::http1(fields), None, hop)?))
    });
    read.map_err(Failure::Malformed)?.transpose()
}

/// The destination of a request to a wildcard listener, which serves every service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub host: String,
    /// The hash key of a `CONNECT`, which asks for a connection for any protocol.
    pub tunnel: Option<u64>,
}

/// Returns the destination of the request at the beginning of `input`, and how many bytes a request
/// for a tunnel has; none if the head is incomplete.
pub(crate) fn destination(
    input: &[u8],
    hop: &Hop<'_>,
) -> Result<Option<(usize, Destination)>, Failure> {
    let Some((line, begin)) = request_line(input)? else { return Ok(None) };
    let is_tunnel = line.method == b"CONNECT";
    let host = if is_tunnel { Some(line.target) } else { line.origin_form()?.1 };
    let read = fields(&input[begin..], |len, fields| {
        let field = fields.iter().find(|one| field(one.name) == Field::Host);
        let host = host.or(field.map(|one| one.value)).unwrap_or_default();
        let host = String::from_utf8_lossy(host).into_owned();
        let tunnel = is_tunnel.then(|| tunnel_key(fields, hop));
        (if is_tunnel { begin + len } else { 0 }, Destination { host, tunnel })
    });
    read.map_err(Failure::Malformed)
}

/// Parses the first line, and returns the offset of the next one; none if the line is incomplete.
fn request_line(input: &[u8]) -> Result<Option<(RequestLine<'_>, usize)>, Failure> {
    let method = input.trim_ascii_start().split(|byte| *byte == b' ').next().unwrap_or_default();
    if !is_token(method) {
        return Err(Failure::Malformed("this is not an HTTP/1 request"));
    }
    let Some((line, begin)) = first_line(input) else { return Ok(None) };
    let mut words = line.split(|byte| *byte == b' ');
    let (Some(method), Some(target), Some(version), None) =
        (words.next(), words.next(), words.next(), words.next())
    else {
        return Err(Failure::Malformed("its first line is not METHOD TARGET HTTP/1.1"));
    };
    let version = Version::parse(version)
        .ok_or(Failure::Malformed("only HTTP/1.0 and HTTP/1.1 are supported"))?;
    if target.is_empty() || target.iter().any(u8::is_ascii_control) {
        return Err(Failure::Malformed("its target has an invalid character"));
    }
    Ok(Some((RequestLine { method, target, version }, begin)))
}

pub(crate) struct RequestLine<'i> {
    pub method: &'i [u8],
    pub target: &'i [u8],
    pub version: Version,
}

/// Path and query in two parts, and the host if the target is a whole URL.
type OriginForm<'i> = ([&'i [u8]; 2], Option<&'i [u8]>);

impl<'i> RequestLine<'i> {
    /// Returns the request that is sent to the instance. `start`: its head without any field, if
    /// the caller has one.
    pub(crate) fn forward(
        &self,
        received: Received<'_>,
        start: Option<Head>,
        hop: &Hop<'_>,
    ) -> Result<Request, Failure> {
        let Received { fields, has_frames, .. } = received;
        let summary = Summary::of(fields).map_err(Failure::Malformed)?;
        let (target, url_host) = self.origin_form()?;
        let host = self.host(url_host, &summary)?.unwrap_or(hop.service.as_bytes());
        let body = self.body(&summary, has_frames)?;
        let upgrade = summary.wanted_protocol().filter(|_| self.version == Version::Http11);

        let line = [self.method, b" ", target[0], target[1], b" HTTP/1.1"];
        let mut head = start.unwrap_or_else(|| Head::with_line(&line));
        self.copy_fields(&mut head, received, &summary, (host, &body), hop)?;
        if summary.hosts == 0 {
            head.push("Host", host);
        }
        if self.version == Version::Http2 {
            self.write_framing(&mut head, &body, &summary);
        }
        write_connection_fields(&mut head, upgrade, summary.accepts_trailers);
        self.write_forwarding_fields(&mut head, fields, &summary, hop);

        let has_body = has_frames || !body.is_complete();
        let closes = summary.close || (summary.codings.any && summary.length.is_some());
        let client = Recipient {
            version: self.version,
            is_head: self.method == b"HEAD",
            is_grpc: self.version == Version::Http2 && summary.is_grpc,
            keep_alive: !closes && (self.version != Version::Http10 || summary.keep_alive),
        };
        Ok(Request {
            head,
            body,
            has_body,
            is_encoded: summary.codings.other,
            repeatable: Repeatable::of(self.method, has_body),
            client,
            expects: summary.expects && self.version != Version::Http10 && has_body,
            upgrades: upgrade.is_some(),
            authenticates_connection: summary.authenticates_connection,
            key: hash_key(fields, hop),
            span: None,
        })
    }

    /// Returns path and query, and the host if the target is a whole URL.
    fn origin_form(&self) -> Result<OriginForm<'i>, Failure> {
        if self.target.starts_with(b"/") || self.target == b"*" {
            return Ok(([self.target, b""], None));
        }
        let begin = self.target.windows(3).position(|three| three == b"://");
        // A target without a scheme leaves nothing here, and is rejected below for lack of a host.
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

    /// Returns the host of the request, if the client has sent one (RFC 9112, section 3.2).
    fn host<'h>(
        &self,
        url_host: Option<&'h [u8]>,
        summary: &Summary<'h>,
    ) -> Result<Option<&'h [u8]>, Failure> {
        match url_host.or(summary.host) {
            _ if summary.hosts > 1 => Err(Failure::Malformed("the request has more than one Host")),
            None if self.version == Version::Http11 => {
                Err(Failure::Malformed("the request has no Host"))
            }
            Some(host) if !is_valid_host(host) => {
                Err(Failure::Malformed("its Host has an invalid character"))
            }
            host => Ok(host),
        }
    }

    /// Returns the framing of the body over HTTP/1 (RFC 9112, section 6.3).
    fn body(&self, summary: &Summary<'_>, has_frames: bool) -> Result<Body, Failure> {
        if summary.codings.any && !(summary.codings.chunked && self.version == Version::Http11) {
            return Err(Failure::Malformed(
                "its Transfer-Encoding does not end with chunked, or needs HTTP/1.1",
            ));
        }
        let needs_chunks = has_frames && (summary.length.is_none() || summary.announces_trailers);
        if summary.codings.any || needs_chunks {
            return Ok(Body::CHUNKED);
        }
        Ok(Body::Length(summary.length.unwrap_or(0)))
    }

    /// Copies the client's header fields, except for those that are hop-by-hop or written again.
    fn copy_fields(
        &self,
        head: &mut Head,
        Received { fields, originals, .. }: Received<'_>,
        summary: &Summary<'_>,
        (host, body): (&[u8], &Body),
        hop: &Hop<'_>,
    ) -> Result<(), Failure> {
        let mut needs_length = *body != Body::CHUNKED;
        let mut passes = 0;
        for (at, one) in fields.iter().enumerate() {
            match field(one.name) {
                Field::Host => {
                    head.push(one.name, host);
                    continue;
                }
                Field::Length if !needs_length => continue,
                Field::Length => needs_length = false,
                Field::Codings => {}
                Field::Via => passes += count_word(one.value, &hop.via.name),
                Field::MaxForwards if matches!(self.method, b"OPTIONS" | b"TRACE") => {
                    let left = str::from_utf8(one.value).ok().and_then(|text| text.parse().ok());
                    if let Some(left) = left {
                        let left =
                            u64::checked_sub(left, 1).ok_or_else(|| self.last_hop(fields))?;
                        head.push(one.name, left.to_string().as_bytes());
                        continue;
                    }
                }
                Field::Expect if self.version == Version::Http10 => continue,
                Field::ForwardedFor => continue,
                kind if kind.is_hop_by_hop() || summary.is_named(fields, one.name) => continue,
                _ => {}
            }
            head.copy(one, originals.get(at));
        }
        // An app that passes on the headers of its caller may use the same listener again.
        if passes >= limits::PROXY_PASSES { Err(Failure::Loop) } else { Ok(()) }
    }

    /// Announces the end of the body, which an HTTP/2 client marks in its frames.
    fn write_framing(&self, head: &mut Head, body: &Body, summary: &Summary<'_>) {
        if *body == Body::CHUNKED {
            head.push_shared(
                &added::TRANSFER_ENCODING,
                &const { HeaderValue::from_static("chunked") },
            );
        } else if summary.length.is_none() && matches!(self.method, b"POST" | b"PUT" | b"PATCH") {
            // Some servers respond with 411 otherwise.
            head.push_shared(&added::CONTENT_LENGTH, &const { HeaderValue::from_static("0") });
        }
    }

    /// Adds the client's address, its protocol, and this proxy, and ends the head.
    fn write_forwarding_fields(
        &self,
        head: &mut Head,
        fields: &[Header<'_>],
        summary: &Summary<'_>,
        hop: &Hop<'_>,
    ) {
        static HTTP: HeaderValue = HeaderValue::from_static("http");
        static HTTPS: HeaderValue = HeaderValue::from_static("https");
        if summary.has_forwarded_for {
            let earlier = fields.iter().filter(|one| field(one.name) == Field::ForwardedFor);
            let earlier = earlier.map(|one| one.value).filter(|value| !value.is_empty());
            let addresses: Vec<&[u8]> = earlier.chain([hop.client_text.as_bytes()]).collect();
            head.push(added::FORWARDED_FOR.http1, &addresses.join(&b", "[..]));
        } else {
            head.push_shared(&added::FORWARDED_FOR, &hop.client_text);
        }
        if !summary.has_forwarded_proto {
            head.push_shared(&added::FORWARDED_PROTO, if hop.is_secure { &HTTPS } else { &HTTP });
        }
        head.push_shared(&added::VIA, hop.via.value(self.version));
        head.end();
    }

    /// Returns the response to a request that must not be forwarded. It contains a TRACE request as
    /// received, without secrets (RFC 9110, section 9.3.8).
    fn last_hop(&self, fields: &[Header<'_>]) -> Failure {
        let mut echo = Vec::new();
        if self.method == b"TRACE" {
            for part in [self.method, b" ", self.target, b" HTTP/1.1\r\n"] {
                echo.extend_from_slice(part);
            }
            let is_secret = |name: &str| {
                let secrets = ["authorization", "proxy-authorization", "cookie"];
                secrets.iter().any(|secret| name.eq_ignore_ascii_case(secret))
            };
            for one in fields.iter().filter(|one| !is_secret(one.name)) {
                write(&mut echo, one.name, one.value);
            }
        }
        Failure::LastHop(echo)
    }
}

/// Returns whether this is a host with an optional port (RFC 9110, section 7.2).
pub(super) fn is_valid_host(value: &[u8]) -> bool {
    static ALLOWED: ByteSet = ByteSet::alphanumeric_and(b".:-_[]~%!$&'()*+,;=");
    let mut parts = value.rsplitn(2, |byte| *byte == b':');
    let port = parts.next().filter(|last| parts.next().is_some() && !last.ends_with(b"]"));
    ALLOWED.contains_all(value) && port.unwrap_or_default().iter().all(u8::is_ascii_digit)
}

/// Adds the hop-by-hop fields for the connection to the instance.
fn write_connection_fields(head: &mut Head, upgrade: Option<&[u8]>, accepts_trailers: bool) {
    if let Some(protocol) = upgrade {
        head.push("Connection", b"upgrade");
        head.push("Upgrade", protocol);
    } else if accepts_trailers {
        head.push_shared(&added::CONNECTION, &const { HeaderValue::from_static("TE") });
        head.push_shared(&added::TE, &const { HeaderValue::from_static("trailers") });
    }
}

fn hash_key(fields: &[Header<'_>], hop: &Hop<'_>) -> HashKey {
    let Some(hash_on) = hop.hash_on else { return HashKey::default() };
    let values = |name: &str| {
        let of_name = fields.iter().filter(|one| one.name.eq_ignore_ascii_case(name));
        of_name.map(|one| one.value).collect::<Vec<_>>().into_iter()
    };
    hash_on.key(hop.client, &hop.via.name, values, rand::random)
}

/// A tunnel cannot set a cookie. Without a key of its own, it stays with the client's address.
fn tunnel_key(fields: &[Header<'_>], hop: &Hop<'_>) -> u64 {
    match hash_key(fields, hop) {
        HashKey { hash: Some(hash), is_session: true, .. } => hash,
        _ => hash_key::source(hop.client, &hop.via.name),
    }
}
