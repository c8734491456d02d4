//! Converts a Jinja template that is not UTF-8, such as one with a Latin-1 comment, to one that is.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minijinja::{Environment, State as Engine, Value};

use super::{Origin, string};
use crate::escape;
use crate::include::SourceError;
use crate::whitespace::{Piece, pieces};

/// The function that returns bytes of the template's text, given in base64.
const FUNCTION: &str = "_bytes";

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_function(FUNCTION, |engine: &Engine, encoded: &str| -> Value {
        string(STANDARD.decode(encoded).unwrap_or_default(), || Origin::file(engine.name()))
    });
}

/// Returns a template that writes the same bytes. Line numbers do not change.
pub(crate) fn to_utf8(source: &[u8]) -> Result<Cow<'_, str>, SourceError> {
    if let Ok(text) = str::from_utf8(source) {
        return Ok(text.into());
    }
    let mut out = String::with_capacity(source.len());
    for (piece, is_raw) in pieces(&escape::encode(source)) {
        match piece {
            Piece::Text(text) => push_text(&mut out, text, is_raw),
            Piece::Tag(comment) if comment.starts_with("{#") => out.push_str(comment),
            Piece::Tag(code) | Piece::Expression(code) if code.contains(escape::is_escaped) => {
                return Err(SourceError::BinaryTag { line: out.matches('\n').count() + 1 });
            }
            Piece::Tag(code) | Piece::Expression(code) => out.push_str(code),
        }
    }
    Ok(out.into())
}

/// Appends a text of at most one line. A call stands for the part with the escaped bytes.
fn push_text(out: &mut String, text: &str, is_raw: bool) {
    let after = text.rsplit(escape::is_escaped).next().unwrap_or_default();
    let before = text.strip_suffix(after).unwrap_or_default();
    if !before.is_empty() {
        // White space stays text, because a tag before it may trim it.
        let inside = before.trim_start();
        out.push_str(before.strip_suffix(inside).unwrap_or_default());
        // A brace before the call would become part of its delimiter.
        let braces = out.split_off(out.trim_end_matches('{').len());
        let encoded = STANDARD.encode(escape::decode(braces + inside));
        let (leave, enter) = if is_raw { ("{% endraw %}", "{% raw %}") } else { ("", "") };
        out.push_str(&format!("{leave}{{{{ {FUNCTION}(\"{encoded}\") }}}}{enter}"));
    }
    out.push_str(after);
}
