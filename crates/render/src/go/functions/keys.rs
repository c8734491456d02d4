//! Functions that read keys.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use remora_state::KeyRow;

use super::queries::Query;
use super::{Function, function};
use crate::dependencies::Dependency;
use crate::go::machine::{Machine, Stop};
use crate::go::types::Type;
use crate::go::value::{Record, Value};

const TEXT: Type = Type::Text;
const PAIR: Type = Type::Pointer("dependency.KeyPair");
/// The result type of `ls` and `tree`.
pub(super) const PAIRS: Type = Type::List(&PAIR);

pub(super) static FUNCTIONS: &[Function] = &[
    function("key", &[TEXT], |m, a| {
        let value = value_of(m, a.text(0))?;
        if value.is_none() && !a.text(0).is_empty() {
            m.session.miss(path(m, a.text(0))?);
        }
        Ok(Value::text(value.unwrap_or_default()))
    }),
    function("keyExists", &[TEXT], |m, a| Ok(Value::Bool(value_of(m, a.text(0))?.is_some()))),
    function("keyOrDefault", &[TEXT, TEXT], |m, a| {
        let value = value_of(m, a.text(0))?.filter(|value| !value.is_empty());
        Ok(Value::text(value.unwrap_or_else(|| a.text(1).into())))
    }),
    function("ls", &[TEXT], |m, a| pairs(m, a.text(0), |name| !name.contains('/'), true)),
    function("safeLs", &[TEXT], |m, a| pairs(m, a.text(0), |name| !name.contains('/'), false)),
    function("tree", &[TEXT], |m, a| pairs(m, a.text(0), |name| !name.ends_with('/'), true)),
    function("safeTree", &[TEXT], |m, a| pairs(m, a.text(0), |name| !name.ends_with('/'), false)),
];

/// Returns a key without the slash that Consul's clients may write before it.
fn path<'a>(machine: &Machine<'_>, name: &'a str) -> Result<&'a str, Stop> {
    Query::local(machine, name.strip_prefix('/').unwrap_or(name))
}

fn value_of(machine: &mut Machine<'_>, name: &str) -> Result<Option<Arc<str>>, Stop> {
    let path = path(machine, name)?;
    if path.is_empty() {
        return Ok(None);
    }
    let session = machine.session;
    session.read(Dependency::Key(path.to_owned()))?;
    let Some(row) = session.state.key(path.as_bytes()) else { return Ok(None) };
    machine.spend(row.value.len())?;
    Ok(Some(text(path.as_bytes(), row)?.into()))
}

/// Returns the text of a value.
pub(super) fn text<'a>(key: &[u8], row: &'a KeyRow) -> Result<&'a str, Stop> {
    std::str::from_utf8(&row.value).map_err(|_| {
        let (key, len) = (String::from_utf8_lossy(key), row.value.len());
        format!("the value of key {key:?} ({len} bytes) is not UTF-8").into()
    })
}

/// Returns the keys below a prefix that pass the filter. If there are none, the template waits
/// unless `may_be_empty`.
fn pairs(
    machine: &mut Machine<'_>,
    name: &str,
    is_included: fn(&str) -> bool,
    may_be_empty: bool,
) -> Result<Value, Stop> {
    let prefix = path(machine, name)?;
    let mut pairs = Vec::new();
    // An empty name gives no keys. The name for all keys is "/".
    if name.is_empty() {
        return Ok(Value::list_of(PAIRS, pairs));
    }
    let session = machine.session;
    session.read(Dependency::Prefix(prefix.to_owned()))?;
    for (path, row) in session.state.keys_with_prefix(prefix.as_bytes()) {
        machine.spend(0)?;
        let Ok(name) = std::str::from_utf8(path) else {
            let path = String::from_utf8_lossy(path);
            return Err(format!("the name of the key {path:?} is not UTF-8").into());
        };
        let relative = name.get(prefix.len()..).unwrap_or_default().trim_start_matches('/');
        if !relative.is_empty() && is_included(relative) {
            text(path, row)?;
            let key = path.slice(path.len() - relative.len()..);
            let pair = Pair { path: path.clone(), key, row: row.clone() };
            pairs.push(Value::Record(Rc::new(pair)));
        }
    }
    if pairs.is_empty() && !may_be_empty {
        session.miss(prefix);
    }
    Ok(Value::list_of(PAIRS, pairs))
}

/// A key and its value, both UTF-8. They are shared with the state, because the keys below a prefix
/// may not fit into memory twice.
pub(super) struct Pair {
    pub(super) path: Bytes,
    /// The name relative to the prefix that was read.
    pub(super) key: Bytes,
    pub(super) row: Arc<KeyRow>,
}

impl Record for Pair {
    fn kind(&self) -> Type {
        PAIR
    }

    fn fields(&self) -> &'static [&'static str] {
        &["Path", "Key", "Value", "CreateIndex", "ModifyIndex", "LockIndex", "Flags", "Session"]
    }

    fn field(&self, position: usize) -> Value {
        let text = |bytes: &[u8]| Value::text(String::from_utf8_lossy(bytes));
        let index = |revision: i64| Value::Uint64(u64::try_from(revision).unwrap_or_default());
        match position {
            0 => text(&self.path),
            1 => text(&self.key),
            2 => text(&self.row.value),
            3 => index(self.row.create),
            4 => index(self.row.modified),
            5 => Value::Uint64(self.row.lock_index()),
            6 => Value::Uint64(self.row.flags),
            _ => Value::text(self.row.holder().map_or_else(String::new, |id| id.to_string())),
        }
    }
}
