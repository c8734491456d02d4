//! Values of a Go template while it is evaluated.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::machine::Stop;
use super::time::Time;
use super::types::{DICT, LIST, TEXTS, Type};
use crate::binary::{Binary, Origin};

/// A value. Lists and maps are shared, as in Go: a change of a map is seen wherever it is used.
#[derive(Clone)]
pub(super) enum Value {
    /// No value, or Go's `nil` without a type.
    Nil,
    Bool(bool),
    Int(i64),
    Int64(i64),
    Uint64(u64),
    Byte(u8),
    Float(f64),
    Text(Arc<str>),
    /// A string that is not UTF-8. Only [`Value::string`] builds it.
    Binary(Arc<Binary>),
    Time(Time),
    /// In nanoseconds.
    Duration(i64),
    List(Rc<List>),
    Map(Rc<Map>),
    Record(Rc<dyn Record>),
}

/// A Go slice.
pub(super) struct List {
    /// The type of the list, not of its items.
    pub(super) kind: Type,
    pub(super) items: Vec<Value>,
    /// True for Go's nil slice, which JSON writes as `null`.
    pub(super) is_nil: bool,
}

/// A Go map.
pub(super) struct Map {
    pub(super) kind: Type,
    pub(super) entries: RefCell<BTreeMap<Key, Value>>,
    pub(super) is_nil: bool,
}

/// A key of a map, ordered as Go prints maps.
#[derive(Debug, Clone)]
pub(super) enum Key {
    Nil,
    Int(i64),
    Float(f64),
    Bool(bool),
    Text(Arc<str>),
}

/// A struct, or an object with methods. Fields are made when they are read.
pub(super) trait Record {
    fn kind(&self) -> Type;

    /// Returns the name of a field, or `None` after the last one.
    fn name(&self, position: usize) -> Option<&'static str>;

    /// Returns a field by its position.
    fn field(&self, position: usize) -> Value;

    /// Calls a method. Returns `None` if there is none of this name.
    fn call(&self, _method: &str, _arguments: &[Value]) -> Option<Result<Value, Stop>> {
        None
    }

    /// The text of an object that has Go's method `String`.
    fn text(&self) -> Option<String> {
        None
    }
}

impl dyn Record {
    /// Returns the names and values of all fields, in their order.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&'static str, Value)> {
        (0..).map_while(move |at| Some((self.name(at)?, self.field(at))))
    }

    /// Returns a field by its name.
    pub(super) fn get(&self, name: &str) -> Option<Value> {
        (0..).map_while(|at| self.name(at)).position(|it| it == name).map(|at| self.field(at))
    }
}

impl Value {
    pub(super) fn text(text: impl Into<Arc<str>>) -> Value {
        Value::Text(text.into())
    }

    /// Returns a string with any bytes.
    pub(super) fn string(bytes: impl Into<Bytes>, origin: impl FnOnce() -> Origin) -> Value {
        let bytes = bytes.into();
        match str::from_utf8(&bytes) {
            Ok(text) => Value::text(text),
            Err(_) => Value::Binary(Arc::new(Binary { bytes, origin: origin() })),
        }
    }

    /// Returns the value of a key as a string.
    pub(super) fn of_key(key: &Bytes, value: &Bytes) -> Value {
        Value::string(value.clone(), || Origin::key(key))
    }

    pub(super) fn list_of(kind: Type, items: Vec<Value>) -> Value {
        Value::List(Rc::new(List { kind, items, is_nil: false }))
    }

    /// Returns a `[]interface {}`.
    pub(super) fn list(items: Vec<Value>) -> Value {
        Value::list_of(LIST, items)
    }

    /// Returns a `[]string`.
    pub(super) fn texts<T: Into<Arc<str>>>(items: impl IntoIterator<Item = T>) -> Value {
        Value::list_of(TEXTS, items.into_iter().map(Value::text).collect())
    }

    pub(super) fn nil_list(kind: Type) -> Value {
        Value::List(Rc::new(List { kind, items: Vec::new(), is_nil: true }))
    }

