//! Writes quoted strings as Go's `strconv.Quote` does.

/// Returns whether Go writes the character as it is: a letter, mark, number, sign or a plain space.
pub fn is_printable(c: char) -> bool {
    if c.is_ascii() {
        return (' '..='~').contains(&c);
    }
    // Only at the start of a text does Rust escape marks that join the character before.
    let shown: String = ['a', c].iter().collect::<String>().escape_debug().collect();
    shown.chars().nth(1) == Some(c)
}

/// Encloses a text in `quote`, and escapes what is not printable.
pub fn quoted(text: &str, quote: char) -> String {
    escaped(text, quote, is_printable)
}

/// Escapes all characters that are not ASCII, too.
pub fn quoted_ascii(text: &str) -> String {
    escaped(text, '"', |c| c.is_ascii() && is_printable(c))
}

fn escaped(text: &str, quote: char, is_literal: fn(char) -> bool) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push(quote);
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            c if c == quote => out.extend(['\\', c]),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{b}' => out.push_str("\\v"),
            c if is_literal(c) => out.push(c),
            c if c < ' ' || c == '\u{7f}' => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            c if u32::from(c) < 0x10000 => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push_str(&format!("\\U{:08x}", u32::from(c))),
        }
    }
    out.push(quote);
    out
}
