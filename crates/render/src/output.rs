//! Formats template output. Booleans and null are written as in JSON (`true`, `false`, `null`), not
//! as in Python.
//!
//! This applies only to output and to `join`. Within expressions the engine's own text is kept,
//! because templates compare it.

use std::fmt;

use minijinja::value::{Kwargs, StringInput, ValueKind};
use minijinja::{Environment, Error, Output, State as Engine, Value, escape_formatter, filters};

use super::binary::{Binary, tracker};

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.set_formatter(write);
    engine.add_filter("join", join);
}

fn write(out: &mut Output<'_>, engine: &mut Engine<'_, '_>, value: &Value) -> Result<(), Error> {
    if let Some(binary) = value.downcast_object_ref::<Binary>() {
        return tracker::write(out, binary);
    }
    match value.kind() {
        ValueKind::Bool | ValueKind::None | ValueKind::Seq | ValueKind::Map => {
            write!(out, "{:?}", JsonLiterals(value.clone()))?;
        }
        _ => escape_formatter(out, engine, value)?,
    }
    tracker::check()
}

/// Joins a list. Joined text is meant for output, so `true`, `false` and `null` are written as
/// there.
fn join(
    engine: &mut Engine<'_, '_>,
    list: &Value,
    joiner: Option<StringInput<'_>>,
    attribute: Option<&str>,
    options: Kwargs,
) -> Result<Value, Error> {
    let literal_or_item = |item: Value| json_literal(&item).map_or(item, Value::from);
    match list.kind() {
        ValueKind::Seq | ValueKind::Iterable => {
            let list: Value = list.try_iter()?.map(literal_or_item).collect();
            filters::join(engine, &list, joiner, attribute, options)
        }
        _ => filters::join(engine, list, joiner, attribute, options),
    }
}

fn json_literal(value: &Value) -> Option<&'static str> {
    match value.kind() {
        ValueKind::Bool if value.is_true() => Some("true"),
        ValueKind::Bool => Some("false"),
        ValueKind::None => Some("null"),
        _ => None,
    }
}

/// A list or map as the engine writes it, but with JSON's `true`, `false` and `null`.
struct JsonLiterals(Value);

impl fmt::Debug for JsonLiterals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JsonLiterals(value) = self;
        if let Some(literal) = json_literal(value) {
            return f.write_str(literal);
        }
        match (value.kind(), value.as_object()) {
            (ValueKind::Seq, Some(list)) if !value.is_tuple() => {
                let items = list.try_iter().into_iter().flatten();
                f.debug_list().entries(items.map(JsonLiterals)).finish()
            }
            (ValueKind::Map, Some(map)) => {
                let pairs = map.try_iter_pairs().into_iter().flatten();
                f.debug_map().entries(pairs.map(|(key, item)| (key, JsonLiterals(item)))).finish()
            }
            _ => fmt::Debug::fmt(value, f),
        }
    }
}