    pub(super) fn map_of(kind: Type, entries: BTreeMap<Key, Value>) -> Value {
        Value::Map(Rc::new(Map::new(kind, entries)))
    }

    /// The last value of a key wins. Takes a `Vec`, because collecting into a `BTreeMap` compiles a
    /// sort for each type of iterator.
    pub(super) fn map_from(kind: Type, entries: Vec<(Key, Value)>) -> Value {
        Value::map_of(kind, BTreeMap::from_iter(entries))
    }

    /// Returns a `map[string]interface {}`.
    pub(super) fn dict(entries: BTreeMap<Key, Value>) -> Value {
        Value::map_of(DICT, entries)
    }

    pub(super) fn nil_map(kind: Type) -> Value {
        Value::Map(Rc::new(Map { kind, entries: RefCell::default(), is_nil: true }))
    }

    pub(super) fn kind(&self) -> Option<Type> {
        Some(match self {
            Value::Nil => return None,
            Value::Bool(_) => Type::Bool,
            Value::Int(_) => Type::Int,
            Value::Int64(_) => Type::Int64,
            Value::Uint64(_) => Type::Uint64,
            Value::Byte(_) => Type::Byte,
            Value::Float(_) => Type::Float,
            Value::Text(_) | Value::Binary(_) => Type::Text,
            Value::Time(_) => Type::Time,
            Value::Duration(_) => Type::Duration,
            Value::List(list) => list.kind,
            Value::Map(map) => map.kind,
            Value::Record(record) => record.kind(),
        })
    }

    /// Returns the type's name, as `%T` writes it.
    pub(super) fn type_name(&self) -> String {
        self.kind().map_or_else(|| "<nil>".to_owned(), |kind| kind.to_string())
    }

    /// Returns whether this is nil, a nil list or a nil map.
    pub(super) fn is_nil(&self) -> bool {
        match self {
            Value::Nil => true,
            Value::List(list) => list.is_nil,
            Value::Map(map) => map.is_nil,
            _ => false,
        }
    }

    /// Returns the zero value of a type: what a map gives for a key that it lacks.
    pub(super) fn zero(kind: Type) -> Value {
        match kind {
            Type::Any | Type::Pointer(_) | Type::Struct(_) => Value::Nil,
            Type::Bool => Value::Bool(false),
            Type::Int => Value::Int(0),
            Type::Int64 => Value::Int64(0),
            Type::Uint64 => Value::Uint64(0),
            Type::Byte => Value::Byte(0),
            Type::Float => Value::Float(0.0),
            Type::Text | Type::Bytes => Value::text(""),
            Type::Time => Value::Time(Time::ZERO),
            Type::Duration => Value::Duration(0),
            Type::List(_) | Type::Named(..) => Value::nil_list(kind),
            Type::Map(..) => Value::nil_map(kind),
        }
    }

    /// Returns whether `if` takes the value for true: not the zero value, and not empty.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Bool(yes) => *yes,
            Value::Int(n) | Value::Int64(n) | Value::Duration(n) => *n != 0,
            Value::Uint64(n) => *n != 0,
            Value::Byte(n) => *n != 0,
            Value::Float(n) => *n != 0.0,
            Value::Text(_) | Value::List(_) | Value::Map(_) => self.len() != Some(0),
            Value::Binary(_) | Value::Time(_) | Value::Record(_) => true,
        }
    }

    /// Returns an integer of a signed type.
    pub(super) fn signed(&self) -> Option<i64> {
        match self {
            Value::Int(n) | Value::Int64(n) | Value::Duration(n) => Some(*n),
            _ => None,
        }
    }

    /// Returns an integer of an unsigned type.
    pub(super) fn unsigned(&self) -> Option<u64> {
        match self {
            Value::Uint64(n) => Some(*n),
            Value::Byte(n) => Some(u64::from(*n)),
            _ => None,
        }
    }

    pub(super) fn as_text(&self) -> Option<&Arc<str>> {
        match self {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the bytes of any string.
    pub(super) fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Text(text) => Some(text.as_bytes()),
            Value::Binary(binary) => Some(&binary.bytes),
            _ => None,
        }
    }

    /// Returns the origin of a string that is not UTF-8.
    pub(super) fn origin(&self) -> Option<Origin> {
        match self {
            Value::Binary(binary) => Some(binary.origin.clone()),
            _ => None,
        }
    }

    /// Returns an error for a string that is not UTF-8.
    pub(super) fn require_utf8(&self) -> Result<(), Stop> {
        self.origin().map_or(Ok(()), |origin| Err(Stop::not_utf8(&origin)))
    }

    /// Returns a part of a string, by positions in bytes. As in Go, it may split a character.
    pub(super) fn substring(&self, range: Range<usize>) -> Option<Value> {
        let part = self.as_bytes()?.get(range)?.to_vec();
        let cut = Origin::unnamed("a text that was cut within a character");
        Some(Value::string(part, || self.origin().unwrap_or(cut)))
    }

    /// Returns the number of items of a list or map, or of a text's bytes.
    pub(super) fn len(&self) -> Option<usize> {
        match self {
            Value::List(list) => Some(list.items.len()),
            Value::Map(map) => Some(map.entries.borrow().len()),
            other => other.as_bytes().map(<[u8]>::len),
        }
    }
}

