//! Functions for text: splitting, trimming, replacing, hashes, encodings.

use std::collections::BTreeSet;

use remora_go::base64::{CorruptInput, STANDARD, URL};

use super::{Function, function};
use crate::binary::Origin;
use crate::digests;
use crate::go::letters::{lower, upper, upper_letter};
use crate::go::machine::{Machine, Stop};
use crate::go::types::{TEXT, TEXT_MAP, Type};
use crate::go::value::{Key, Value};
use crate::replace::replace_matches;

const ONE: &[Type] = &[TEXT];
const TWO: &[Type] = &[TEXT, TEXT];
const BYTES: &[Type] = &[Type::Bytes];
const THREE: &[Type] = &[TEXT, TEXT, TEXT];

pub(super) static FUNCTIONS: &[Function] = &[
    function("base64Decode", ONE, |_, a| decoded(STANDARD.decode(a.text(0)))),
    function("base64Encode", BYTES, |_, a| Ok(Value::text(STANDARD.encode(a.bytes(0))))),
    function("base64URLDecode", ONE, |_, a| decoded(URL.decode(a.text(0)))),
    function("base64URLEncode", BYTES, |_, a| Ok(Value::text(URL.encode(a.bytes(0))))),
    function("split", TWO, |m, a| {
        m.spend(a.text(1).len() * 64)?;
        Ok(match a.text(1).trim() {
            "" => Value::texts(Vec::<&str>::new()),
            text => Value::texts(parts(text, a.text(0))),
        })
    })
    .searches_for(&[0]),
    function("splitToMap", THREE, |m, a| {
        m.spend(a.text(2).len() * 64)?;
        let entries = parts(a.text(2).trim(), a.text(0)).into_iter();
        let entries = entries.filter_map(|entry| entry.split_once(a.text(1)));
        let entries = entries.map(|(key, value)| (Key::text(key), Value::text(value)));
        Ok(Value::map_from(TEXT_MAP, entries.collect()))
    })
    .searches_for(&[0, 1]),
    function("indent", &[Type::Int, TEXT], |m, a| {
        let spaces = usize::try_from(a.int(0)).map_err(|_| "a number from 0 is needed")?;
        m.reserve_text(a.text(1).lines().count().max(1).saturating_mul(spaces))?;
        Ok(Value::text(indented(a.text(1), &" ".repeat(spaces))))
    })
    .keeps_bytes(),
    function("trim", TWO, |_, a| Ok(Value::text(a.text(1).trim_matches(any_of(a.text(0))))))
        .keeps_bytes(),
    function("trimSpace", ONE, |_, a| Ok(Value::text(a.text(0).trim()))).keeps_bytes(),
    function("replaceAll", THREE, |m, a| replace_text(m, a.text(2), a.text(0), a.text(1), None))
        .searches_for(&[0]),
    function("regexReplaceAll", THREE, |m, a| replace_pattern(m, a.text(0), a.text(2), a.text(1)))
        .keeps_bytes(),
    function("regexMatch", TWO, |m, a| Ok(Value::Bool(m.regex(a.text(0))?.matches(a.text(1)))))
        .keeps_bytes(),
    function("toLower", ONE, |_, a| Ok(Value::text(lower(a.text(0))))),
    function("toUpper", ONE, |_, a| Ok(Value::text(upper(a.text(0))))),
    function("toTitle", ONE, |_, a| Ok(Value::text(titled(a.text(0))))),
    function("md5sum", BYTES, |_, a| Ok(Value::text(digests::md5(a.bytes(0))))),
    function("sha256Hex", BYTES, |_, a| Ok(Value::text(digests::sha256(a.bytes(0))))),
    // The message comes first, and the key last.
    function("hmacSHA256Hex", &[Type::Bytes, Type::Bytes], |_, a| {
        Ok(Value::text(digests::hmac_sha256(a.bytes(0), a.bytes(1))))
    }),
];

/// The functions that Sprig has too.
pub(super) static AFFIXES: &[Function] = &[
    function("trimPrefix", TWO, |_, a| {
        Ok(Value::text(a.text(1).strip_prefix(a.text(0)).unwrap_or(a.text(1))))
    })
    .searches_for(&[0]),
    function("trimSuffix", TWO, |_, a| {
        Ok(Value::text(a.text(1).strip_suffix(a.text(0)).unwrap_or(a.text(1))))
    })
    .searches_for(&[0]),
];

/// Replaces `old` at most `max` times.
pub(super) fn replace_text(
    m: &mut Machine<'_>,
    text: &str,
    old: &str,
    new: &str,
    max: Option<usize>,
) -> Result<Value, Stop> {
    let count = text.matches(old).take(max.unwrap_or(usize::MAX)).count();
    m.reserve_text(count.saturating_mul(new.len()))?;
    Ok(Value::text(text.replacen(old, new, count)))
}

pub(super) fn replace_pattern(
    m: &mut Machine<'_>,
    pattern: &str,
    text: &str,
    new: &str,
) -> Result<Value, Stop> {
    let pattern = m.regex(pattern)?;
    let replaced = replace_matches(pattern.regex(), text, new, |groups, new, out| {
        pattern.expand(groups, new, out)
    });
    Ok(Value::text(replaced.ok_or(Stop::TooLarge)?))
}

pub(super) fn decoded(bytes: Result<Vec<u8>, CorruptInput>) -> Result<Value, Stop> {
    Ok(Value::string(bytes?, || Origin::unnamed("the decoded base64")))
}

/// Splits text as Go does: without a separator into its characters.
pub(super) fn parts<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    if separator.is_empty() {
        return text.split("").filter(|part| !part.is_empty()).collect();
    }
    text.split(separator).collect()
}

/// Returns a pattern for any character of `set`.
pub(super) fn any_of(set: &str) -> impl Fn(char) -> bool {
    let set: BTreeSet<char> = set.chars().collect();
    move |c| set.contains(&c)
}

/// Puts `indent` before each line that is not empty.
fn indented(text: &str, indent: &str) -> String {
    let lines = text.split_inclusive('\n').map(|line| match line {
        "\n" => line.to_owned(),
        line => format!("{indent}{line}"),
    });
    lines.collect()
}

/// Capitalizes the first letter of each word.
fn titled(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    let mut is_inside = false;
    while let Some(c) = chars.next() {
        let is_word = c.is_alphanumeric() || c == '_';
        // An apostrophe or a point between letters doesn't end a word.
        let joins = is_inside
            && matches!(c, '\'' | '.' | '’' | ':')
            && chars.peek().is_some_and(|next| next.is_alphabetic());
        out.push(if !is_inside && c.is_alphabetic() { upper_letter(c) } else { c });
        is_inside = (is_inside && (is_word || joins)) || c.is_alphabetic();
    }
    out
}
