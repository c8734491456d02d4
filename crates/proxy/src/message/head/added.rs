//! The fields that the proxy adds to most messages, built once for both versions of HTTP.

use http::{HeaderName, HeaderValue, header};

use super::Version;

/// The name of such a field. Not every app of HTTP/1 recognizes it in lower case.
pub(super) struct Name {
    pub http1: &'static str,
    pub http2: HeaderName,
}

pub(super) static CONNECTION: Name = Name { http1: "Connection", http2: header::CONNECTION };
pub(super) static CONTENT_LENGTH: Name =
    Name { http1: "Content-Length", http2: header::CONTENT_LENGTH };
pub(super) static DATE: Name = Name { http1: "Date", http2: header::DATE };
pub(super) static TE: Name = Name { http1: "TE", http2: header::TE };
pub(super) static TRANSFER_ENCODING: Name =
    Name { http1: "Transfer-Encoding", http2: header::TRANSFER_ENCODING };
pub(super) static VIA: Name = Name { http1: "Via", http2: header::VIA };
pub(super) static FORWARDED_FOR: Name =
    Name { http1: "X-Forwarded-For", http2: HeaderName::from_static("x-forwarded-for") };
pub(super) static FORWARDED_PROTO: Name =
    Name { http1: "X-Forwarded-Proto", http2: HeaderName::from_static("x-forwarded-proto") };

/// Returns the spelling in which an instance of HTTP/1 gets a name.
pub(super) fn spell_for_http1(name: &HeaderName) -> &str {
    let added = [
        &CONNECTION,
        &CONTENT_LENGTH,
        &TE,
        &TRANSFER_ENCODING,
        &VIA,
        &FORWARDED_FOR,
        &FORWARDED_PROTO,
    ];
    added.iter().find(|added| added.http2 == *name).map_or(name.as_str(), |added| added.http1)
}

/// A listener's entry in `Via`.
#[derive(Debug)]
pub(crate) struct Via {
    pub name: String,
    /// For a message that has arrived in HTTP/1.0, 1.1 and 2.
    values: [HeaderValue; 3],
}

impl Via {
    /// `name` must have no control characters.
    pub(crate) fn new(name: &str) -> Via {
        let values = ["1.0", "1.1", "2.0"].map(|version| to_value(format!("{version} {name}")));
        Via { name: name.to_owned(), values }
    }

    pub(super) fn value(&self, version: Version) -> &HeaderValue {
        let [http10, http11, http2] = &self.values;
        match version {
            Version::Http10 => http10,
            Version::Http11 => http11,
            Version::Http2 => http2,
        }
    }
}

/// Converts a text that consists of node names and addresses. A name may be outside of ASCII, which
/// only the conversions from bytes accept.
pub(crate) fn to_value(text: String) -> HeaderValue {
    #[expect(clippy::expect_used, reason = "only control characters are invalid")]
    HeaderValue::try_from(text.into_bytes()).expect("names and addresses are valid in a header")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_outside_of_ascii_is_a_valid_value() {
        assert_eq!(super::to_value("1.1 köln".to_owned()).as_bytes(), "1.1 köln".as_bytes());
    }
}
