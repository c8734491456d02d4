//! The head of a response, as the client gets it.

use std::time::Duration;

use http::StatusCode;
use httparse::Header;

use remora_http::with_date;

use super::added::{self, Via};
use super::fields::{Field, Summary, field, fields, repair};
use super::{Head, Received, Recipient, Request, Version, first_line};
use crate::message::Break;
use crate::message::body::{Body, Framing};

/// A response as the client gets it.
#[derive(Debug)]
pub(crate) struct Response {
    pub status: u16,
    pub head: Head,
    /// The framing that an HTTP/1 instance uses.
    pub body: Body,
    /// Frames follow the head. Over HTTP/2 they may be empty.
    pub has_body: bool,
    /// The framing that an HTTP/1 client gets.
    pub framing: Framing,
    /// The instance accepts another request on the same connection.
    pub reusable: bool,
    /// The time after which the instance closes the idle connection, if it announces one.
    pub idle_timeout: Option<Duration>,
    /// The proxy accepts another request on the client's connection.
    pub keep_alive: bool,
    pub is_grpc: bool,
}

/// The request that a response belongs to, and how far that has come.
#[derive(Clone, Copy)]
pub(crate) struct ResponseContext<'c> {
    pub request: &'c Request,
    pub via: &'c Via,
    /// The client has sent its whole body.
    pub is_read: bool,
    /// The client has sent no body yet, and waits for `100 Continue`.
    pub awaits_continue: bool,
}

pub(crate) struct StatusLine<'i> {
    pub status: u16,
    /// The status and the reason phrase, if the instance has sent one.
    pub text: Option<&'i [u8]>,
    pub version: Version,
}

/// Parses the HTTP/1 response at the beginning of `input`. Returns it with the length of its head;
/// none if the head is incomplete.
pub(crate) fn response(
    input: &[u8],
    context: ResponseContext<'_>,
) -> Result<Option<(usize, Response)>, Break> {
    // Some servers send an empty line after a body.
    match input.trim_ascii_start() {
        text if b"HTTP/1.".starts_with(text.get(..7).unwrap_or(text)) => {}
        // SETTINGS or GOAWAY, and the first bytes of the stream number 0.
        [0, _, _, 4 | 7, 0, 0, 0, ..] => return Err(Break::Http2Only),
        text @ [0, ..] if text.len() < 7 => return Ok(None),
        _ => return Err(Break::Malformed("its response is not HTTP/1")),
    }
    let Some((line, begin)) = first_line(input) else { return Ok(None) };
    let line = StatusLine::parse(line)
        .ok_or(Break::Malformed("the first line of its response is malformed"))?;
    let block = &input[begin..];
    let forward = |len, fields: &[Header<'_>]| {
        Ok((begin + len, line.forward(Received::http1(fields), context)?))
    };
    if let Ok(result) = fields(block, forward) {
        return result.transpose();
    }
    let Some((len, repaired)) = repair(block) else { return Ok(None) };
    fields(&repaired, |_, fields| forward(len, fields)).map_err(Break::Malformed)?.transpose()
}

impl<'i> StatusLine<'i> {
    fn parse(line: &'i [u8]) -> Option<StatusLine<'i>> {
        // A client could take a bare CR for the end of the line (RFC 9112, section 2.2).
        if line.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
            return None;
        }
        let (version, text) = line.split_at_checked(8)?;
        let text = text.strip_prefix(b" ")?;
        let status = StatusCode::from_bytes(text.split(|byte| *byte == b' ').next()?).ok()?;
        Some(StatusLine {
            status: status.as_u16(),
            text: Some(text),
            version: Version::parse(version)?,
        })
    }

    /// Returns the response that the client gets.
    pub(crate) fn forward(
        &self,
        received: Received<'_>,
        context: ResponseContext<'_>,
    ) -> Result<Response, Break> {
        let Received { fields, has_frames, .. } = received;
        let summary = Summary::of(fields).map_err(Break::Malformed)?;
        let request = context.request;
        if self.status == 101 && !request.upgrades {
            return Err(Break::Malformed("it switched protocols without an Upgrade request"));
        }
        let is_empty = request.client.is_head || matches!(self.status, 100..=199 | 204 | 304);
        let body = if is_empty { Body::EMPTY } else { self.body(&summary, has_frames)? };
        let framing = client_framing(&body, &summary, request.client.version)?;
        let persists = match self.version {
            Version::Http10 => summary.keep_alive && !summary.close,
            Version::Http11 | Version::Http2 => !summary.close,
        };
        let is_ambiguous = summary.codings.any && summary.length.is_some();
        let mut response = Response {
            status: self.status,
            head: self.start(request.client.version, fields.len()),
            has_body: has_frames || !body.is_complete(),
            reusable: persists && !is_ambiguous && body != Body::UntilClose,
            body,
            framing,
            idle_timeout: summary.idle_timeout,
            // After an early response, the client has to know if the rest of its body is unwanted.
            // One that waited for `100 Continue` may or may not send it.
            keep_alive: request.client.keep_alive
                && framing != Framing::UntilClose
                && (context.is_read || (persists && !context.awaits_continue)),
            is_grpc: summary.is_grpc,
        };
        response.copy_fields(received, &summary, is_empty, request.client.version);
        if self.status >= 200 {
            if let Some(cookie) = &request.key.set_cookie
                && !sets_cookie(fields, cookie)
            {
                response.head.push("Set-Cookie", cookie.as_bytes());
            }
            if !summary.has_date {
                write_date(&mut response.head);
            }
        }
        response.head.push_shared(&added::VIA, context.via.value(self.version));
        // Other responses only advertise an upgrade of the instance's own connection.
        let upgrade = summary.protocol.filter(|_| matches!(self.status, 101 | 426));
        response.finish(request.client.version, upgrade);
        Ok(response)
    }

