//! The head of a message, stored in the form of the version that sends it.

use std::borrow::Cow;

use bytes::Bytes;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderName, HeaderValue, Method};
use httparse::Header;

use super::added::{self, spell_for_http1};
use super::fields::{find, lines, parse_for_http2, write};

/// The field of HTTP/2 that a [`Header`] borrows from, if there is one.
pub(crate) type Original<'h> = Option<(&'h HeaderName, &'h HeaderValue)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Head {
    /// The syntax of HTTP/1.1.
    Text(Vec<u8>),
    Http2(Box<Http2Head>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http2Head {
    /// Only a request has one.
    pub line: Option<Http2Line>,
    /// Not a map: each attempt gives h2 a map of its own, and only that one needs hashes.
    pub fields: Vec<(HeaderName, HeaderValue)>,
}

/// The pseudo-header fields of a request, as h2 has parsed them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http2Line {
    pub method: Method,
    pub target: PathAndQuery,
    /// Saves parsing the field `Host`, unless a rule has changed that.
    pub authority: Option<Authority>,
}

impl Http2Head {
    fn append(&mut self, name: &str, value: &[u8]) {
        // Spaces around a value make it malformed (RFC 9113, section 8.2.1).
        match (HeaderName::try_from(name), HeaderValue::from_bytes(value.trim_ascii())) {
            (Ok(name), Ok(value)) => self.fields.push((name, value)),
            // Values consist of received fields, addresses and validated settings.
            _ => tracing::error!(name, "HTTP/2 cannot carry a header field of the proxy"),
        }
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|field| field.0 == name)
    }
}

impl Head {
    /// Returns a head of HTTP/1.1 that begins with this line.
    #[inline]
    pub(crate) fn with_line<const N: usize>(parts: &[&[u8]; N]) -> Head {
        let mut text = Vec::with_capacity(512);
        parts.iter().for_each(|part| text.extend_from_slice(part));
        text.extend_from_slice(b"\r\n");
        Head::Text(text)
    }

    /// Returns a head of HTTP/2 with room for this many fields.
    pub(crate) fn http2(line: Option<Http2Line>, capacity: usize) -> Head {
        Head::Http2(Box::new(Http2Head { line, fields: Vec::with_capacity(capacity) }))
    }

    /// Adds a field.
    #[inline]
    pub(crate) fn push(&mut self, name: &str, value: &[u8]) {
        match self {
            Head::Text(text) => write(text, name, value),
            Head::Http2(head) => head.append(name, value),
        }
    }

    /// Adds a field that many messages have. Over HTTP/2 it is neither parsed nor copied.
    #[inline(always)]
    pub(super) fn push_shared(&mut self, name: &added::Name, value: &HeaderValue) {
        match self {
            Head::Text(text) => write(text, name.http1, value.as_bytes()),
            Head::Http2(head) => head.fields.push((name.http2.clone(), value.clone())),
        }
    }

    /// Adds a field that was received.
    #[inline]
    pub(super) fn copy(&mut self, field: &Header<'_>, original: Option<&Original<'_>>) {
        match (self, original) {
            (Head::Http2(head), Some(&Some((name, value)))) => {
                head.fields.push((name.clone(), value.clone()));
            }
            (head, _) => head.push(field.name, field.value),
        }
    }

    /// Marks the end of a head.
    pub(super) fn end(&mut self) {
        if let Head::Text(text) = self {
            text.extend_from_slice(b"\r\n");
        }
    }

