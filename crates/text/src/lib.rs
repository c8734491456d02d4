//! Text for users: units, shell quoting and error messages. Pure.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod errors;
pub mod shell;
pub mod units;

/// Escapes control characters, so that the text is one line and safe for a terminal.
pub fn printable(text: &str) -> String {
    let escaped = |c: char| {
        if c.is_control() { c.escape_default().to_string() } else { c.to_string() }
    };
    text.chars().map(escaped).collect()
}
