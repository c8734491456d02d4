//! Numbers, characters and quoted strings as Go writes them.

use super::syntax::Number;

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

/// Returns the text of a string that was written in double quotes.
pub(super) fn unquote(inside: &str) -> Result<String, String> {
    let mut bytes = Vec::with_capacity(inside.len());
    let mut rest = inside;
    while let Some(c) = rest.chars().next() {
        if c != '\\' {
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            rest = rest.get(c.len_utf8()..).unwrap_or_default();
            continue;
        }
        let (escaped, len) = escape(rest, '"')
            .ok_or_else(|| format!("unknown escape in a string: `{}`", head(rest)))?;
        match escaped {
            Escaped::Byte(byte) => bytes.push(byte),
            Escaped::Char(c) => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        rest = rest.get(len..).unwrap_or_default();
    }
    String::from_utf8(bytes).map_err(|_| format!("the string \"{inside}\" is not UTF-8"))
}

fn head(text: &str) -> String {
    text.chars().take(2).collect()
}

/// Returns the character of `'…'`.
pub(super) fn character(inside: &str) -> Option<char> {
    let c = inside.chars().next()?;
    let (c, len) = match c {
        '\\' => match escape(inside, '\'')? {
            (Escaped::Byte(byte), len) => (char::from(byte), len),
            (Escaped::Char(c), len) => (c, len),
        },
        c => (c, c.len_utf8()),
    };
    (len == inside.len()).then_some(c)
}

enum Escaped {
    Byte(u8),
    Char(char),
}

/// Reads an escape. Returns what it stands for, and its length.
fn escape(text: &str, quote: char) -> Option<(Escaped, usize)> {
    let code = |from: usize, len: usize, radix: u32| {
        let digits = text.get(from..from + len)?;
        let is_number = digits.chars().all(|c| c.is_digit(radix));
        u32::from_str_radix(digits, radix).ok().filter(|_| is_number)
    };
    let plain = |byte: u8| Some((Escaped::Byte(byte), 2));
    match text.chars().nth(1)? {
        'a' => plain(7),
        'b' => plain(8),
        'f' => plain(12),
        'n' => plain(b'\n'),
        'r' => plain(b'\r'),
        't' => plain(b'\t'),
        'v' => plain(11),
        '\\' => plain(b'\\'),
        c if c == quote => plain(u8::try_from(c).ok()?),
        '0'..='7' => Some((Escaped::Byte(u8::try_from(code(1, 3, 8)?).ok()?), 4)),
        'x' => Some((Escaped::Byte(u8::try_from(code(2, 2, 16)?).ok()?), 4)),
        'u' => Some((Escaped::Char(char::from_u32(code(2, 4, 16)?)?), 6)),
        'U' => Some((Escaped::Char(char::from_u32(code(2, 8, 16)?)?), 10)),
        _ => None,
    }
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
        uint: Some(u64::from(code)),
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
        let int = parse_int(text).ok_or_else(|| match is_decimal {
            true => format!("{text} is too large for an integer"),
            false => wrong(),
        })?;
        let uint = u64::try_from(int).ok().filter(|_| !text.starts_with(['+', '-']));
        let int = i64::try_from(int).ok();
        let float = int.map(|int| int as f64).or(uint.map(|uint| uint as f64));
        return Ok(Number { text: text.into(), int, uint, float, is_float });
    }
    let float: f64 = if is_hex { hex_float(text) } else { text.replace('_', "").parse().ok() }
        .ok_or_else(wrong)?;
    let whole = (float.fract() == 0.0 && float.abs() < 9.2e18).then_some(float as i64);
    let uint = whole.and_then(|whole| u64::try_from(whole).ok());
    Ok(Number { text: text.into(), int: whole, uint, float: Some(float), is_float })
}

/// Parses an integer in any of Go's forms: `0x1f`, `0b1`, `0o17`, `017`, `1_000`.
pub(super) fn parse_int(text: &str) -> Option<i128> {
    let (sign, digits) = match text.as_bytes().first()? {
        b'-' => (-1, text.get(1..)?),
        b'+' => (1, text.get(1..)?),
        _ => (1, text),
    };
    let lower = digits.to_ascii_lowercase();
    let (radix, digits) = match lower.get(..2) {
        Some("0x") => (16, lower.get(2..)?),
        Some("0o") => (8, lower.get(2..)?),
        Some("0b") => (2, lower.get(2..)?),
        Some(octal) if octal.starts_with('0') => (8, lower.get(1..)?),
        _ => (10, lower.as_str()),
    };
    if digits.starts_with(['+', '-']) || digits.ends_with('_') || digits.contains("__") {
        return None;
    }
    let number = u64::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    Some(sign * i128::from(number))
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
