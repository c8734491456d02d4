//! Text for users: units, lists, shell quoting and error messages. Pure.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod errors;
pub mod lists;
pub mod shell;
pub mod units;

/// Returns whether a character can end a line, control a terminal, or reorder the text around it.
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes unprintable characters, so that the text is one line and safe for a terminal.
pub fn printable(text: &str) -> String {
    let escape = |c| if is_unprintable(c) { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(escape).collect()
}
