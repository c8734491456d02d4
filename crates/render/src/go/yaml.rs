//! Writes values as YAML, in the layout and with the quotes of consul-template.

use std::cmp::Ordering;

use remora_go::strconv::parse_wide_int;

use super::machine::{Stop, check_text_len};
use super::print::{check_nesting, text_of};
use super::time::{RFC3339_NANO, Time};
use super::value::{Key, Value};
use crate::sort::merge_sorted;

/// A plain or quoted text is broken at the next space after this column.
const WIDTH: usize = 80;

pub(super) fn encode(value: &Value) -> Result<String, Stop> {
    let mut out = String::new();
    write(&mut out, value, Place { indent: 0, is_key: false, depth: 0 }, false)?;
    out.push('\n');
    Ok(out)
}

#[derive(Clone, Copy)]
struct Place {
    /// The indentation of this value's lines.
    indent: usize,
    is_key: bool,
    depth: usize,
}

/// Writes a value. `is_item`: it follows `- `, so that its first line is begun already.
fn write(out: &mut String, value: &Value, place: Place, is_item: bool) -> Result<(), Stop> {
    check_nesting(place.depth)?;
    check_text_len(out.len())?;
    let next = Place { depth: place.depth + 1, is_key: false, ..place };
    match value {
        Value::List(list) if !list.items.is_empty() => {
            for (at, item) in list.items.iter().enumerate() {
                if at > 0 || !is_item {
                    new_line(out, place.indent);
                }
                out.push_str("- ");
                write(out, item, Place { indent: place.indent + 2, ..next }, true)?;
            }
        }
        Value::List(_) => out.push_str("[]"),
        Value::Map(_) | Value::Record(_) => {
            let entries = entries(value);
            if entries.is_empty() {
                out.push_str("{}");
            }
            for (at, (key, item)) in entries.into_iter().enumerate() {
                if at > 0 || !is_item {
                    new_line(out, place.indent);
                }
                if let Some(text) = key.as_text().filter(|text| is_long_key(text)) {
                    out.push_str("? ");
                    write_text(out, text, Place { indent: place.indent + 2, ..next });
                    new_line(out, place.indent);
                    out.push_str(": ");
                    write(out, &item, Place { indent: place.indent + 2, ..next }, true)?;
                    continue;
                }
                write(out, &key, Place { is_key: true, ..next }, true)?;
                out.push(':');
                let is_block = match &item {
                    Value::List(list) => !list.items.is_empty(),
                    Value::Map(map) => !map.entries.borrow().is_empty(),
                    Value::Record(record) => record.name(0).is_some(),
                    _ => false,
                };
                // A list stands at the indentation of its key.
                let deeper = if matches!(item, Value::List(_)) { 0 } else { 2 };
                if !is_block {
                    out.push(' ');
                }
                write(out, &item, Place { indent: place.indent + deeper, ..next }, !is_block)?;
            }
        }
        Value::Text(text) => write_text(out, text, place),
        Value::Nil => out.push_str("null"),
        Value::Float(n) if n.is_nan() => out.push_str(".nan"),
        Value::Float(n) if n.is_infinite() => out.push_str(if *n > 0.0 { ".inf" } else { "-.inf" }),
        Value::Time(time) => out.push_str(&time.format(RFC3339_NANO)),
        plain => out.push_str(&text_of(plain)?),
    }
    Ok(())
}

/// Returns whether a key needs a mark before it.
fn is_long_key(text: &str) -> bool {
    text.contains('\n') || text.len() > 128
}

fn new_line(out: &mut String, indent: usize) {
    if !out.is_empty() {
        out.push('\n');
    }
    out.push_str(&" ".repeat(indent));
}

fn entries(value: &Value) -> Vec<(Value, Value)> {
    match value {
        Value::Map(map) => {
            let entries = map.entries.borrow();
            let entries: Vec<(&Key, &Value)> = entries.iter().collect();
            let entries = merge_sorted(&entries, &|(a, _), (b, _)| natural(a, b));
            entries.into_iter().map(|(key, value)| (key.value(), value.clone())).collect()
        }
        Value::Record(record) => {
            record.fields().map(|(name, it)| (Value::text(name.to_lowercase()), it)).collect()
        }
        _ => Vec::new(),
    }
}

/// Orders keys so that numbers within them count as such: `a2` is before `a10`. As in Go's
/// library, the order is not transitive: `1a` is before `2`, `2` before `10`, and `10` before `1a`.
fn natural(a: &Key, b: &Key) -> Ordering {
    let (Key::Text(a), Key::Text(b)) = (a, b) else {
        // Texts come last.
        let is_text = |key: &Key| matches!(key, Key::Text(_));
        return is_text(a).cmp(&is_text(b)).then(a.cmp(b));
    };
    let same = a.chars().zip(b.chars()).take_while(|(a, b)| a == b).count();
    let rest = |text: &str| text.chars().skip(same).collect::<String>();
    let (a_rest, b_rest) = (rest(a), rest(b));
    let (Some(x), Some(y)) = (a_rest.chars().next(), b_rest.chars().next()) else {
        return a.len().cmp(&b.len());
    };
    // Letters sort after all other characters.
    if x.is_alphabetic() || y.is_alphabetic() {
        return (x.is_alphabetic(), x).cmp(&(y.is_alphabetic(), y));
    }
    // Digits before the difference belong to the number, if they aren't zeros only.
    let before: Vec<char> = a.chars().take(same).collect();
    let in_number = before.iter().rev().take_while(|c| c.is_ascii_digit()).any(|c| *c != '0');
    let number = |text: &str| {
        let digits: String = text.chars().take_while(char::is_ascii_digit).collect();
        let lead = if in_number && (x == '0' || y == '0') { "1" } else { "" };
        (format!("{lead}{digits}").parse::<u128>().unwrap_or_default(), digits.len())
    };
    number(&a_rest).cmp(&number(&b_rest)).then(x.cmp(&y))
}

