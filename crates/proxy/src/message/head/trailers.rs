//! The fields that follow a body.

use http::{HeaderMap, HeaderName};
use httparse::Header;

use super::fields::{Field, field, fields, find, parse_for_http2, to_map, write};

/// Trailers that may be forwarded, in the form in which they were received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Trailers {
    /// The lines of HTTP/1.1, without the empty one at the end.
    Text(Vec<u8>),
    Http2(Box<HeaderMap>),
}

fn is_end_to_end(name: &str) -> bool {
    let kind = field(name);
    !kind.is_hop_by_hop() && !matches!(kind, Field::Length | Field::Host)
}

impl Trailers {
    pub(crate) fn new<'f>(fields: impl Iterator<Item = (&'f str, &'f [u8])>) -> Trailers {
        let mut lines = Vec::new();
        for (name, value) in fields.filter(|(name, _)| is_end_to_end(name)) {
            write(&mut lines, name, value);
        }
        Trailers::Text(lines)
    }

    /// Returns none if the trailer section is malformed.
    pub(crate) fn from_http1(block: &[u8]) -> Option<Trailers> {
        let parsed = fields(block, |_, fields: &[Header<'_>]| {
            Trailers::new(fields.iter().map(|field| (field.name, field.value)))
        });
        parsed.ok()?
    }

    pub(crate) fn from_http2(mut fields: HeaderMap) -> Trailers {
        let dropped = fields.keys().filter(|name| !is_end_to_end(name.as_str()));
        for name in dropped.cloned().collect::<Vec<HeaderName>>() {
            fields.remove(name);
        }
        Trailers::Http2(Box::new(fields))
    }

    /// Returns the first value of a field. `name` is in lower case.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        match self {
            Trailers::Text(lines) => find(lines, name),
            // There are few, so this is cheaper than to parse and hash the name.
            Trailers::Http2(fields) => {
                fields.iter().find(|field| field.0.as_str() == name).map(|field| field.1.as_bytes())
            }
        }
    }

    /// Returns the approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Trailers::Text(lines) => lines.len(),
            Trailers::Http2(fields) => {
                fields.iter().map(|(name, value)| name.as_str().len() + value.len()).sum()
            }
        }
    }

    pub(crate) fn into_text(self) -> Vec<u8> {
        match self {
            Trailers::Text(lines) => lines,
            Trailers::Http2(fields) => {
                let mut lines = Vec::new();
                for (name, value) in fields.iter() {
                    write(&mut lines, name.as_str(), value.as_bytes());
                }
                lines
            }
        }
    }

    /// Returns none if HTTP/2 cannot carry them.
    pub(crate) fn into_map(self) -> Option<HeaderMap> {
        match self {
            Trailers::Text(lines) => to_map(parse_for_http2(&lines.into())?.into_iter()),
            Trailers::Http2(fields) => Some(*fields),
        }
    }
}
