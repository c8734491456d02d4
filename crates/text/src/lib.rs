//! Text for users: units, shell quoting and error messages. Pure.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod errors;
pub mod shell;
pub mod units;

/// Escapes control characters and bidirectional overrides, so that the text is one line and safe for a terminal.
pub fn printable(text: &str) -> String {
    let escaped = |c: char| {
        let reorders = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if c.is_control() || reorders { c.escape_default().to_string() } else { c.to_string() }
    };
    text.chars().map(escaped).collect()
}
