//! Sprig's functions for text.

use remora_go::base64::STANDARD;
use remora_go::quote::quoted;

use super::{text_of, words};
use crate::go::functions::text::{any_of, decoded, parts, replace_pattern, replace_text};
use crate::go::functions::{Arguments, Function, function};
use crate::go::letters::{lower, upper};
use crate::go::machine::{Machine, Stop, check_text_len};
use crate::go::types::{TEXT_MAP, Type};
use crate::go::value::{Key, Value};

const ANY: Type = Type::Any;
const INT: Type = Type::Int;
const TEXT: Type = Type::Text;
const ONE: &[Type] = &[TEXT];
const TWO: &[Type] = &[TEXT, TEXT];
const THREE: &[Type] = &[TEXT, TEXT, TEXT];

pub(super) static FUNCTIONS: &[Function] = &[
    function("hello", &[], |_, _| Ok(Value::text("Hello!"))),
    function("trim", ONE, |_, a| Ok(Value::text(a.text(0).trim()))),
    function("upper", ONE, |_, a| Ok(Value::text(upper(a.text(0))))),
    function("lower", ONE, |_, a| Ok(Value::text(lower(a.text(0))))),
    function("title", ONE, |_, a| Ok(Value::text(words::titled(a.text(0))))),
    function("untitle", ONE, |_, a| Ok(Value::text(words::untitled(a.text(0))))),
    function("swapcase", ONE, |_, a| Ok(Value::text(words::swapped(a.text(0))))),
    function("initials", ONE, |_, a| Ok(Value::text(words::initials(a.text(0))))),
    function("snakecase", ONE, |_, a| Ok(Value::text(words::joined(a.text(0), '_')))),
    function("kebabcase", ONE, |_, a| Ok(Value::text(words::joined(a.text(0), '-')))),
    function("camelcase", ONE, |_, a| Ok(Value::text(words::camel(a.text(0))))),
    function("nospace", ONE, |_, a| Ok(Value::text(a.text(0).replace(char::is_whitespace, "")))),
    function("repeat", &[INT, TEXT], |m, a| {
        let count = usize::try_from(a.int(0)).map_err(|_| "a number from 0 is needed")?;
        m.reserve_text(a.text(1).len().saturating_mul(count))?;
        Ok(Value::text(a.text(1).repeat(count)))
    }),
    function("substr", &[INT, INT, TEXT], |_, a| {
        let (from, to) = (a.int(0), a.int(1));
        let len = i64::try_from(a.text(2).len()).unwrap_or(i64::MAX);
        match (from, to) {
            (..0, _) => cut(a.text(2), 0, to),
            (_, ..0) => cut(a.text(2), from, len),
            _ => cut(a.text(2), from, to.min(len)),
        }
    }),
    function("trunc", &[INT, TEXT], |_, a| {
        let (count, len) = (a.int(0), i64::try_from(a.text(1).len()).unwrap_or(i64::MAX));
        match count {
            ..0 if len + count > 0 => cut(a.text(1), len + count, len),
            0.. if len > count => cut(a.text(1), 0, count),
            _ => Ok(a.get(1).clone()),
        }
    }),
    function("abbrev", &[INT, TEXT], |_, a| words::abbreviated(a.text(1), 0, a.int(0))),
    function("abbrevboth", &[INT, INT, TEXT], |_, a| {
        words::abbreviated(a.text(2), a.int(0), a.int(1))
    }),
    function("trimall", TWO, |_, a| Ok(Value::text(a.text(1).trim_matches(any_of(a.text(0)))))),
    function("trimAll", TWO, |_, a| Ok(Value::text(a.text(1).trim_matches(any_of(a.text(0)))))),
    function("trimSuffix", TWO, |_, a| {
        Ok(Value::text(a.text(1).strip_suffix(a.text(0)).unwrap_or(a.text(1))))
    }),
    function("trimPrefix", TWO, |_, a| {
        Ok(Value::text(a.text(1).strip_prefix(a.text(0)).unwrap_or(a.text(1))))
    }),
    function("contains", TWO, |_, a| Ok(Value::Bool(a.text(1).contains(a.text(0))))),
    function("hasPrefix", TWO, |_, a| Ok(Value::Bool(a.text(1).starts_with(a.text(0))))),
    function("hasSuffix", TWO, |_, a| Ok(Value::Bool(a.text(1).ends_with(a.text(0))))),
    function("wrap", &[INT, TEXT], |_, a| {
        Ok(Value::text(words::wrapped(a.text(1), a.int(0), "\n", false)?))
    }),
    function("wrapWith", &[INT, TEXT, TEXT], |_, a| {
        let between = if a.text(1).is_empty() { "\n" } else { a.text(1) };
        Ok(Value::text(words::wrapped(a.text(2), a.int(0), between, true)?))
    }),
    function("quote", &[], |_, a| each(a, |text| quoted(&text, '"'))).and(ANY),
    function("squote", &[], |_, a| each(a, |text| format!("'{text}'"))).and(ANY),
    function("cat", &[], |_, a| each(a, |text| text)).and(ANY),
    function("indent", &[INT, TEXT], |m, a| Ok(Value::text(indented(m, a)?))),
    function("nindent", &[INT, TEXT], |m, a| Ok(Value::text(format!("\n{}", indented(m, a)?)))),
    function("replace", THREE, |m, a| replace_text(m, a.text(2), a.text(0), a.text(1), None)),
    function("plural", &[TEXT, TEXT, INT], |_, a| {
        Ok(a.get(if a.int(2) == 1 { 0 } else { 1 }).clone())
    }),
    function("splitList", TWO, |m, a| {
        m.spend(a.text(1).len() * 64)?;
        Ok(Value::texts(parts(a.text(1), a.text(0))))
    }),
    function("split", TWO, |m, a| {
        m.spend(a.text(1).len() * 64)?;
        Ok(numbered(parts(a.text(1), a.text(0))))
    }),
    function("splitn", &[TEXT, INT, TEXT], |m, a| {
        m.spend(a.text(2).len() * 64)?;
        let all = match usize::try_from(a.int(1)) {
            Ok(count) => a.text(2).splitn(count, a.text(0)).collect(),
            Err(_) => parts(a.text(2), a.text(0)),
        };
        Ok(numbered(all))
    }),
    function("b64enc", ONE, |_, a| Ok(Value::text(STANDARD.encode(a.text(0))))),
    function("b64dec", ONE, |_, a| decoded(STANDARD.decode(a.text(0)))),
    function("regexMatch", TWO, |m, a| Ok(Value::Bool(m.regex(a.text(0))?.matches(a.text(1))))),
    function("mustRegexMatch", TWO, |m, a| Ok(Value::Bool(m.regex(a.text(0))?.matches(a.text(1))))),
    function("regexFind", TWO, find),
    function("mustRegexFind", TWO, find),
    function("regexFindAll", &[TEXT, TEXT, INT], find_all),
    function("mustRegexFindAll", &[TEXT, TEXT, INT], find_all),
    function("regexReplaceAll", THREE, |m, a| replace(m, a, false)),
    function("mustRegexReplaceAll", THREE, |m, a| replace(m, a, false)),
    function("regexReplaceAllLiteral", THREE, |m, a| replace(m, a, true)),
    function("mustRegexReplaceAllLiteral", THREE, |m, a| replace(m, a, true)),
    function("regexSplit", &[TEXT, TEXT, INT], split),
    function("mustRegexSplit", &[TEXT, TEXT, INT], split),
    function("regexQuoteMeta", ONE, |_, a| {
        let is_special = |c: char| "\\.+*?()|[]{}^$".contains(c);
        let escaped = |c: char| is_special(c).then_some('\\').into_iter().chain([c]);
        Ok(Value::text(a.text(0).chars().flat_map(escaped).collect::<String>()))
    }),
];

