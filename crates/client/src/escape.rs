//! Percent-encoding of names and keys in URLs.

use remora_http::url::escape_to_ascii;

/// Percent-encodes a path segment or a query value.
pub fn escape(text: &str) -> String {
    escape_except(text, "-._~")
}

/// Percent-encodes a key for use as a path. Slashes are kept.
pub(crate) fn escape_path(text: &str) -> String {
    escape_except(text, "-._~/")
}

/// Returns whether the path has no segment `.` or `..`. A URL cannot carry such segments, because
/// parsers remove them.
pub fn fits_in_url(path: &str) -> bool {
    path.split('/').all(|part| part != "." && part != "..")
}

fn escape_except(text: &str, plain: &str) -> String {
    escape_to_ascii(text.as_bytes(), |byte| {
        !byte.is_ascii_alphanumeric() && !plain.contains(char::from(byte))
    })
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