    /// Returns the first value of a field.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        match self {
            Head::Text(text) => find(text, name),
            Head::Http2(head) => head.position(name).map(|at| head.fields[at].1.as_bytes()),
        }
    }

    /// Replaces the first value of a field in a complete head, or adds the field.
    pub(crate) fn set(&mut self, name: &str, value: &[u8]) {
        let has_field = self.get(name).is_some();
        match self {
            Head::Text(text) if has_field => {
                let is_other = |line: &&[u8]| {
                    lines(line).all(|it| !it.0.eq_ignore_ascii_case(name.as_bytes()))
                };
                let lengths = text
                    .split_inclusive(|byte| *byte == b'\n')
                    .take_while(is_other)
                    .map(<[u8]>::len);
                let begin = lengths.sum::<usize>() + name.len() + b": ".len();
                let len = text[begin..].iter().take_while(|byte| **byte != b'\r').count();
                text.splice(begin..begin + len, value.iter().copied());
            }
            Head::Text(text) => {
                text.truncate(text.len().saturating_sub(b"\r\n".len()));
                self.push(name, value);
                self.end();
            }
            Head::Http2(head) => match (head.position(name), HeaderValue::try_from(value)) {
                (Some(first), Ok(value)) => head.fields[first].1 = value,
                _ => self.push(name, value),
            },
        }
    }

    /// Returns a request's head with the fields that `add` pushes, then the others that `keeps`
    /// accepts by their name.
    pub(crate) fn edited(
        &self,
        add: impl FnOnce(&mut Head),
        keeps: impl Fn(&[u8]) -> bool,
    ) -> Head {
        let mut edited = match self {
            Head::Text(_) => {
                let (method, target) = self.method_and_target();
                Head::with_line(&[method, b" ", target, b" HTTP/1.1"])
            }
            Head::Http2(head) => Head::http2(head.line.clone(), head.fields.len()),
        };
        add(&mut edited);
        match (&mut edited, self) {
            (Head::Text(new), Head::Text(old)) => {
                let lines = old.split_inclusive(|byte| *byte == b'\n').skip(1);
                let is_kept = |line: &&[u8]| line.split(|byte| *byte == b':').take(1).all(&keeps);
                new.extend(lines.filter(is_kept).flatten());
            }
            (Head::Http2(new), Head::Http2(old)) => {
                new.fields
                    .extend(old.fields.iter().filter(|(name, _)| keeps(name.as_ref())).cloned());
            }
            _ => unreachable!("fields do not change the form of a head"),
        }
        edited
    }

    /// Returns those of a request.
    pub(crate) fn method_and_target(&self) -> (&[u8], &[u8]) {
        match self {
            Head::Text(text) => {
                let mut words = text.split(|byte| *byte == b' ');
                (words.next().unwrap_or_default(), words.next().unwrap_or_default())
            }
            Head::Http2(head) => {
                head.line.as_ref().map_or((b"", b""), |Http2Line { method, target, .. }| {
                    (method.as_str().as_bytes(), target.as_str().as_bytes())
                })
            }
        }
    }

    /// Returns a request's head for HTTP/1.1.
    pub(crate) fn text(&self) -> Cow<'_, [u8]> {
        let Http2Head { line, fields } = match self {
            Head::Text(text) => return text.into(),
            Head::Http2(head) => &**head,
        };
        let line = line
            .as_ref()
            .map(|Http2Line { method, target, .. }| format!("{method} {target} HTTP/1.1\r\n"));
        let mut text = line.unwrap_or_default().into_bytes();
        for (name, value) in fields {
            write(&mut text, spell_for_http1(name), value.as_bytes());
        }
        text.extend_from_slice(b"\r\n");
        text.into()
    }

    /// Returns a request's head in the form of HTTP/1.1, in which names have a case.
    pub(crate) fn to_http1(&self) -> Cow<'_, Head> {
        match self {
            Head::Text(_) => Cow::Borrowed(self),
            Head::Http2(_) => Cow::Owned(Head::Text(self.text().into_owned())),
        }
    }

    pub(crate) fn into_text(self) -> Vec<u8> {
        match self {
            Head::Text(text) => text,
            Head::Http2(_) => self.text().into_owned(),
        }
    }

    /// Returns the fields in the form of HTTP/2; none if it cannot carry them.
    pub(crate) fn into_http2_fields(self) -> Option<Vec<(HeaderName, HeaderValue)>> {
        match self {
            Head::Http2(head) => Some(head.fields),
            Head::Text(text) => {
                let begin = super::first_line(&text)?.1;
                parse_for_http2(&Bytes::from(text).slice(begin..))
            }
        }
    }
}
