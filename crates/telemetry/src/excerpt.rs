//! Truncates text that a client has sent, before any work is spent on logging it.

use std::borrow::Cow;

use remora_model::limits;

/// Returns a path or another part of a request's head, truncated for logs and traces.
pub fn excerpt(text: &str) -> Cow<'_, str> {
    match truncate(text.as_bytes(), limits::LOGGED_TEXT) {
        Cow::Borrowed(_) => Cow::Borrowed(text),
        Cow::Owned(short) => Cow::Owned(String::from_utf8_lossy(&short).into_owned()),
    }
}

/// Replaces what follows the first `max` bytes by `…(N bytes)`, with the length of the whole.
pub fn truncate(bytes: &[u8], max: usize) -> Cow<'_, [u8]> {
    let Some(mut head) = bytes.get(..max).filter(|_| bytes.len() > max) else {
        return Cow::Borrowed(bytes);
    };
    // The redactor would not recognize a part of a secret UUID, which may be percent-encoded.
    while let [rest @ .., b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F' | b'-' | b'%'] = head {
        head = rest;
    }
    let mark = format!("…({} bytes)", bytes.len());
    Cow::Owned([head, mark.as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_text_has_its_length_and_no_part_of_a_secret() {
        assert_eq!(&*truncate(b"xyz", 3), b"xyz");
        assert_eq!(&*truncate(b"wxyz", 3), "wxy…(4 bytes)".as_bytes());
        let path = b"/t/0000000a%2D2222-3333-4444-555555555555";
        for max in 3..path.len() {
            assert_eq!(&*truncate(path, max), "/t/…(41 bytes)".as_bytes());
        }
    }
}
