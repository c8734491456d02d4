//! Percent-encoding of names and keys in URLs.

use percent_encoding::{AsciiSet, utf8_percent_encode};

use remora_http::url::RESERVED;

const PATH: &AsciiSet = &RESERVED.remove(b'/');

/// Percent-encodes a path segment or a query value.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Percent-encodes a key for use as a path. Slashes are kept.
pub(crate) fn escape_path(text: &str) -> String {
    utf8_percent_encode(text, PATH).to_string()
}

/// Returns whether the path has no segment `.` or `..`. A URL cannot carry such segments, because
/// parsers remove them.
pub fn fits_in_url(path: &str) -> bool {
    path.split('/').all(|part| part != "." && part != "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_names_are_escaped() {
        assert_eq!(escape_path("a/b c/ä?#%"), "a/b%20c/%C3%A4%3F%23%25");
        assert_eq!(escape("a/b"), "a%2Fb");
    }
}