/// Cuts text at positions in bytes, as Go does.
pub(super) fn cut(text: &str, from: i64, to: i64) -> Result<Value, Stop> {
    let range = usize::try_from(from).ok().zip(usize::try_from(to).ok());
    let cut = range.and_then(|(from, to)| text.get(from..to));
    Ok(Value::text(cut.ok_or_else(|| format!("{text:?} can't be cut from {from} to {to}"))?))
}

/// Joins all arguments that have a value.
fn each(a: &Arguments, written: fn(String) -> String) -> Result<Value, Stop> {
    let given = a.from(0).iter().filter(|value| !matches!(value, Value::Nil));
    let mut out = String::new();
    for (at, value) in given.enumerate() {
        out.push_str(if at > 0 { " " } else { "" });
        out.push_str(&written(text_of(value)?));
        check_text_len(out.len())?;
    }
    Ok(Value::text(out))
}

fn indented(m: &mut Machine<'_>, a: &Arguments) -> Result<String, Stop> {
    let spaces = usize::try_from(a.int(0)).map_err(|_| "a number from 0 is needed")?;
    m.reserve_text(a.text(1).split('\n').count().saturating_mul(spaces))?;
    let indent = " ".repeat(spaces);
    Ok(format!("{indent}{}", a.text(1).replace('\n', &format!("\n{indent}"))))
}

/// Returns a map with the names `_0`, `_1` and so on.
fn numbered(parts: Vec<&str>) -> Value {
    let entry = |(at, part): (usize, &str)| (Key::text(&format!("_{at}")), Value::text(part));
    Value::map_of(TEXT_MAP, parts.into_iter().enumerate().map(entry).collect())
}

fn find(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let pattern = m.regex(a.text(0))?;
    Ok(Value::text(pattern.regex().find(a.text(1)).map_or("", |found| found.as_str())))
}

fn find_all(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let pattern = m.regex(a.text(0))?;
    m.spend(a.text(1).len() * 64)?;
    let most = usize::try_from(a.int(2)).unwrap_or(usize::MAX);
    Ok(Value::texts(pattern.regex().find_iter(a.text(1)).take(most).map(|found| found.as_str())))
}

fn replace(m: &mut Machine<'_>, a: &Arguments, is_literal: bool) -> Result<Value, Stop> {
    let new: &str = if is_literal { &a.text(2).replace('$', "$$") } else { a.text(2) };
    replace_pattern(m, a.text(0), a.text(1), new)
}

fn split(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let pattern = m.regex(a.text(0))?;
    m.spend(a.text(1).len() * 64)?;
    Ok(match usize::try_from(a.int(2)) {
        Ok(most) => Value::texts(pattern.regex().splitn(a.text(1), most)),
        Err(_) => Value::texts(pattern.regex().split(a.text(1))),
    })
}