/// Returns whether a text without quotes would be read as a number, a boolean or nothing.
fn has_other_meaning(text: &str) -> bool {
    let words = [
        "", "~", "null", "y", "yes", "true", "on", "n", "no", "false", "off", ".nan", ".inf",
        "+.inf", "-.inf",
    ];
    let lower = text.to_lowercase();
    let mut capital = lower.chars();
    let capital: String =
        capital.next().into_iter().flat_map(char::to_uppercase).chain(capital).collect();
    let is_spelled = text == lower || text == lower.to_uppercase() || text == capital;
    if (words.contains(&&*lower) && is_spelled) || text == ".NaN" {
        return true;
    }
    if !text.starts_with(|c: char| matches!(c, '0'..='9' | '+' | '-' | '.')) {
        return false;
    }
    let plain = text.replace('_', "");
    let is_float = |text: &str| {
        text.bytes().all(|b| b.is_ascii_digit() || b"+-.eE".contains(&b))
            && text.bytes().any(|b| b.is_ascii_digit())
            && text.parse::<f64>().is_ok()
    };
    // Numbers of base 60, which other programs still read.
    let is_clock = || {
        let parts: Vec<&str> = text.trim_start_matches(['+', '-']).split(':').collect();
        parts.len() > 1 && parts.iter().all(|part| !part.is_empty() && is_float(part))
    };
    let is_time = || {
        let layouts =
            ["2006-1-2T15:4:5Z07:00", "2006-1-2t15:4:5Z07:00", "2006-1-2 15:4:5", "2006-1-2"];
        text.as_bytes().get(4) == Some(&b'-')
            && layouts.iter().any(|layout| Time::parse(layout, text).is_some())
    };
    parse_wide_int(&plain).is_ok() || is_float(&plain) || is_clock() || is_time()
}

/// Returns whether YAML has the character as it is.
fn is_printable(c: char) -> bool {
    let is_break = matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}');
    matches!(c, ' '..='~' | '\u{a0}'..='\u{fffd}') && !is_break
}

fn write_text(out: &mut String, text: &str, place: Place) {
    let has_special = text.chars().any(|c| !is_printable(c) && c != '\n');
    let breaks_after_space = text.contains(" \n");
    if text.contains('\n')
        && !place.is_key
        && !has_special
        && !breaks_after_space
        && !text.ends_with(' ')
    {
        return write_block(out, text, place.indent);
    }
    if has_special || text.contains('\n') || has_other_meaning(text) {
        return write_double(out, text, place);
    }
    match has_indicator(text) || text.starts_with(' ') || text.ends_with(' ') {
        true => fold(out, &format!("'{}'", text.replace('\'', "''")), place),
        false => fold(out, text, place),
    }
}

/// Returns whether a text has indicator characters, which have a meaning in YAML.
fn has_indicator(text: &str) -> bool {
    let second_is_blank = text.chars().nth(1).is_none_or(|c| c == ' ');
    text.starts_with("---")
        || text.starts_with("...")
        || text.starts_with(|c| "#,[]{}&*!|>'\"%@`".contains(c))
        || (text.starts_with(['?', ':', '-']) && second_is_blank)
        || text.contains(": ")
        || text.ends_with(':')
        || text.contains(" #")
}

/// Writes text, and breaks it at single spaces after the last column.
fn fold(out: &mut String, text: &str, place: Place) {
    let mut column = out.chars().rev().take_while(|c| *c != '\n').count();
    let chars: Vec<char> = text.chars().collect();
    for (at, c) in chars.iter().enumerate() {
        let is_single = *c == ' '
            && at > 0
            && chars.get(at - 1) != Some(&' ')
            && chars.get(at + 1).is_some_and(|next| *next != ' ');
        if is_single && column > WIDTH && !place.is_key {
            out.push('\n');
            column = place.indent.max(2);
            out.push_str(&" ".repeat(column));
            continue;
        }
        out.push(*c);
        column += 1;
    }
}

fn write_double(out: &mut String, text: &str, place: Place) {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        let code = u32::from(c);
        match c {
            '\0' => quoted.push_str("\\0"),
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\t' => quoted.push_str("\\t"),
            '\n' => quoted.push_str("\\n"),
            '\u{b}' => quoted.push_str("\\v"),
            '\u{c}' => quoted.push_str("\\f"),
            '\r' => quoted.push_str("\\r"),
            '\u{1b}' => quoted.push_str("\\e"),
            '"' | '\\' => quoted.extend(['\\', c]),
            '\u{85}' => quoted.push_str("\\N"),
            '\u{2028}' => quoted.push_str("\\L"),
            '\u{2029}' => quoted.push_str("\\P"),
            c if is_printable(c) => quoted.push(c),
            _ if code <= 0xff => quoted.push_str(&format!("\\x{code:02X}")),
            _ if code <= 0xffff => quoted.push_str(&format!("\\u{code:04X}")),
            _ => quoted.push_str(&format!("\\U{code:08X}")),
        }
    }
    quoted.push('"');
    fold(out, &quoted, place);
}

/// Writes lines after `|`, each with the indentation.
fn write_block(out: &mut String, text: &str, indent: usize) {
    let indent = indent.max(2);
    out.push('|');
    if text.starts_with([' ', '\n']) {
        out.push('2');
    }
    if !text.ends_with('\n') {
        out.push('-');
    } else if text.ends_with("\n\n") || text == "\n" {
        out.push('+');
    }
    for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
        out.push('\n');
        if !line.is_empty() {
            out.push_str(&" ".repeat(indent));
            out.push_str(line);
        }
    }
}
