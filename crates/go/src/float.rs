//! Writes floats as Go's `strconv` does.

/// Writes a float by verb `e`, `f` or `g`. Without a precision it gets as few digits as tell it
/// apart from all others.
pub fn format(value: f64, verb: char, precision: Option<usize>) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    match (verb, precision) {
        ('f', None) => format!("{value}"),
        ('f', Some(precision)) => format!("{value:.precision$}"),
        ('e', None) => with_exponent(&format!("{value:e}")),
        ('e', Some(precision)) => {
            // Rust's formatting panics if the digit before the point makes more than 65,535.
            let precision = precision.min(65_534);
            with_exponent(&format!("{value:.precision$e}"))
        }
        _ => general(value, precision),
    }
}

/// Writes an exponent with a sign and at least two digits.
fn with_exponent(text: &str) -> String {
    let Some((mantissa, exponent)) = text.split_once('e') else { return text.to_owned() };
    let exponent: i32 = exponent.parse().unwrap_or_default();
    format!("{mantissa}e{exponent:+03}")
}

/// Writes large and small numbers with an exponent, and others without.
fn general(value: f64, precision: Option<usize>) -> String {
    let significant = precision.map(|precision| precision.max(1));
    let text = match significant {
        None => format!("{value:e}"),
        Some(digits) => format!("{value:.*e}", digits - 1),
    };
    let (mut mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    if mantissa.contains('.') {
        mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
    }
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    if exponent < -4 || exponent >= significant.map_or(6, int) {
        return with_exponent(&format!("{mantissa}e{exponent}"));
    }
    let decimals = (int(digits) - 1 - exponent).max(0);
    format!("{value:.*}", usize::try_from(decimals).unwrap_or_default())
}

fn int(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
