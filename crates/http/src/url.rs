//! Decodes URL paths and queries as Go does.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, percent_encode_byte};

/// All bytes but the unreserved characters of RFC 3986.
pub const RESERVED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// All bytes but those that RFC 3986 allows in a path.
const PATH: &AsciiSet = &RESERVED
    .remove(b'/')
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=')
    .remove(b':')
    .remove(b'@');

/// A `%` without two hexadecimal digits after it. Contains the escape as it was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadEscape(pub String);

/// Decodes percent-encoding. In a query `+` is a space.
pub fn decode(text: &str, query: bool) -> Result<Cow<'_, [u8]>, BadEscape> {
    let bytes = text.as_bytes();
    if !bytes.iter().any(|b| *b == b'%' || (query && *b == b'+')) {
        return Ok(Cow::Borrowed(bytes));
    }
    let mut out = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    while let Some((first, tail)) = rest.split_first() {
        rest = match (first, tail) {
            (b'%', [high, low, tail @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                out.push(digit(*high) * 16 + digit(*low));
                tail
            }
            (b'%', _) => {
                let end = rest.len().min(3);
                let escape = &rest[..end];
                return Err(BadEscape(String::from_utf8_lossy(escape).into_owned()));
            }
            (b'+', tail) if query => {
                out.push(b' ');
                tail
            }
            (other, tail) => {
                out.push(*other);
                tail
            }
        };
    }
    Ok(Cow::Owned(out))
}

fn digit(hex: u8) -> u8 {
    char::from(hex).to_digit(16).and_then(|digit| u8::try_from(digit).ok()).unwrap_or_default()
}

/// Escapes a path so that it decodes to the same bytes.
pub fn encode_path(path: &[u8]) -> String {
    percent_encode(path, PATH).to_string()
}

/// Escapes one part of a query as Go does: space becomes `+`.
pub fn encode_query(text: &[u8]) -> String {
    percent_encode(text, RESERVED).to_string().replace("%20", "+")
}

/// Percent-encodes the selected bytes. `needs_escape` sees each byte once, in order.
pub fn escape(bytes: &[u8], mut needs_escape: impl FnMut(u8) -> bool) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(bytes.len());
    for &byte in bytes {
        if needs_escape(byte) {
            escaped.extend_from_slice(percent_encode_byte(byte).as_bytes());
        } else {
            escaped.push(byte);
        }
    }
    escaped
}

/// Returns whether clients send this byte in request targets although a URI may not have it.
pub fn is_invalid_in_target(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)
}

/// Returns the path without `//`, `/./` and `/../`, but with its trailing slash. Returns none if
/// the path is clean already.
pub fn clean(path: &[u8]) -> Option<Vec<u8>> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|b| *b == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                parts.pop();
            }
            _ => parts.push(part),
        }
    }
    let mut cleaned = Vec::with_capacity(path.len());
    for part in &parts {
        cleaned.push(b'/');
        cleaned.extend_from_slice(part);
    }
    // As in Consul, a path that ends in `/.` keeps its slash, and one that ends in `/..` does not.
    let keeps_slash = path.ends_with(b"/") || path.ends_with(b"/.");
    if cleaned.is_empty() || keeps_slash {
        cleaned.push(b'/');
    }
    (cleaned != path).then_some(cleaned)
}

/// Returns whether a path has control characters or similar ones, which Consul rejects in paths.
/// Bytes that are not UTF-8 are allowed.
pub fn has_unprintable(path: &[u8]) -> bool {
    String::from_utf8_lossy(path).chars().any(|c| {
        c.is_control()
            || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{200b}'..='\u{200f}')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_byte_by_byte() {
        assert_eq!(decode("a%2Fb%FF%00", false).as_deref(), Ok(&b"a/b\xff\0"[..]));
        assert_eq!(decode("a+b", false).as_deref(), Ok(&b"a+b"[..]));
        assert_eq!(decode("a+b", true).as_deref(), Ok(&b"a b"[..]));
        assert_eq!(decode("%zz", false), Err(BadEscape("%zz".to_owned())));
        assert_eq!(decode("a%2", false), Err(BadEscape("%2".to_owned())));
    }

    #[test]
    fn encoding_round_trips() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode_path(&all), false).as_deref(), Ok(&all[..]));
        assert_eq!(decode(&encode_query(&all), true).as_deref(), Ok(&all[..]));
    }

    #[test]
    fn cleaning_follows_consul() {
        let cases: [(&str, Option<&str>); 10] = [
            ("/v1/kv/a", None),
            ("/v1/kv/", None),
            ("/v1/kv//lead", Some("/v1/kv/lead")),
            ("/v1/kv/.", Some("/v1/kv/")),
            ("/v1/kv/..", Some("/v1")),
            ("/v1/kv/a/./b", Some("/v1/kv/a/b")),
            ("/v1/kv/a/../b", Some("/v1/kv/b")),
            ("//v1/status/leader", Some("/v1/status/leader")),
            ("/../..", Some("/")),
            ("/v1/kv/a//", Some("/v1/kv/a/")),
        ];
        for (path, cleaned) in cases {
            assert_eq!(clean(path.as_bytes()).as_deref(), cleaned.map(str::as_bytes), "{path}");
        }
    }

    #[test]
    fn unprintable_characters_are_seen() {
        for path in [&b"a\0b"[..], b"a\x7fb", b"a\nb", "\u{2028}".as_bytes()] {
            assert!(has_unprintable(path), "{path:?}");
        }
        assert!(!has_unprintable("é a\u{fffd}".as_bytes()) && !has_unprintable(b"\xff"));
    }
}
