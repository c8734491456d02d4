//! Parses booleans and integers as Go's `strconv` does.

use std::num::{IntErrorKind, ParseIntError};

/// Why a text was not parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("strconv.{function}: parsing {text:?}: {reason}")]
pub struct ParseError {
    function: &'static str,
    text: String,
    reason: &'static str,
}

const SYNTAX: &str = "invalid syntax";
const RANGE: &str = "value out of range";

impl ParseError {
    fn new(function: &'static str, text: &str, reason: &'static str) -> ParseError {
        ParseError { function, text: text.to_owned(), reason }
    }
}

fn reason(error: &ParseIntError) -> &'static str {
    match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => RANGE,
        _ => SYNTAX,
    }
}

/// Parses a boolean in any of Go's spellings.
pub fn parse_bool(text: &str) -> Result<bool, ParseError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(ParseError::new("ParseBool", text, SYNTAX)),
    }
}

/// Parses a decimal integer with an optional sign.
pub fn atoi(text: &str) -> Result<i64, ParseError> {
    text.parse::<i64>().map_err(|error| ParseError::new("Atoi", text, reason(&error)))
}

/// Parses a decimal integer without a sign.
pub fn parse_uint(text: &str) -> Result<u64, ParseError> {
    parse_digits(text, 10).map_err(|reason| ParseError::new("ParseUint", text, reason))
}

/// Parses an integer whose prefix determines the base: `0x1f`, `0b1`, `0o17`, `017`, `-1_000`.
pub fn parse_int(text: &str) -> Result<i64, ParseError> {
    i64::try_from(parse_wide_int(text)?).map_err(|_| ParseError::new("ParseInt", text, RANGE))
}

/// Like [`parse_int`], but allows every magnitude that a `u64` holds.
pub fn parse_wide_int(text: &str) -> Result<i128, ParseError> {
    let error = |reason| ParseError::new("ParseInt", text, reason);
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    // An underscore may only separate digits, or the prefix from a digit.
    if unsigned.split('_').any(str::is_empty) {
        return Err(error(SYNTAX));
    }
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    let magnitude = i128::from(parse_digits(&digits.replace('_', ""), radix).map_err(error)?);
    Ok(if text.starts_with('-') { -magnitude } else { magnitude })
}

fn parse_digits(digits: &str, radix: u32) -> Result<u64, &'static str> {
    // Rust accepts a plus sign here, and Go does not.
    if digits.starts_with('+') {
        return Err(SYNTAX);
    }
    u64::from_str_radix(digits, radix).map_err(|error| reason(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_of_an_integer_determines_its_base() {
        for (text, expected) in [
            ("80", 80),
            ("-8", -8),
            ("+8", 8),
            ("0", 0),
            ("0x50", 80),
            ("0X_fF", 255),
            ("010", 8),
            ("0o10", 8),
            ("0b11", 3),
            ("1_000", 1000),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_int(text), Ok(expected), "{text}");
        }
        assert_eq!(parse_wide_int("0xffffffffffffffff"), Ok(i128::from(u64::MAX)));
    }

    #[test]
    fn errors_have_gos_texts() {
        let malformed =
            ["", "abc", "8.5", "0x", "0x+1", "- 8", "08", "--8", "é", "_1", "1_", "1__0", "0_x1"];
        for text in malformed {
            let expected = format!("strconv.ParseInt: parsing {text:?}: invalid syntax");
            assert_eq!(parse_int(text).unwrap_err().to_string(), expected);
        }
        let large = "9223372036854775808";
        for (error, function, text, reason) in [
            (parse_int(large).err(), "ParseInt", large, "value out of range"),
            (atoi(large).err(), "Atoi", large, "value out of range"),
            (atoi("0x1").err(), "Atoi", "0x1", "invalid syntax"),
            (parse_uint("+1").err(), "ParseUint", "+1", "invalid syntax"),
            (parse_bool("yes").err(), "ParseBool", "yes", "invalid syntax"),
        ] {
            let expected = format!("strconv.{function}: parsing {text:?}: {reason}");
            assert_eq!(error.unwrap().to_string(), expected);
        }
    }
}
