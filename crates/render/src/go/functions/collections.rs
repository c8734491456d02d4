//! Functions for lists and maps: grouping, searching, merging.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::catalog::{INSTANCES, SNIPPET};
use super::keys::{PAIR, PAIRS};
use super::records::PlainRecord;
use super::scratch::SCRATCH;
use super::{Arguments, Function, function};
use crate::escape::encode_all;
use crate::go::builder::Builder;
use crate::go::machine::{Machine, Stop};
use crate::go::types::{ANY, CHANNEL, DICT, LIST, TEXT, TEXTS, Type};
use crate::go::value::{Key, Map, Record, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("scratch", &[], |_, _| Ok(PlainRecord::value(SCRATCH, Vec::new()))),
    function("byKey", &[PAIRS], |m, a| by_key(m, a.items(0))),
    function("byTag", &[ANY], by_tag),
    function("byPort", &[ANY], by_port),
    function("byMeta", &[TEXT, INSTANCES], by_meta),
    function("in", &[ANY, ANY], |m, a| Ok(Value::Bool(contains(m, a.get(0), a.get(1))?))),
    function("contains", &[ANY, ANY], |m, a| Ok(Value::Bool(contains(m, a.get(1), a.get(0))?))),
    function("containsAll", &[LIST, ANY], |m, a| Ok(Value::Bool(!has_item(m, a, false)?))),
    function("containsAny", &[LIST, ANY], |m, a| Ok(Value::Bool(has_item(m, a, true)?))),
    function("containsNone", &[LIST, ANY], |m, a| Ok(Value::Bool(!has_item(m, a, true)?))),
    function("containsNotAll", &[LIST, ANY], |m, a| Ok(Value::Bool(has_item(m, a, false)?))),
    function("explode", &[PAIRS], |m, a| {
        explode(m, &mut a.items(0).iter().map(|pair| (field(pair, "Key"), field(pair, "Value"))))
    }),
    function("explodeMap", &[DICT], |m, a| explode(m, &mut a.map(0)?.pairs().into_iter())),
    function("mergeMap", &[DICT, DICT], |m, a| merge_all(m, a, false)),
    function("mergeMapWithOverride", &[DICT, DICT], |m, a| merge_all(m, a, true)),
    function("join", &[TEXT, TEXTS], |m, a| join(m, a.text(0), a.items(1))),
    function("loop", &[], count).and(ANY),
];

/// The position of the name among the fields of a pair.
const KEY: usize = 1;
/// The memory of a map with one entry.
const BYTES_PER_MAP: usize = 640;

pub(super) fn join(m: &mut Machine<'_>, between: &str, items: &[Value]) -> Result<Value, Stop> {
    let len = |item: &Value| item.len().unwrap_or_default() + between.len();
    m.reserve_text(items.iter().map(len).sum())?;
    let mut out = Builder::default();
    for (at, item) in items.iter().enumerate() {
        out.push_str(if at > 0 { between } else { "" });
        out.push_value(item);
    }
    Ok(out.into_value())
}

/// A key-value pair whose name has its first path segment removed.
struct NestedPair {
    pair: Rc<dyn Record>,
    key: Arc<str>,
}

impl Record for NestedPair {
    fn kind(&self) -> Type {
        self.pair.kind()
    }

    fn name(&self, position: usize) -> Option<&'static str> {
        self.pair.name(position)
    }

    fn field(&self, position: usize) -> Value {
        match position {
            KEY => Value::Text(self.key.clone()),
            other => self.pair.field(other),
        }
    }
}

fn by_key(m: &mut Machine<'_>, pairs: &[Value]) -> Result<Value, Stop> {
    const INNER: Type = Type::Map(&Type::Text, &PAIR);
    let mut groups: BTreeMap<Key, BTreeMap<Key, Value>> = BTreeMap::new();
    for pair in pairs {
        m.spend(0)?;
        let Value::Record(pair) = pair else { continue };
        let name = pair.field(KEY);
        name.require_utf8()?;
        let parts = name.as_text().and_then(|name| name.split_once('/'));
        let Some((top, key)) = parts.filter(|(_, key)| !key.is_empty()) else { continue };
        let below = NestedPair { pair: pair.clone(), key: key.into() };
        let group = groups.entry(Key::text(top)).or_default();
        group.insert(Key::text(key), Value::Record(Rc::new(below)));
    }
    let groups = groups.into_iter().map(|(top, group)| (top, Value::map_of(INNER, group)));
    Ok(Value::map_from(Type::Map(&Type::Text, &INNER), groups.collect()))
}

