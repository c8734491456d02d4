//! Letter case as Go has it: each letter becomes one letter.

pub(super) fn upper(text: &str) -> String {
    text.chars().map(upper_letter).collect()
}

pub(super) fn lower(text: &str) -> String {
    text.chars().map(lower_letter).collect()
}

pub(super) fn upper_letter(c: char) -> char {
    single(c, c.to_uppercase())
}

pub(super) fn lower_letter(c: char) -> char {
    single(c, c.to_lowercase())
}

/// Returns the only letter of `changed`; the old one if there are several, as for `ß`.
fn single(old: char, mut changed: impl Iterator<Item = char>) -> char {
    match (changed.next(), changed.next()) {
        (Some(new), None) => new,
        _ => old,
    }
}
