//! Functions between text and data: numbers, JSON, YAML, TOML, and the dumps of `spew_…`.

use std::collections::BTreeMap;

use remora_go::strconv::{self, parse_uint};

use super::{Function, function};
use crate::go::json::{self, Style};
use crate::go::machine::{Machine, Stop};
use crate::go::printf::printf;
use crate::go::types::Type;
use crate::go::value::Value;
use crate::go::{decode, spew, toml, yaml};

const TEXT: &[Type] = &[Type::Text];
const ANY: &[Type] = &[Type::Any];

pub(super) static FUNCTIONS: &[Function] = &[
    function("parseBool", TEXT, |_, a| parse_bool(a.text(0))),
    function("parseFloat", TEXT, |_, a| match a.text(0) {
        "" => Ok(Value::Float(0.0)),
        text => Ok(Value::Float(parse_float(text).ok_or_else(|| not(text, "a number"))?)),
    }),
    function("parseInt", TEXT, |_, a| match a.text(0) {
        "" => Ok(Value::Int64(0)),
        text => Ok(Value::Int64(text.parse().map_err(|_| not(text, "an integer"))?)),
    }),
    function("parseUint", TEXT, |_, a| match a.text(0) {
        "" => Ok(Value::Uint64(0)),
        text => Ok(Value::Uint64(parse_uint(text).map_err(|_| not(text, "an integer from 0"))?)),
    }),
    function("parseJSON", TEXT, |m, a| parse(m, a.text(0), decode::json)),
    function("parseYAML", TEXT, |m, a| parse(m, a.text(0), decode::yaml)),
    function("toJSON", ANY, |m, a| to_json(m, a.get(0), false, true)),
    function("toJSONPretty", ANY, |m, a| to_json(m, a.get(0), true, true)),
    function("toUnescapedJSON", ANY, |m, a| to_json(m, a.get(0), false, false)),
    function("toUnescapedJSONPretty", ANY, |m, a| to_json(m, a.get(0), true, false)),
    function("toYAML", ANY, |m, a| written(m, yaml::encode(a.get(0))?)),
    function("toTOML", ANY, |m, a| written(m, toml::encode(a.get(0))?)),
    function("spew_sdump", &[], |m, a| dump(m, a.from(0))).and(Type::Any),
    function("spew_sprintf", TEXT, |_, a| printf(a.get(0), a.from(1))).and(Type::Any),
    // Both print to the terminal in consul-template, and leave the file as it is.
    function("spew_dump", &[], |_, _| Ok(Value::text(""))).and(Type::Any),
    function("spew_printf", TEXT, |_, _| Ok(Value::text(""))).and(Type::Any),
];

fn not(text: &str, what: &str) -> String {
    format!("{text:?} is not {what}")
}

pub(super) fn parse_bool(text: &str) -> Result<Value, Stop> {
    match text {
        "" => Ok(Value::Bool(false)),
        text => Ok(Value::Bool(strconv::parse_bool(text).map_err(|_| not(text, "true or false"))?)),
    }
}

pub(super) fn parse_float(text: &str) -> Option<f64> {
    let is_word =
        text.trim_start_matches(['+', '-']).starts_with(|c: char| c.is_ascii_alphabetic());
    text.parse().ok().filter(|number: &f64| number.is_finite() || is_word)
}

fn parse(
    m: &mut Machine<'_>,
    text: &str,
    read: fn(&str) -> Result<Value, Stop>,
) -> Result<Value, Stop> {
    // A character of the text may become a value of its own.
    m.spend(text.len() * 16)?;
    if text.is_empty() {
        return Ok(Value::dict(BTreeMap::new()));
    }
    read(text)
}

pub(super) fn to_json(
    m: &mut Machine<'_>,
    value: &Value,
    is_pretty: bool,
    is_escaped: bool,
) -> Result<Value, Stop> {
    written(m, json::encode(value, Style { is_pretty, is_escaped })?)
}

/// Removes the trailing newline, since the template supplies its own.
fn written(m: &mut Machine<'_>, text: String) -> Result<Value, Stop> {
    m.spend(text.len())?;
    Ok(Value::text(text.trim()))
}

fn dump(m: &mut Machine<'_>, values: &[Value]) -> Result<Value, Stop> {
    let text = spew::dump(values)?;
    m.spend(text.len().unwrap_or_default())?;
    Ok(text)
}
