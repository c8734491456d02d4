//! Removes lines that hold only template tags.

use super::scan::{expression_len, push_split};

/// A part of a template.
#[derive(Clone, Copy)]
pub(super) enum Piece<'a> {
    /// `{% … %}` or `{# … #}`, whole.
    Tag(&'a str),
    /// `{{ … }}`, whole.
    Expression(&'a str),
    /// Anything else, up to and including a line end: LF, CRLF or CR.
    Text(&'a str),
}

/// The characters with which an author controls the white space beside a tag.
const MARKS: [char; 2] = ['-', '+'];

/// Prepares a template for an engine that drops the newline after every tag (`trim_blocks`). That
/// would join two lines wherever a tag ends a line that has text, so such a tag is marked to keep
/// the newline. A line that has only tags loses its spaces here, and its newline in the engine.
pub(super) fn prepare(source: &str) -> String {
    let mut prepared = String::with_capacity(source.len());
    let mut line = Vec::new();
    for (piece, _) in pieces(source) {
        line.push(piece);
        if matches!(piece, Piece::Text(text) if text.ends_with(['\n', '\r'])) {
            prepare_line(&line, &mut prepared);
            line.clear();
        }
    }
    prepare_line(&line, &mut prepared);
    prepared
}

/// Splits a template. Each piece comes with whether a raw block is open after it.
pub(super) fn pieces(source: &str) -> impl Iterator<Item = (Piece<'_>, bool)> {
    let mut rest = source;
    let mut raw = false;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let tag = tag_len(rest, raw);
        let (text, behind) = rest.split_at(tag.unwrap_or_else(|| text_len(rest, raw)));
        rest = behind;
        let piece = if tag.is_some() {
            raw = bare_tag_len(text, "raw").is_some();
            Piece::Tag(text)
        } else if !raw && text.starts_with("{{") && text.ends_with("}}") {
            Piece::Expression(text)
        } else {
            Piece::Text(text)
        };
        Some((piece, raw))
    })
}

fn prepare_line(line: &[Piece<'_>], prepared: &mut String) {
    let tagged = line.iter().any(|piece| matches!(piece, Piece::Tag(_)));
    let only_tags = tagged && line.iter().all(Piece::leaves_nothing);
    for piece in line {
        match *piece {
            Piece::Tag(tag) if only_tags => prepared.push_str(tag),
            Piece::Tag(tag) => {
                let (body, end) = tag.split_at(tag.len() - 2);
                prepared.push_str(body);
                prepared.push_str(if body.ends_with(MARKS) { "" } else { " +" });
                prepared.push_str(end);
            }
            Piece::Expression(expression) => push_split(expression, prepared),
            Piece::Text(text) if only_tags => {
                prepared.extend(text.chars().last().filter(|c| ['\n', '\r'].contains(c)));
            }
            Piece::Text(text) => prepared.push_str(text),
        }
    }
}

impl Piece<'_> {
    /// Returns whether the piece is blank, or a tag without explicit white space control.
    fn leaves_nothing(&self) -> bool {
        match self {
            Piece::Tag(tag) => {
                let inside = &tag[2..tag.len() - 2];
                !inside.starts_with(MARKS) && !inside.ends_with(MARKS)
            }
            Piece::Expression(_) => false,
            Piece::Text(text) => text.trim().is_empty(),
        }
    }
}

/// Returns the length of the tag at the start of `rest`. In a raw block only its end is a tag.
fn tag_len(rest: &str, raw: bool) -> Option<usize> {
    if raw {
        return bare_tag_len(rest, "endraw");
    }
    match rest.get(..2)? {
        "{%" => expression_len(rest, "%}"),
        "{#" => rest.get(2..)?.find("#}").map(|end| end + 4),
        _ => None,
    }
}

/// Returns the length of `{% name %}`, if `rest` begins with it.
fn bare_tag_len(rest: &str, name: &str) -> Option<usize> {
    let (inside, _) = rest.strip_prefix("{%")?.split_once("%}")?;
    (inside.trim_matches(MARKS).trim() == name).then_some(inside.len() + 4)
}

/// Returns the length up to a newline, or to a possible tag. A `{{ … }}` counts as a whole, since
/// its strings may have both.
fn text_len(rest: &str, raw: bool) -> usize {
    let expression = if rest.starts_with("{{") && !raw { expression_len(rest, "}}") } else { None };
    expression.unwrap_or_else(|| {
        let end = rest.char_indices().find_map(|(at, c)| match c {
            '\n' => Some(at + 1),
            '\r' if !rest[at..].starts_with("\r\n") => Some(at + 1),
            '{' if at > 0 => Some(at),
            _ => None,
        });
        end.unwrap_or(rest.len())
    })
}
