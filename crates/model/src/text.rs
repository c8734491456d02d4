//! Decodes text files: UTF-8, or UTF-16 with a byte order mark.

use std::borrow::Cow;

/// Why bytes cannot be decoded as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not text in UTF-8: save the file as UTF-8")]
pub struct TextError {
    line: usize,
}

/// Returns the text of a file, or none if it is not text.
pub fn decode_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    read_text(bytes).ok()
}

/// Decodes text, and removes its byte order mark.
pub fn read_text(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a mark may be valid UTF-8, but no text has its zero bytes.
    let is_wrong = |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    match text.split('\n').position(|line| line.contains(is_wrong)) {
        Some(before) => Err(TextError { line: before + 1 }),
        None => Ok(text),
    }
}

/// Returns whether bytes begin with the byte order mark of UTF-8 or UTF-16.
pub fn has_byte_order_mark(bytes: &[u8]) -> bool {
    encoding_rs::Encoding::for_bom(bytes).is_some()
}

/// Returns a token or a name without the white space and quotes that were copied along with it.
pub fn bare(text: &str) -> &str {
    const QUOTES: [(char, char); 5] =
        [('"', '"'), ('\'', '\''), ('`', '`'), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let inner =
        QUOTES.into_iter().find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close));
    inner.map_or(text, str::trim)
}

/// Removes the line break at the end of a password. Spaces and quotes may be part of it.
pub fn without_line_end(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wide(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn decodes_utf8_and_marked_utf16() {
        let text = "näme: a\r\n# \u{1f41f}\u{fffd}\r\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            wide(&marked, u16::to_le_bytes),
            wide(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(read_text(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(read_text(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_encoding_is_reported_with_its_line() {
        for (bytes, line) in [
            (&b"a\nb\xe9"[..], 2),
            (b"\xff\xfea\0\n\0b", 2),
            (b"\xff\xfe\x00\xd8a\0", 1),
            (&wide("a\nb", u16::to_le_bytes), 1),
            (&wide("a\nb", u16::to_be_bytes), 1),
        ] {
            assert_eq!(read_text(bytes), Err(TextError { line }), "{bytes:?}");
        }
    }

    #[test]
    fn quotes_and_white_space_are_no_part_of_a_token() {
        for text in
            ["t-1", " t-1\r\n", "\"t-1\"\n", "' t-1 '", "\u{201c}t-1\u{201d}", "\u{feff}t-1"]
        {
            assert_eq!(bare(text), "t-1", "{text:?}");
        }
        for text in ["\"", "a\"", "\"a'"] {
            assert_eq!(bare(text), text);
        }
        assert_eq!(bare("\"\""), "");
    }
}
