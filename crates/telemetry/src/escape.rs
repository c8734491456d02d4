//! Keeps text of clients and of checked apps within its line. Every log calls this on what it has
//! formatted, so the code that logs a value need not know where the value came from.

use remora_text::is_unprintable;

/// Escapes the unprintable characters of a line, which is passed without its line break.
///
/// The escapes are those of JSON, so a line of JSON keeps its value. It needs them too: serializers
/// leave DEL, the C1 controls and Unicode's line separators as they are.
pub fn escape_line(line: &str) -> String {
    let mut escaped = String::with_capacity(line.len() + 1);
    for c in line.chars() {
        match c {
            '\n' | '\r' | '\t' => escaped.extend(c.escape_default()),
            _ if is_unprintable(c) => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_characters_are_escaped() {
        for (line, expected) in [
            ("a\r\n\tb", r"a\r\n\tb"),
            ("\0\x0b\x1b[2J\x7f", r"\u0000\u000b\u001b[2J\u007f"),
            ("\u{85}\u{9b}", r"\u0085\u009b"),
            ("\u{2028}\u{2029}\u{202e}\u{2066}", r"\u2028\u2029\u202e\u2066"),
            (r#"é 日本 "a\n""#, r#"é 日本 "a\n""#),
        ] {
            assert_eq!(escape_line(line), expected);
        }
    }

    #[test]
    fn json_keeps_its_value_with_every_character() {
        let text: String = ('\0'..=char::MAX).collect();
        let line = escape_line(&serde_json::to_string(&text).unwrap());
        assert!(!line.contains(is_unprintable));
        assert!(serde_json::from_str::<String>(&line).unwrap() == text);
    }
}
