//! Go's durations: `1h30m`, `15.0s`, `100ms`.

use std::time::Duration;

/// Why a text is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is malformed, or more than an `i64` of nanoseconds holds.
    #[error("time: invalid duration {0:?}")]
    Invalid(String),
    #[error("time: missing unit in duration {0:?}")]
    MissingUnit(String),
    #[error("time: unknown unit {unit:?} in duration {text:?}")]
    UnknownUnit { unit: String, text: String },
}

/// Parses a duration to nanoseconds, which may be negative, as `time.ParseDuration` does.
pub fn parse(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid(text.to_owned());
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let mut total: i128 = 0;
    loop {
        let (whole, tail) = split_digits(rest);
        let (fraction, tail) = tail.strip_prefix('.').map_or(("", tail), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let unit_len = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);
        let unit = unit_nanoseconds(unit, text)?;
        let nanoseconds = scale(whole, fraction, unit).ok_or_else(invalid)?;
        total += i128::from(nanoseconds);
        if tail.is_empty() {
            break;
        }
        rest = tail;
    }
    i64::try_from(if text.starts_with('-') { -total } else { total }).map_err(|_| invalid())
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

fn unit_nanoseconds(unit: &str, text: &str) -> Result<u64, DurationError> {
    match unit {
        "ns" => Ok(1),
        "us" | "µs" | "μs" => Ok(1_000),
        "ms" => Ok(1_000_000),
        "s" => Ok(1_000_000_000),
        "m" => Ok(60_000_000_000),
        "h" => Ok(3_600_000_000_000),
        "" => Err(DurationError::MissingUnit(text.to_owned())),
        _ => Err(DurationError::UnknownUnit { unit: unit.to_owned(), text: text.to_owned() }),
    }
}

/// Multiplies a decimal number by a unit. Returns `None` on overflow.
fn scale(whole: &str, fraction: &str, unit: u64) -> Option<u64> {
    let number =
        |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u64>().ok() };
    // More digits would overflow, and are far below a nanosecond.
    let fraction = fraction.get(..19).unwrap_or(fraction);
    let denominator = 10_u64.pow(u32::try_from(fraction.len()).ok()?);
    // Go calculates the fraction in floating point, and the result has to round in the same way.
    let part = number(fraction)? as f64 * (unit as f64 / denominator as f64);
    number(whole)?.checked_mul(unit)?.checked_add(part as u64)
}

/// Parses a duration that is not negative.
pub fn parse_unsigned(text: &str) -> Option<Duration> {
    u64::try_from(parse(text).ok()?).ok().map(Duration::from_nanos)
}

/// Converts nanoseconds to a duration. Returns `None` if they are not above zero.
pub fn positive(nanoseconds: i64) -> Option<Duration> {
    u64::try_from(nanoseconds).ok().filter(|n| *n > 0).map(Duration::from_nanos)
}

/// Formats a duration as Go does: `0s`, `1.5s`, `100ms`, `1m30s`, `1h0m0s`.
pub fn format(duration: Duration) -> String {
    let nanoseconds = duration.as_nanos();
    let minutes = nanoseconds / 60_000_000_000;
    let seconds = decimal(nanoseconds % 60_000_000_000, 1_000_000_000);
    match nanoseconds {
        1..1_000 => format!("{nanoseconds}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanoseconds, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanoseconds, 1_000_000)),
        _ if minutes == 0 => format!("{seconds}s"),
        _ if minutes < 60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Formats a signed number of nanoseconds in the same way.
pub fn format_signed(nanoseconds: i64) -> String {
    let sign = if nanoseconds < 0 { "-" } else { "" };
    format!("{sign}{}", format(Duration::from_nanos(nanoseconds.unsigned_abs())))
}

fn decimal(value: u128, unit: u128) -> String {
    let (whole, fraction) = (value / unit, value % unit);
    if fraction == 0 {
        return whole.to_string();
    }
    let width = unit.to_string().len() - 1;
    let fraction = format!("{fraction:0width$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_go_reads() {
        let good = [
            ("10s", 10_000_000_000),
            ("1m30s", 90_000_000_000),
            ("15.0s", 15_000_000_000),
            ("0.001s", 1_000_000),
            ("100ms", 100_000_000),
            ("-1s", -1_000_000_000),
            ("+2us", 2_000),
            ("0", 0),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("1.001s", 1_001_000_000),
            ("1.9ns", 1),
            ("0.3333333333333333333h", 1_200_000_000_000),
            ("9007199254740993ns", 9_007_199_254_740_993),
            ("2562047h47m16.854775807s", i64::MAX),
            ("-2562047h47m16.854775808s", i64::MIN),
        ];
        for (text, nanoseconds) in good {
            assert_eq!(parse(text), Ok(nanoseconds), "{text}");
        }
    }

    #[test]
    fn errors_have_gos_texts() {
        for (text, what) in [
            ("", "invalid"),
            ("-", "invalid"),
            ("x", "invalid"),
            (".s", "invalid"),
            ("--1s", "invalid"),
            ("99999999999h", "invalid"),
            ("2562047h47m16.854775808s", "invalid"),
            ("10", "missing unit in"),
            ("1m30", "missing unit in"),
            ("1.2.3s", "missing unit in"),
            ("1d", "unknown unit \"d\" in"),
            ("1 s", "unknown unit \" s\" in"),
        ] {
            let expected = format!("time: {what} duration \"{text}\"");
            assert_eq!(parse(text).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn writes_what_go_writes() {
        let ms = Duration::from_millis;
        let cases = [
            (ms(0), "0s"),
            (ms(5), "5ms"),
            (Duration::from_micros(1500), "1.5ms"),
            (Duration::from_nanos(7), "7ns"),
            (ms(1500), "1.5s"),
            (ms(90_000), "1m30s"),
            (ms(3_600_000), "1h0m0s"),
        ];
        for (duration, text) in cases {
            assert_eq!(format(duration), text);
        }
        assert_eq!(format_signed(-1_500), "-1.5µs");
        assert_eq!(format_signed(i64::MIN), "-2562047h47m16.854775808s");
    }
}
