//! The head or the trailers of a message, stored in the form of the version that sends them.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, TE, TRANSFER_ENCODING, UPGRADE, VIA};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use httparse::Header;

use super::fields::{lines, write};

/// The names of the fields that the proxy adds, for each version. Not every app of HTTP/1 recognizes
/// them in lower case, and parsing them for HTTP/2 would allocate.
static OWN_NAMES: [(&str, HeaderName); 7] = [
    ("Connection", CONNECTION),
    ("Content-Length", CONTENT_LENGTH),
    ("TE", TE),
    ("Transfer-Encoding", TRANSFER_ENCODING),
    ("Via", VIA),
    ("X-Forwarded-For", HeaderName::from_static("x-forwarded-for")),
    ("X-Forwarded-Proto", HeaderName::from_static("x-forwarded-proto")),
];

/// The field of HTTP/2 that a [`Header`] borrows from, if there is one.
pub(crate) type Original<'h> = Option<(&'h HeaderName, &'h HeaderValue)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Head {
    /// The syntax of HTTP/1.1. Trailers have no first line, and no empty one at the end.
    Text(Vec<u8>),
    Http2(Box<Http2Head>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http2Head {
    /// Method and target, in a request.
    pub line: Option<(Method, PathAndQuery)>,
    pub fields: HeaderMap,
}

impl Http2Head {
    fn append(&mut self, name: &str, mut value: Bytes) {
        // Spaces around a value make it malformed (RFC 9113, section 8.2.1).
        if value.trim_ascii().len() < value.len() {
            value = value.slice_ref(value.trim_ascii());
        }
        let own = OWN_NAMES.iter().find(|own| own.0 == name);
        let parsed = own.map_or_else(|| HeaderName::try_from(name), |own| Ok(own.1.clone()));
        match (parsed, HeaderValue::from_maybe_shared(value)) {
            (Ok(name), Ok(value)) => _ = self.fields.append(name, value),
            // Values consist of received fields, addresses and validated settings.
            _ => tracing::error!(name, "HTTP/2 cannot carry a header field of the proxy"),
        }
    }
}

impl Head {
    /// Returns a head of HTTP/1.1 that begins with this line.
    pub(crate) fn with_line(parts: &[&[u8]]) -> Head {
        let mut text = Vec::with_capacity(512);
        parts.iter().for_each(|part| text.extend_from_slice(part));
        text.extend_from_slice(b"\r\n");
        Head::Text(text)
    }

    pub(crate) fn http2(line: Option<(Method, PathAndQuery)>, fields: HeaderMap) -> Head {
        Head::Http2(Box::new(Http2Head { line, fields }))
    }

    /// Adds a field.
    pub(crate) fn push(&mut self, name: &str, value: &[u8]) {
        self.push_joined(name, &[value]);
    }

    /// Adds a field whose value is the concatenation of these parts.
    pub(crate) fn push_joined(&mut self, name: &str, parts: &[&[u8]]) {
        match self {
            Head::Text(text) => {
                text.extend_from_slice(name.as_bytes());
                text.extend_from_slice(b": ");
                parts.iter().for_each(|part| text.extend_from_slice(part));
                text.extend_from_slice(b"\r\n");
            }
            Head::Http2(head) => head.append(name, parts.concat().into()),
        }
    }

    /// Adds a field whose value many messages have. Over HTTP/2 it is not copied.
    pub(super) fn push_shared(&mut self, name: &str, value: &Bytes) {
        match self {
            Head::Text(text) => write(text, name, value),
            Head::Http2(head) => head.append(name, value.clone()),
        }
    }

    /// Adds a field that was received.
    pub(super) fn copy(&mut self, field: &Header<'_>, original: Option<&Original<'_>>) {
        match (self, original) {
            (Head::Http2(head), Some(&Some((name, value)))) => {
                head.fields.append(name, value.clone());
            }
            (head, _) => head.push(field.name, field.value),
        }
    }

    /// Marks the end of a head. Trailers need none.
    pub(super) fn end(&mut self) {
        if let Head::Text(text) = self {
            text.extend_from_slice(b"\r\n");
        }
    }

    /// Returns the first value of a field.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        match self {
            Head::Text(text) => lines(text)
                .find(|field| field.0.eq_ignore_ascii_case(name.as_bytes()))
                .map(|it| it.1),
            Head::Http2(head) => head.fields.get(name).map(HeaderValue::as_bytes),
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
            Head::Http2(head) => match (head.fields.get_mut(name), HeaderValue::try_from(value)) {
                (Some(first), Ok(value)) => *first = value,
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
            Head::Http2(head) => Head::http2(head.line.clone(), HeaderMap::new()),
        };
        add(&mut edited);
        match (&mut edited, self) {
            (Head::Text(new), Head::Text(old)) => {
                let lines = old.split_inclusive(|byte| *byte == b'\n').skip(1);
                let is_kept = |line: &&[u8]| line.split(|byte| *byte == b':').take(1).all(&keeps);
                new.extend(lines.filter(is_kept).flatten());
            }
            (Head::Http2(new), Head::Http2(old)) => {
                for (name, value) in old.fields.iter().filter(|(name, _)| keeps(name.as_ref())) {
                    new.fields.append(name, value.clone());
                }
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
            Head::Http2(head) => head.line.as_ref().map_or((b"", b""), |(method, target)| {
                (method.as_str().as_bytes(), target.as_str().as_bytes())
            }),
        }
    }

    /// Returns the approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Head::Text(text) => text.len(),
            Head::Http2(head) => {
                head.fields.iter().map(|it| it.0.as_str().len() + it.1.len()).sum()
            }
        }
    }

    /// Returns a request's head or trailers for HTTP/1.1.
    pub(crate) fn text(&self) -> Cow<'_, [u8]> {
        let Http2Head { line, fields } = match self {
            Head::Text(text) => return text.into(),
            Head::Http2(head) => &**head,
        };
        let line = line.as_ref().map(|(method, target)| format!("{method} {target} HTTP/1.1\r\n"));
        let end: &[u8] = if line.is_some() { b"\r\n" } else { b"" };
        let mut text = line.unwrap_or_default().into_bytes();
        for (name, value) in fields {
            let own = OWN_NAMES.iter().find(|own| own.1 == *name);
            write(&mut text, own.map_or(name.as_str(), |own| own.0), value.as_bytes());
        }
        text.extend_from_slice(end);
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

    /// Returns the fields for HTTP/2, without those about an HTTP/1 connection; none if it cannot
    /// carry them. `has_line` is false for trailers.
    pub(crate) fn into_map(self, has_line: bool) -> Option<HeaderMap> {
        let mut fields = match self {
            Head::Http2(head) => head.fields,
            Head::Text(text) => {
                let begin = if has_line { super::first_line(&text)?.1 } else { 0 };
                parse(&Bytes::from(text).slice(begin..))?
            }
        };
        for name in [CONNECTION, TRANSFER_ENCODING, UPGRADE] {
            fields.remove(name);
        }
        Some(fields)
    }
}

/// The values share the block.
fn parse(block: &Bytes) -> Option<HeaderMap> {
    let mut fields = HeaderMap::with_capacity(12);
    for (name, value) in lines(block) {
        let value = HeaderValue::from_maybe_shared(block.slice_ref(value)).ok()?;
        fields.try_append(HeaderName::from_bytes(name).ok()?, value).ok()?;
    }
    Some(fields)
}
