//! Replaces the matches of a pattern. The result can be as long as the product of text and
//! replacement, so its length is checked while it grows.

use regex::{Captures, Regex};

use remora_model::limits;

/// Replaces every match. `expand` appends the replacement, in which `$1` is the first group.
/// Returns none if the result would exceed `limits::RENDERED_FILE`.
pub(super) fn replace_matches(
    pattern: &Regex,
    text: &str,
    replacement: &str,
    expand: impl Fn(&Captures<'_>, &str, &mut String),
) -> Option<String> {
    let references = replacement.matches('$').count();
    let mut out = String::new();
    let mut copied = 0;
    for groups in pattern.captures_iter(text) {
        let found = groups.get(0)?;
        out.push_str(text.get(copied..found.start())?);
        copied = found.end();
        // No group is longer than the match.
        let max_len = references.saturating_mul(found.len()).saturating_add(replacement.len());
        if out.len().saturating_add(max_len) > limits::RENDERED_FILE {
            return None;
        }
        expand(&groups, replacement, &mut out);
    }
    out.push_str(text.get(copied..)?);
    Some(out)
}
