//! Numbers, characters and quoted strings as Go writes them.

use remora_go::strconv::parse_wide_int;
use remora_go::unquote::{UnquoteError, unquote};

use super::syntax::Number;
use crate::escape;

/// Returns the position of the closing quote. A line break ends the search.
pub(super) fn end_of_quoted(text: &str, quote: char) -> Option<usize> {
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => drop(chars.next()),
            '\n' => return None,
            c if c == quote => return Some(at),
            _ => {}
        }
    }
    None
}

/// Returns the bytes of a string literal, given with its quotes.
pub(super) fn string(quoted: &str) -> Result<Vec<u8>, String> {
    let bytes = unquote(quoted).map_err(|error| match error {
        UnquoteError::BadEscape(start) => format!("unknown escape in a string: `{start}`"),
        UnquoteError::Malformed => format!("{quoted} is not a string"),
    })?;
    Ok(if quoted.contains(escape::is_escaped) { escape::decode(bytes) } else { bytes })
}

/// Returns the length of the number at the start of `text`.
pub(super) fn number_len(text: &str) -> usize {
    let bytes = text.as_bytes();
    let at = |i: usize| bytes.get(i).map_or(0, u8::to_ascii_lowercase);
    let skip = |mut i: usize, radix: u32| {
        while at(i) == b'_' || char::from(at(i)).is_digit(radix) {
            i += 1;
        }
        i
    };
    let mut end = usize::from(matches!(at(0), b'+' | b'-'));
    let radix = match (at(end), at(end + 1)) {
        (b'0', b'x') => 16,
        (b'0', b'o') => 8,
        (b'0', b'b') => 2,
        _ => 10,
    };
    if radix != 10 {
        end += 2;
    }
    end = skip(end, radix);
    if at(end) == b'.' {
        end = skip(end + 1, radix);
    }
    if matches!((radix, at(end)), (10, b'e') | (16, b'p')) {
        end += 1;
        end += usize::from(matches!(at(end), b'+' | b'-'));
        end = skip(end, 10);
    }
    end
}

pub(super) fn of_character(c: char) -> Number {
    let code = u32::from(c);
    Number {
        text: format!("'{c}'").into(),
        int: Some(i64::from(code)),
        float: Some(f64::from(code)),
        is_float: false,
    }
}

pub(super) fn number(text: &str) -> Result<Number, String> {
    let wrong = || format!("`{text}` is not a number");
    let unsigned = text.trim_start_matches(['+', '-']);
    let is_hex = unsigned.to_ascii_lowercase().starts_with("0x");
    let is_float = match is_hex {
        true => text.contains(['p', 'P']),
        false => text.contains(['.', 'e', 'E']),
    };
    if !is_float {
        let is_decimal = unsigned.bytes().all(|b| b.is_ascii_digit()) && !unsigned.starts_with('0');
        let int = parse_wide_int(text).map_err(|_| match is_decimal {
            true => format!("{text} is too large for an integer"),
            false => wrong(),
        })?;
        let uint = u64::try_from(int).ok().filter(|_| !text.starts_with(['+', '-']));
        let int = i64::try_from(int).ok();
        let float = int.map(|int| int as f64).or(uint.map(|uint| uint as f64));
        return Ok(Number { text: text.into(), int, float, is_float });
    }
    let float: f64 = if is_hex { hex_float(text) } else { text.replace('_', "").parse().ok() }
        .ok_or_else(wrong)?;
    let whole = (float.fract() == 0.0 && float.abs() < 9.2e18).then_some(float as i64);
    Ok(Number { text: text.into(), int: whole, float: Some(float), is_float })
}

/// Parses `0x1.8p3`.
fn hex_float(text: &str) -> Option<f64> {
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    let lower = text.trim_start_matches(['+', '-']).to_ascii_lowercase().replace('_', "");
    let (mantissa, exponent) = lower.strip_prefix("0x")?.split_once('p')?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut value = 0.0;
    for digit in whole.chars().chain(fraction.chars()) {
        value = value * 16.0 + f64::from(digit.to_digit(16)?);
    }
    let shift = i32::try_from(fraction.len()).ok()?.checked_mul(4)?;
    Some(sign * value * 2f64.powi(exponent.parse::<i32>().ok()?.checked_sub(shift)?))
}