/// Reads a field by its name.
fn field(value: &Value, name: &str) -> Value {
    let Value::Record(record) = value else { return Value::Nil };
    record.get(name).unwrap_or(Value::Nil)
}

fn grouped(kind: Type, groups: BTreeMap<Key, Vec<Value>>, list: Type) -> Value {
    let groups = groups.into_iter().map(|(key, items)| (key, Value::list_of(list, items)));
    Value::map_from(kind, groups.collect())
}

/// Returns the rows of a list whose type is one of `kinds`.
fn rows<'a>(a: &'a Arguments, kinds: &[Type]) -> Result<&'a [Value], Stop> {
    match a.get(0) {
        Value::Nil => Ok(&[]),
        Value::List(list) if kinds.contains(&list.kind) => Ok(a.items(0)),
        other => Err(format!("services are needed, not {}", other.type_name()).into()),
    }
}

fn by_tag(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let mut groups: BTreeMap<Key, Vec<Value>> = BTreeMap::new();
    for row in rows(a, &[INSTANCES, Type::List(&SNIPPET)])? {
        let Value::List(tags) = field(row, "Tags") else { continue };
        for tag in tags.items.iter().filter_map(Value::as_text) {
            m.spend(0)?;
            groups.entry(Key::Text(tag.clone())).or_default().push(row.clone());
        }
    }
    Ok(grouped(Type::Map(&Type::Text, &LIST), groups, LIST))
}

fn by_port(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let mut groups: BTreeMap<Key, Vec<Value>> = BTreeMap::new();
    for row in rows(a, &[INSTANCES])? {
        m.spend(0)?;
        if let Some(port) = Key::of(&field(row, "Port")) {
            groups.entry(port).or_default().push(row.clone());
        }
    }
    Ok(grouped(Type::Map(&Type::Int, &LIST), groups, LIST))
}

/// Groups instances by one or more fields of their metadata. `shard|int` writes a number with five
/// digits, so that it sorts as one.
fn by_meta(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let mut groups: BTreeMap<Key, Vec<Value>> = BTreeMap::new();
    for row in a.items(1) {
        m.spend(a.text(0).len())?;
        let Value::Map(meta) = field(row, "ServiceMeta") else { continue };
        let mut parts = Vec::new();
        for wanted in a.text(0).split(',') {
            let name = wanted.strip_suffix("|int").unwrap_or(wanted);
            let is_number = name != wanted;
            let given = meta.get(name).and_then(|value| value.as_text().cloned());
            let given = given.filter(|value| !value.is_empty());
            let part = match (given, is_number) {
                (Some(text), true) => {
                    let number: i64 =
                        text.parse().map_err(|_| format!("{name}: {text:?} is not a number"))?;
                    format!("{number:05}")
                }
                (None, true) => "00000".to_owned(),
                (Some(text), false) => text.to_string(),
                (None, false) => format!("_no_{name}_"),
            };
            let is_word = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            parts.push(part.replace(|c| !is_word(c), "_"));
        }
        groups.entry(Key::text(&parts.join("_"))).or_default().push(row.clone());
    }
    Ok(grouped(Type::Map(&Type::Text, &INSTANCES), groups, INSTANCES))
}

