//! Rewrites the scalars of a YAML text that the deserializer would read with another meaning. It
//! has no options for them, and a visitor gets neither the text nor the tag of a scalar.

use std::borrow::Cow;

use serde_saphyr::granit_parser::{Event, Parser, Tag};

/// The standard tags that may be written with one `!`, such as `!str`.
const SHORT_TAGS: [&str; 6] = ["binary", "bool", "float", "int", "null", "str"];

/// Returns the text without a byte order mark, with short tags in their standard form, and with
/// each plain scalar replaced for which `respell` has a replacement.
pub(crate) fn rewrite(text: &str, respell: fn(&str) -> Option<String>) -> Cow<'_, str> {
    // The parser's offsets do not count a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    // Few documents have such a scalar, and the others need no further parse.
    let mut words = text.split(|c: char| !(c.is_ascii_alphanumeric() || "+-_".contains(c)));
    if !text.contains('!') && words.all(|word| respell(word).is_none()) {
        return Cow::Borrowed(text);
    }
    let mut rewritten = String::with_capacity(text.len());
    let mut copied = 0;
    // The deserializer reports an error of the syntax.
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let Event::Scalar { value, style, tag, .. } = event else { continue };
        let tag = tag.as_deref();
        if tag.is_some_and(is_short)
            && let Some(start) = span.tag_start().and_then(|marker| marker.byte_offset())
            && let Some(before) = text.get(copied..start)
        {
            rewritten.extend([before, "!"]);
            copied = start;
        } else if style.is_plain()
            && tag.is_none_or(is_application_tag)
            && let Some(replacement) = respell(&value)
            && let Some(range) = span.byte_range()
            && let Some(before) = text.get(copied..range.start)
        {
            rewritten.extend([before, replacement.as_str()]);
            copied = range.end;
        }
    }
    Cow::Owned(rewritten + &text[copied..])
}

fn is_short(tag: &Tag) -> bool {
    tag.handle() == "!" && tag.original_handle() == "!" && SHORT_TAGS.contains(&tag.suffix())
}

/// Returns whether a tag is like `!secret`, which leaves the type of its scalar to be inferred.
fn is_application_tag(tag: &Tag) -> bool {
    tag.suffix_in_namespace("!").is_some_and(|name| !name.is_empty())
}

/// Quotes an integer of 65 to 128 bits that is not decimal, such as a secret key, to keep its text.
pub(crate) fn quote_wide_integer(scalar: &str) -> Option<String> {
    let unsigned = scalar.strip_prefix(['+', '-']).unwrap_or(scalar);
    let (radix, digits) = match unsigned.split_at_checked(2)? {
        ("0x" | "0X", digits) => (16, digits),
        ("0o" | "0O", digits) => (8, digits),
        ("0b" | "0B", digits) => (2, digits),
        _ => return None,
    };
    let magnitude = u128::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    let max = if scalar.starts_with('-') { i64::MIN.unsigned_abs() } else { u64::MAX };
    (magnitude > u128::from(max)).then(|| format!("\"{scalar}\""))
}