    /// Returns the head without any field.
    fn start(&self, client: Version, fields: usize) -> Head {
        match self.text {
            Some(text) => Head::with_line(&[b"HTTP/1.1 ", text]),
            None if client == Version::Http2 => Head::http2(None, fields + 2),
            None => {
                let status = StatusCode::from_u16(self.status).ok();
                let reason =
                    status.and_then(|status| status.canonical_reason()).unwrap_or_default();
                Head::with_line(&[format!("HTTP/1.1 {} {reason}", self.status).as_bytes()])
            }
        }
    }

    /// Returns where the body ends (RFC 9112, sections 6.1 and 6.3).
    fn body(&self, summary: &Summary<'_>, has_frames: bool) -> Result<Body, Break> {
        Ok(match (self.version, summary.length) {
            (Version::Http2, _) if !has_frames => Body::EMPTY,
            (Version::Http2, Some(length)) if !summary.announces_trailers => Body::Length(length),
            (Version::Http2, _) => Body::CHUNKED,
            (Version::Http10, _) if summary.codings.any => {
                return Err(Break::Malformed("its HTTP/1.0 response has a Transfer-Encoding"));
            }
            _ if summary.codings.chunked => Body::CHUNKED,
            (_, Some(length)) if !summary.codings.any => Body::Length(length),
            _ => Body::UntilClose,
        })
    }
}

/// Returns whether the instance sets a cookie of the same name, which this one would overwrite.
fn sets_cookie(fields: &[Header<'_>], cookie: &str) -> bool {
    let name = cookie.split_inclusive('=').next().unwrap_or_default();
    let mut cookies = fields.iter().filter(|one| one.name.eq_ignore_ascii_case("set-cookie"));
    cookies.any(|one| one.value.starts_with(name.as_bytes()))
}

/// Returns how an HTTP/1 client finds the end of a body. Chunks let its connection stay open.
fn client_framing(body: &Body, summary: &Summary<'_>, client: Version) -> Result<Framing, Break> {
    match body {
        Body::Length(length) => Ok(Framing::Length(*length)),
        _ if summary.codings.other && client != Version::Http11 => Err(Break::Untranslatable(
            "its response has a Transfer-Encoding that only an HTTP/1.1 client can get",
        )),
        Body::UntilClose if summary.codings.other => Ok(Framing::UntilClose),
        _ if client == Version::Http10 => Ok(Framing::UntilClose),
        _ => Ok(Framing::Chunked),
    }
}

impl Response {
    /// Creates a response of the proxy itself, with a body of this length.
    pub(crate) fn local(
        status: StatusCode,
        fields: &[(&str, &str)],
        length: usize,
        client: Recipient,
    ) -> Response {
        let has_body = length > 0 && !client.is_head;
        let mut response = Response {
            status: status.as_u16(),
            head: Head::with_line(&[b"HTTP/1.1 ", status.to_string().as_bytes()]),
            body: Body::EMPTY,
            has_body,
            framing: Framing::Length(if has_body { length as u64 } else { 0 }),
            reusable: false,
            idle_timeout: None,
            keep_alive: client.keep_alive,
            is_grpc: client.is_grpc,
        };
        for (name, value) in fields {
            response.head.push(name, value.as_bytes());
        }
        if !client.is_grpc {
            response.head.push("Content-Length", length.to_string().as_bytes());
        }
        write_date(&mut response.head);
        response.finish(client.version, None);
        response
    }

    /// Returns false for an interim response.
    pub(crate) fn is_final(&self) -> bool {
        self.status >= 200 || self.status == 101
    }

    /// Copies the instance's header fields, except for the hop-by-hop ones, and announces the
    /// framing. `is_empty`: the status or the method rules out a body.
    fn copy_fields(
        &mut self,
        Received { fields, originals, .. }: Received<'_>,
        summary: &Summary<'_>,
        is_empty: bool,
        client: Version,
    ) {
        let has_length = matches!(self.framing, Framing::Length(_));
        let keeps_codings = !has_length
            && client == Version::Http11
            && (summary.codings.chunked || summary.codings.other);
        let is_false = matches!(self.status, 100..=199 | 204) && summary.length != Some(0);
        let mut keeps_length =
            (has_length || client == Version::Http2) && !summary.codings.any && !is_false;
        for (at, one) in fields.iter().enumerate() {
            match field(one.name) {
                Field::Length if keeps_length => keeps_length = false,
                Field::Codings if keeps_codings => {}
                Field::Length | Field::Codings => continue,
                kind if kind.is_hop_by_hop() || summary.is_named(fields, one.name) => continue,
                _ => {}
            }
            self.head.copy(one, originals.get(at));
        }
        if self.framing == Framing::Chunked && !keeps_codings && client != Version::Http2 {
            self.head.push("Transfer-Encoding", b"chunked");
        } else if has_length && summary.length.is_none() && !is_empty && client != Version::Http2 {
            self.head.push("Content-Length", b"0");
        }
    }

    /// Adds the fields for the client's connection, and ends the head.
    fn finish(&mut self, client: Version, upgrade: Option<&[u8]>) {
        let head = &mut self.head;
        if let Some(protocol) = upgrade {
            head.push("Connection", b"upgrade");
            head.push("Upgrade", protocol);
        }
        if self.status >= 200 && !self.keep_alive {
            head.push("Connection", b"close");
        } else if self.status >= 200 && client == Version::Http10 {
            head.push("Connection", b"keep-alive");
        }
        head.end();
    }
}

fn write_date(head: &mut Head) {
    with_date(|date| head.push_shared(&added::DATE, date));
}
