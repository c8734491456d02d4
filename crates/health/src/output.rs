//! Truncates the output of checks.

use remora_model::limits;

/// Truncates the note of an app's TTL update to its beginning, and appends the total size (Consul's
/// format).
pub fn truncate_note(note: String) -> String {
    const MAX: usize = limits::CHECK_OUTPUT;
    if note.len() <= MAX {
        return note;
    }
    let end = (0..=MAX).rev().find(|end| note.is_char_boundary(*end)).unwrap_or(0);
    let head = note.get(..end).unwrap_or_default();
    format!("{head} ... (captured {MAX} of {} bytes)", note.len())
}

/// Returns the output of a TTL check whose app didn't report in time (Consul's text). The check
/// expires again after each restart of the agent, which leaves the text as it is.
pub fn expired(last: &str) -> String {
    const EXPIRED: &str = "TTL expired";
    const WITH_OUTPUT: &str = "TTL expired (last output before timeout follows): ";
    match last {
        "" | EXPIRED => EXPIRED.to_owned(),
        _ => format!("{WITH_OUTPUT}{}", last.strip_prefix(WITH_OUTPUT).unwrap_or(last)),
    }
}