/// Returns whether the first argument has an item that the second contains, or one that it lacks.
fn has_item(m: &mut Machine<'_>, a: &Arguments, is_contained: bool) -> Result<bool, Stop> {
    for item in a.items(0) {
        if contains(m, a.get(1), item)? == is_contained {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a list has an item, or a text has a part.
fn contains(m: &mut Machine<'_>, place: &Value, wanted: &Value) -> Result<bool, Stop> {
    m.spend(place.len().unwrap_or_default())?;
    Ok(match (place, wanted) {
        (Value::Text(text), Value::Text(part)) => text.contains(&**part),
        (Value::Text(_) | Value::Binary(_), Value::Text(_) | Value::Binary(_)) => {
            let escaped = |value: &Value| encode_all(value.as_bytes().unwrap_or_default());
            escaped(place).contains(&escaped(wanted))
        }
        (Value::List(list), _) => {
            let is_it = |item: &Value| match (item, wanted) {
                (Value::Text(a), Value::Text(b)) => a == b,
                (Value::Binary(a), Value::Binary(b)) => a.bytes == b.bytes,
                (Value::Float(a), Value::Float(b)) => a == b,
                _ => item.signed().is_some() && item.signed() == wanted.signed(),
            };
            list.items.iter().any(is_it)
        }
        _ => false,
    })
}

/// Builds nested maps from names with slashes.
fn explode(
    m: &mut Machine<'_>,
    entries: &mut dyn Iterator<Item = (Value, Value)>,
) -> Result<Value, Stop> {
    let whole = Rc::new(Map::new(DICT, BTreeMap::new()));
    for (name, value) in entries {
        m.spend(value.as_bytes().map_or(0, <[u8]>::len))?;
        name.require_utf8()?;
        let Some(name) = name.as_text().cloned() else { continue };
        let mut map = whole.clone();
        let mut rest: &str = &name;
        while let Some((top, below)) = rest.split_once('/') {
            m.spend(0)?;
            if map.get(top).is_none() {
                m.spend(BYTES_PER_MAP)?;
                map.entries.borrow_mut().insert(Key::text(top), Value::dict(BTreeMap::new()));
            }
            let Some(Value::Map(inner)) = map.get(top) else {
                return Err(format!("{name:?} is below {top:?}, which has a value itself").into());
            };
            map = inner;
            rest = below;
        }
        if !rest.is_empty() {
            map.entries.borrow_mut().insert(Key::text(rest), value);
        }
    }
    Ok(Value::Map(whole))
}

/// Merges the other arguments into the first one, and returns it.
pub(super) fn merge_all(
    m: &mut Machine<'_>,
    a: &Arguments,
    overrides: bool,
) -> Result<Value, Stop> {
    for at in 1..a.len() {
        merge(m, a.map(0)?, a.map(at)?, overrides)?;
    }
    Ok(a.get(0).clone())
}

/// Merges `from` into `into`, and maps within both. An existing value stays unless `overrides`.
fn merge(m: &mut Machine<'_>, into: &Rc<Map>, from: &Rc<Map>, overrides: bool) -> Result<(), Stop> {
    if Rc::ptr_eq(into, from) {
        return Ok(());
    }
    m.will_change(into)?;
    m.enter()?;
    let entries = from.entries.borrow().clone();
    for (key, value) in entries {
        m.spend(0)?;
        let existing = into.entries.borrow().get(&key).cloned();
        let existing = existing.filter(|value| value.is_true());
        match (&existing, &value) {
            (Some(Value::Map(inner)), Value::Map(other)) => merge(m, inner, other, overrides)?,
            (Some(_), _) if !overrides => {}
            _ => drop(into.entries.borrow_mut().insert(key, value)),
        }
    }
    m.leave();
    Ok(())
}

/// `loop 5` counts from 0, `loop 5 8` from 5. The end is left out.
fn count(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let number = |value: &Value| -> Result<i64, Stop> {
        let unsigned = value.unsigned().and_then(|n| i64::try_from(n).ok());
        let text = || value.as_text().and_then(|text| text.parse().ok());
        let number = value.signed().or(unsigned).or_else(text);
        number.ok_or_else(|| format!("{} is not a number", value.type_name()).into())
    };
    let (from, to) = match a.len() {
        1 => (0, number(a.get(0))?),
        2 => (number(a.get(0))?, number(a.get(1))?),
        given => return Err(format!("one or two numbers are needed, not {given}").into()),
    };
    let len = usize::try_from(to.saturating_sub(from)).unwrap_or_default();
    m.spend(len.saturating_mul(64))?;
    Ok(Value::list_of(CHANNEL, (from..to).map(Value::Int64).collect()))
}
