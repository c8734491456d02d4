//! Sizes, durations and counts as users write and read them. The config file and the flags share
//! these parsers, so that both take the same forms.

use std::fmt::Display;
use std::time::Duration;

/// A text that is not a size or a duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error("{0:?} is not a duration: write it with a unit, like 200ms, 5s or 1h30m")]
    Duration(String),
    #[error("{0:?} is not a size: write it like 512KiB, 1MiB or 4096")]
    Size(String),
}

/// Parses a duration such as `200ms`, `1.5h`, `1h 30m` or `7d`. A number without a unit is
/// rejected, because tools disagree about its meaning. Only `0` needs none.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let trimmed = text.trim();
    // Go's syntax adds `0` and forms such as `.5h`, which Consul's users write.
    let parsed = humantime::parse_duration(trimmed).ok();
    parsed
        .or_else(|| remora_go::duration::parse_unsigned(trimmed))
        .ok_or_else(|| UnitError::Duration(text.to_owned()))
}

/// Parses a size such as `512KiB`, `1.5GB` or `4096` into bytes.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let invalid = || UnitError::Size(text.to_owned());
    let trimmed = text.trim();
    let digits = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at(digits);
    let unit: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kib" | "ki" | "k" => 1 << 10,
        "mib" | "mi" | "m" => 1 << 20,
        "gib" | "gi" | "g" => 1 << 30,
        "kb" => 1000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        _ => return Err(invalid()),
    };
    match number.parse::<u64>() {
        Ok(number) => number.checked_mul(unit).ok_or_else(invalid),
        // `1.5GB`: a fraction of a byte is cut off.
        Err(_) if unit > 1 => {
            let number: f64 = number.parse().map_err(|_| invalid())?;
            Ok((number * unit as f64) as u64)
        }
        Err(_) => Err(invalid()),
    }
}

/// Formats a number with its noun: `1 token`, `2 tokens`, `0 policies`.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    if number == "1" {
        return format!("1 {noun}");
    }
    match noun.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) && noun != "standby" => {
            format!("{number} {stem}ies")
        }
        _ if noun.ends_with(['s', 'x']) || noun.ends_with("ch") => format!("{number} {noun}es"),
        _ => format!("{number} {noun}s"),
    }
}

/// Formats a size in binary units, with at most one decimal: `512 B`, `1.5 KiB`, `2 GiB`.
pub fn human_bytes(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        // From here on the value would be rounded to 1024.
        if value < 1023.95 {
            break;
        }
        value /= 1024.0;
        unit = larger;
    }
    format!("{} {unit}", (value * 10.0).round() / 10.0)
}

/// Formats a duration in its largest unit and the next one, rounded down: `45ms`, `1m 16s`, `3d`.
pub fn human_duration(duration: Duration) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
    if duration.is_zero() {
        return "0s".to_owned();
    }
    let seconds = duration.as_secs();
    let mut units = UNITS.into_iter().skip_while(|(length, _)| seconds < *length);
    let Some((length, unit)) = units.next() else {
        return match duration.as_millis() {
            0 => format!("{}us", duration.as_micros()),
            millis => format!("{millis}ms"),
        };
    };
    let major = format!("{}{unit}", seconds / length);
    match units.next() {
        Some((next, unit)) if seconds % length >= next => {
            format!("{major} {}{unit}", seconds % length / next)
        }
        _ => major,
    }
}

/// The unit in which progress is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Keys,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_a_unit_unless_it_is_zero() {
        for (text, millis) in [("0", 0), (" 5s ", 5000), ("1m 30s", 90_000), (".5s", 500)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "-5s", "5 bananas"] {
            assert_eq!(parse_duration(text), Err(UnitError::Duration(text.to_owned())));
        }
    }

    #[test]
    fn a_noun_agrees_with_its_number() {
        assert_eq!(count(1, "policy"), "1 policy");
        for plural in ["key/keys", "policy/policies", "standby/standbys", "address/addresses"] {
            let (noun, expected) = plural.split_once('/').unwrap();
            assert_eq!(count(0, noun), format!("0 {expected}"));
        }
    }

    #[test]
    fn sizes_and_durations_are_formatted_in_their_largest_unit() {
        for (bytes, text) in
            [(1023, "1023 B"), (1536, "1.5 KiB"), ((1 << 20) - 1, "1 MiB"), (2 << 30, "2 GiB")]
        {
            assert_eq!(human_bytes(bytes), text);
        }
        for (millis, text) in [(0, "0s"), (45, "45ms"), (76_900, "1m 16s"), (3_659_000, "1h")] {
            assert_eq!(human_duration(Duration::from_millis(millis)), text);
        }
    }
}
