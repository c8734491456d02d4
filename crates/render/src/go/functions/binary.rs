//! Calls functions with strings that are not UTF-8. A function gets such a string only if its
//! parameter is `Type::Bytes` or `Type::Any`, or if it is marked to get it escaped.

use std::collections::BTreeMap;

use super::{Arguments, Function};
use crate::binary::Origin;
use crate::escape;
use crate::go::expression::key_of;
use crate::go::machine::{Machine, Stop};
use crate::go::types::Type;
use crate::go::value::Value;

impl Function {
    /// Runs the function with arguments that have the types of its parameters.
    pub(in crate::go) fn call(
        &self,
        machine: &mut Machine<'_>,
        values: Vec<Value>,
    ) -> Result<Value, Stop> {
        let Some(origin) = values.iter().find_map(Value::origin) else {
            return (self.run)(machine, &Arguments(values));
        };
        if let Some(needles) = self.needles {
            let result = (self.run)(machine, &Arguments(escaped(values, needles)))?;
            return unescaped(&result, &origin);
        }
        for (at, value) in values.iter().enumerate() {
            if self.parameter(at) == Type::Text {
                value.require_utf8()?;
            }
        }
        let arguments = Arguments(values);
        (self.run)(machine, &arguments).map_err(|stop| stop.explain(&arguments.0))
    }
}

fn escaped(values: Vec<Value>, needles: &[usize]) -> Vec<Value> {
    // As in Go, a binary needle also matches a part of a character.
    let is_bytewise = needles.iter().any(|at| matches!(values.get(*at), Some(Value::Binary(_))));
    let escape = |value: Value| match value.as_bytes() {
        Some(bytes) if is_bytewise => Value::text(escape::encode_all(bytes)),
        Some(bytes) => Value::text(escape::encode(bytes)),
        None => value,
    };
    values.into_iter().map(escape).collect()
}

/// Decodes a string, or the strings of a list or map.
fn unescaped(value: &Value, origin: &Origin) -> Result<Value, Stop> {
    Ok(match value {
        Value::Text(text) => Value::string(escape::decode(&**text), || origin.clone()),
        Value::List(list) if !list.is_nil => {
            let items = list.items.iter().map(|item| unescaped(item, origin));
            Value::list_of(list.kind, items.collect::<Result<_, _>>()?)
        }
        Value::Map(map) => {
            let mut entries = BTreeMap::new();
            for (key, item) in map.entries.borrow().iter() {
                let key = key_of(&unescaped(&key.value(), origin)?, Type::Any)?;
                entries.insert(key, unescaped(item, origin)?);
            }
            Value::map_of(map.kind, entries)
        }
        other => other.clone(),
    })
}