impl Map {
    pub(super) fn new(kind: Type, entries: BTreeMap<Key, Value>) -> Map {
        Map { kind, entries: RefCell::new(entries), is_nil: false }
    }

    pub(super) fn get(&self, key: &str) -> Option<Value> {
        self.entries.borrow().get(&Key::text(key)).cloned()
    }

    /// Returns a copy of the entries, which stays valid while a template changes the map.
    pub(super) fn pairs(&self) -> Vec<(Value, Value)> {
        self.entries.borrow().iter().map(|(key, value)| (key.value(), value.clone())).collect()
    }

    /// The type of the map's values.
    pub(super) fn item_kind(&self) -> Type {
        match self.kind {
            Type::Map(_, value) => *value,
            _ => Type::Any,
        }
    }
}

impl Key {
    pub(super) fn text(text: &str) -> Key {
        Key::Text(text.into())
    }

    pub(super) fn of(value: &Value) -> Option<Key> {
        match value {
            Value::Nil => Some(Key::Nil),
            Value::Bool(yes) => Some(Key::Bool(*yes)),
            Value::Int(n) | Value::Int64(n) => Some(Key::Int(*n)),
            Value::Float(n) => Some(Key::Float(*n)),
            Value::Text(text) => Some(Key::Text(text.clone())),
            _ => None,
        }
    }

    pub(super) fn value(&self) -> Value {
        match self {
            Key::Nil => Value::Nil,
            Key::Bool(yes) => Value::Bool(*yes),
            Key::Int(n) => Value::Int(*n),
            Key::Float(n) => Value::Float(*n),
            Key::Text(text) => Value::Text(text.clone()),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Key::Nil => 0,
            Key::Text(_) => 1,
            Key::Int(_) => 2,
            Key::Float(_) => 3,
            Key::Bool(_) => 4,
        }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        match (self, other) {
            (Key::Int(a), Key::Int(b)) => a.cmp(b),
            (Key::Float(a), Key::Float(b)) => a.total_cmp(b),
            (Key::Bool(a), Key::Bool(b)) => a.cmp(b),
            (Key::Text(a), Key::Text(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

impl Drop for List {
    fn drop(&mut self) {
        drop_iteratively(std::mem::take(&mut self.items));
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        drop_iteratively(std::mem::take(self.entries.get_mut()).into_values().collect());
    }
}

/// Drops values one after the other: a list of lists can be nested deeper than the stack allows.
fn drop_iteratively(mut pending: Vec<Value>) {
    while let Some(value) = pending.pop() {
        match value {
            Value::List(list) => {
                if let Some(mut list) = Rc::into_inner(list) {
                    pending.append(&mut list.items);
                }
            }
            Value::Map(map) => {
                if let Some(mut map) = Rc::into_inner(map) {
                    pending.extend(std::mem::take(map.entries.get_mut()).into_values());
                }
            }
            _ => {}
        }
    }
}
