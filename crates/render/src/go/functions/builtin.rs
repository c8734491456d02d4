//! The built-in functions of Go's templates.

use std::cmp::Ordering;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use remora_go::quote::is_printable;

use super::{Arguments, Function, function};
use crate::go::builder::Builder;
use crate::go::compare::{compare, integer, is_equal};
use crate::go::expression::key_of;
use crate::go::machine::Stop;
use crate::go::print::{print, printed};
use crate::go::printf::printf;
use crate::go::types::{ANY, Type};
use crate::go::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    deciding("and", false),
    deciding("or", true),
    function("not", &[ANY], |_, a| Ok(Value::Bool(!a.is_true(0)))),
    function("len", &[ANY], |_, a| len(a.get(0))),
    function("index", &[ANY], |_, a| index(a)).and(ANY),
    function("slice", &[ANY], |_, a| slice(a)).and(ANY),
    function("call", &[ANY], |_, a| {
        Err(format!("{} is not a function that can be called", a.get(0).type_name()).into())
    })
    .and(ANY),
    function("print", &[], |_, a| Ok(print(a.from(0), false)?.into_value())).and(ANY),
    function("println", &[], |_, a| {
        let mut line = print(a.from(0), true)?;
        line.push('\n');
        Ok(line.into_value())
    })
    .and(ANY),
    function("printf", &[Type::Bytes], |_, a| printf(a.get(0), a.from(1))).and(ANY),
    function("html", &[], |_, a| escaped(a, html)).and(ANY),
    function("js", &[], |_, a| escaped(a, js)).and(ANY),
    function("urlquery", &[], |_, a| {
        Ok(Value::text(url_query(printed(a.from(0))?.as_bytes().unwrap_or_default())))
    })
    .and(ANY),
    function("eq", &[ANY], |_, a| {
        if a.len() < 2 {
            return Err("a second argument is needed".into());
        }
        for other in a.from(1) {
            if is_equal(a.get(0), other)? {
                return Ok(Value::Bool(true));
            }
        }
        Ok(Value::Bool(false))
    })
    .and(ANY),
    function("ne", &[ANY, ANY], |_, a| Ok(Value::Bool(!is_equal(a.get(0), a.get(1))?))),
    function("lt", &[ANY, ANY], |_, a| ordered(a, |order| order == Some(Ordering::Less))),
    function("le", &[ANY, ANY], |_, a| ordered(a, |order| order.is_some_and(Ordering::is_le))),
    function("gt", &[ANY, ANY], |_, a| ordered(a, |order| order.is_none_or(Ordering::is_gt))),
    function("ge", &[ANY, ANY], |_, a| ordered(a, |order| order != Some(Ordering::Less))),
];

const fn deciding(name: &'static str, decides: bool) -> Function {
    let mut function = function(name, &[ANY], |_, a| Ok(a.get(0).clone())).and(ANY);
    function.short_circuit = Some(decides);
    function
}

fn ordered(a: &Arguments, holds: fn(Option<Ordering>) -> bool) -> Result<Value, Stop> {
    Ok(Value::Bool(holds(compare(a.get(0), a.get(1))?)))
}

fn len(value: &Value) -> Result<Value, Stop> {
    let len = value.len().ok_or_else(|| format!("{} has no length", value.type_name()))?;
    Ok(Value::Int(i64::try_from(len).unwrap_or(i64::MAX)))
}

/// Returns a position within a list or text of `len` items.
fn position(value: &Value, len: usize) -> Result<usize, Stop> {
    let number =
        integer(value).ok_or_else(|| format!("{} is not a position", value.type_name()))?;
    usize::try_from(number).ok().filter(|at| *at <= len).ok_or_else(|| {
        let shown = value.signed().map_or_else(String::new, |n| format!(" {n}"));
        format!("the position{shown} is out of range: there are {len} items").into()
    })
}

fn index(a: &Arguments) -> Result<Value, Stop> {
    let mut value = a.get(0).clone();
    for at in a.from(1) {
        value = match &value {
            Value::List(list) => {
                let at = position(at, list.items.len())?;
                let item = list.items.get(at).cloned();
                item.ok_or_else(|| {
                    format!("the position {at} is out of range: there are {at} items")
                })?
            }
            Value::Text(_) | Value::Binary(_) => {
                let bytes = value.as_bytes().unwrap_or_default();
                let byte = bytes.get(position(at, bytes.len())?).copied();
                Value::Byte(byte.ok_or("the position is out of range")?)
            }
            Value::Map(map) => {
                let kind = match map.kind {
                    Type::Map(key, _) => *key,
                    _ => Type::Any,
                };
                let key = key_of(at, kind)?;
                let item = map.entries.borrow().get(&key).cloned();
                item.unwrap_or_else(|| Value::zero(map.item_kind()))
            }
            Value::Nil => return Err("there is no value to index".into()),
            other => return Err(format!("{} can't be indexed", other.type_name()).into()),
        };
    }
    Ok(value)
}

fn slice(a: &Arguments) -> Result<Value, Stop> {
    let value = a.get(0);
    let len = match value {
        Value::List(_) | Value::Text(_) | Value::Binary(_) => value.len().unwrap_or_default(),
        Value::Nil => return Err("there is no value to slice".into()),
        other => return Err(format!("{} can't be sliced", other.type_name()).into()),
    };
    let is_text = value.as_bytes().is_some();
    if a.len() > 4 || (is_text && a.len() > 3) {
        return Err("too many positions".into());
    }
    let from = if a.len() > 1 { position(a.get(1), len)? } else { 0 };
    let to = if a.len() > 2 { position(a.get(2), len)? } else { len };
    if a.len() > 3 && position(a.get(3), len)? < to || from > to {
        return Err(format!("the positions {from} and {to} are in the wrong order").into());
    }
    match value {
        Value::List(list) => {
            let items = &list.items[from..to];
            Ok(Value::list_of(list.kind, items.to_vec()))
        }
        other => Ok(other.substring(from..to).ok_or("the position is out of range")?),
    }
}

/// Prints the arguments and escapes their characters. As in Go, invalid bytes are copied.
fn escaped(a: &Arguments, escape: fn(&str) -> String) -> Result<Value, Stop> {
    let text = printed(a.from(0))?;
    let mut out = Builder::default();
    out.record_origin(&text);
    for chunk in text.as_bytes().unwrap_or_default().utf8_chunks() {
        out.push_str(&escape(chunk.valid()));
        out.push_bytes(chunk.invalid());
    }
    Ok(out.into_value())
}

fn html(text: &str) -> String {
    // `&` comes first, because the other replacements contain it.
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&#34;").replace('\'', "&#39;").replace('\0', "\u{fffd}")
}

fn js(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\\' | '\'' | '"' => out.extend(['\\', c]),
            c if "<>&=".contains(c) || c < ' ' || !c.is_ascii() && !is_printable(c) => {
                out.push_str(&format!("\\u{:04X}", u32::from(c)));
            }
            c => out.push(c),
        }
    }
    out
}

/// Writes text as a value in the query of a URL.
fn url_query(text: &[u8]) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    percent_encode(text, RESERVED).to_string().replace("%20", "+")
}
