//! Parses Go's string and character literals, as `strconv.Unquote` does.

use std::str::Chars;

/// Why a text is not a string literal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnquoteError {
    /// A quote is missing or unescaped, or an interpreted literal has a line break.
    #[error("invalid syntax")]
    Malformed,
    /// Has the first two characters of the escape sequence.
    #[error("invalid syntax")]
    BadEscape(String),
}

/// Returns the value of a literal in double quotes or back quotes. Escape sequences can make it
/// invalid UTF-8.
pub fn unquote(quoted: &str) -> Result<Vec<u8>, UnquoteError> {
    let inside = |quote: char| quoted.strip_prefix(quote)?.strip_suffix(quote);
    if let Some(raw) = inside('`').filter(|raw| !raw.contains('`')) {
        return Ok(raw.replace('\r', "").into_bytes());
    }
    let mut chars = inside('"').ok_or(UnquoteError::Malformed)?.chars();
    let mut bytes = Vec::with_capacity(quoted.len());
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        match c {
            '\n' | '"' => return Err(UnquoteError::Malformed),
            '\\' => match escape(&mut chars, '"') {
                Some(Escaped::Byte(byte)) => bytes.push(byte),
                Some(Escaped::Char(c)) => push(c, &mut bytes),
                None => {
                    let start = std::iter::once(c).chain(rest.chars().next());
                    return Err(UnquoteError::BadEscape(start.collect()));
                }
            },
            c => push(c, &mut bytes),
        }
    }
    Ok(bytes)
}

/// Returns the value of a character literal, given the text between its single quotes.
pub fn unquote_char(inside: &str) -> Option<char> {
    let mut chars = inside.chars();
    let value = match chars.next()? {
        '\\' => match escape(&mut chars, '\'')? {
            Escaped::Byte(byte) => char::from(byte),
            Escaped::Char(c) => c,
        },
        c => c,
    };
    chars.as_str().is_empty().then_some(value)
}

fn push(c: char, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
}

enum Escaped {
    Byte(u8),
    Char(char),
}

/// Reads an escape sequence after its backslash. Only the literal's own quote may be escaped.
fn escape(chars: &mut Chars<'_>, quote: char) -> Option<Escaped> {
    let byte = |code: u32| u8::try_from(code).ok().map(Escaped::Byte);
    match chars.next()? {
        'a' => byte(7),
        'b' => byte(8),
        'f' => byte(12),
        'n' => byte(10),
        'r' => byte(13),
        't' => byte(9),
        'v' => byte(11),
        'x' => byte(digits(chars, 2, 16, 0)?),
        first @ '0'..='7' => byte(digits(chars, 2, 8, first.to_digit(8)?)?),
        'u' => char::from_u32(digits(chars, 4, 16, 0)?).map(Escaped::Char),
        'U' => char::from_u32(digits(chars, 8, 16, 0)?).map(Escaped::Char),
        c => (c == '\\' || c == quote).then_some(Escaped::Char(c)),
    }
}

fn digits(chars: &mut Chars<'_>, len: usize, radix: u32, first: u32) -> Option<u32> {
    (0..len).try_fold(first, |number, _| {
        number.checked_mul(radix)?.checked_add(chars.next()?.to_digit(radix)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_gos() {
        let good = [
            (r#""""#, ""),
            (r#""a\tb""#, "a\tb"),
            (r#""\x41\101\u00e9""#, "AAé"),
            ("`a\\t\r`", "a\\t"),
            (r#""\xc3\xa9""#, "é"),
            (r#""\a\b\f\n\r\v\\\"\U0001f41f""#, "\x07\x08\x0c\n\r\x0b\\\"\u{1f41f}"),
        ];
        for (quoted, text) in good {
            assert_eq!(unquote(quoted), Ok(text.as_bytes().to_vec()), "{quoted}");
        }
        assert_eq!(unquote(r#""\xff""#), Ok(vec![0xff]));
        for bad in ["\"a\nb\"", "\"", "`", "a", r#""a"b""#, "`a`b`"] {
            assert_eq!(unquote(bad), Err(UnquoteError::Malformed), "{bad}");
        }
        for bad in [r"\q", r"\'", r"\x4", r"\ud800", r"\400"] {
            let expected = UnquoteError::BadEscape(bad[..2].to_owned());
            assert_eq!(unquote(&format!("\"a{bad}\"")), Err(expected));
        }
    }

    #[test]
    fn a_character_literal_has_one_character() {
        for (inside, value) in [("é", 'é'), (r"\'", '\''), (r"\xe9", 'é'), (r"\u00e9", 'é')] {
            assert_eq!(unquote_char(inside), Some(value), "{inside}");
        }
        for bad in ["", "ab", r"\n\n", r#"\""#] {
            assert_eq!(unquote_char(bad), None, "{bad}");
        }
    }
}
