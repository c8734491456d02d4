//! `scratch`: values that a template keeps for later.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::go::machine::{Machine, Stop};
use crate::go::types::{DICT, Type};
use crate::go::value::{Key, Map, Value};

/// The type of the object that `scratch` returns. Its values are stored in the `Machine`.
pub(in crate::go) const SCRATCH: Type = Type::Pointer("template.Scratch");

/// Calls a method. Returns `None` if there is none of this name.
pub(in crate::go) fn scratch_method(
    machine: &mut Machine<'_>,
    method: &str,
    arguments: &[Value],
) -> Option<Result<Value, Stop>> {
    let count = match method {
        "Key" | "Get" | "MapValues" => 1,
        "Set" | "SetX" => 2,
        "MapSet" | "MapSetX" => 3,
        _ => return None,
    };
    if arguments.len() != count {
        let given = arguments.len();
        return Some(Err(format!("{count} arguments are needed, not {given}").into()));
    }
    let names = if count == 3 { 2 } else { 1 };
    if arguments.iter().take(names).any(|name| name.as_text().is_none()) {
        return Some(Err("names must be texts".into()));
    }
    Some(run(machine, method, arguments))
}

fn run(machine: &mut Machine<'_>, method: &str, arguments: &[Value]) -> Result<Value, Stop> {
    let name = arguments.first().and_then(Value::as_text).map_or("", |name| name);
    let scratch = machine.scratch.clone();
    let existing = scratch.get(name);
    let last = arguments.last().cloned().unwrap_or(Value::Nil);
    match method {
        "Key" => return Ok(Value::Bool(existing.is_some())),
        "Get" => return Ok(existing.unwrap_or(Value::Nil)),
        "MapValues" => {
            let Some(Value::Map(map)) = existing else { return Ok(Value::list(Vec::new())) };
            return Ok(Value::list(map.entries.borrow().values().cloned().collect()));
        }
        "Set" => put(machine, &scratch, name, last)?,
        "SetX" if existing.is_none() => put(machine, &scratch, name, last)?,
        "SetX" => {}
        _ => {
            let key = arguments.get(1).and_then(Value::as_text).map_or("", |key| key);
            let map = match existing {
                Some(Value::Map(map)) => map,
                Some(_) => return Err(format!("{name:?} is not a map").into()),
                None => {
                    let map = Rc::new(Map::new(DICT, BTreeMap::new()));
                    put(machine, &scratch, name, Value::Map(map.clone()))?;
                    map
                }
            };
            if method == "MapSet" || map.get(key).is_none() {
                put(machine, &map, key, last)?;
            }
        }
    }
    Ok(Value::text(""))
}

/// Inserts an entry into a map that may be shared.
pub(super) fn put(
    machine: &mut Machine<'_>,
    map: &Rc<Map>,
    key: &str,
    value: Value,
) -> Result<(), Stop> {
    machine.will_change(map)?;
    map.entries.borrow_mut().insert(Key::text(key), value);
    Ok(())
}
