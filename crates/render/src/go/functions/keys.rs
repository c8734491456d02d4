//! Functions that read keys.

use std::rc::Rc;
use std::sync::Arc;

use remora_model::{KeyPath, NamedKey, PathDialect};
use remora_state::KeyRow;

use super::queries::Query;
use super::records::{Field, FieldTable};
use super::{Function, function};
use crate::go::machine::{Machine, Stop};
use crate::go::types::{TEXT, Type};
use crate::go::value::Value;

pub(super) const PAIR: Type = Type::Pointer("dependency.KeyPair");
/// The result type of `ls` and `tree`.
pub(super) const PAIRS: Type = Type::List(&PAIR);

pub(super) static FUNCTIONS: &[Function] = &[
    function("key", &[TEXT], |m, a| {
        let path = key_path(m, a.text(0))?;
        let value = value_of(m, &path)?;
        if value.is_none() && !a.text(0).is_empty() {
            m.session.miss(path.name());
        }
        Ok(value.unwrap_or_else(|| Value::text("")))
    }),
    function("keyExists", &[TEXT], |m, a| {
        let path = key_path(m, a.text(0))?;
        Ok(Value::Bool(!m.session.keys(&path)?.keys.is_empty()))
    }),
    function("keyOrDefault", &[TEXT, Type::Bytes], |m, a| {
        let path = key_path(m, a.text(0))?;
        Ok(value_of(m, &path)?.filter(Value::is_true).unwrap_or_else(|| a.get(1).clone()))
    }),
    function("ls", &[TEXT], |m, a| pairs(m, a.text(0), 1, true)),
    function("safeLs", &[TEXT], |m, a| pairs(m, a.text(0), 1, false)),
    function("tree", &[TEXT], |m, a| pairs(m, a.text(0), usize::MAX, true)),
    function("safeTree", &[TEXT], |m, a| pairs(m, a.text(0), usize::MAX, false)),
];

fn key_path(machine: &Machine<'_>, name: &str) -> Result<KeyPath, Stop> {
    Ok(KeyPath::key(Query::local(machine, name)?, PathDialect::ConsulTemplate))
}

/// Returns the value of a key, if it exists.
pub(super) fn value_of(machine: &mut Machine<'_>, path: &KeyPath) -> Result<Option<Value>, Stop> {
    let Some(found) = list(machine, path)?.pop() else { return Ok(None) };
    machine.spend(found.row.value.len())?;
    Ok(Some(Value::of_key(&found.key, &found.row.value)))
}

/// Returns the keys of a path, and pays one step for each key that was examined.
pub(super) fn list(
    machine: &mut Machine<'_>,
    path: &KeyPath,
) -> Result<Vec<NamedKey<Arc<KeyRow>>>, Stop> {
    let listing = machine.session.keys(path)?;
    (0..listing.scanned).try_for_each(|_| machine.spend(0))?;
    Ok(listing.keys)
}

/// Returns the keys below a folder whose names have at most `depth` parts. If there are none, the
/// template waits unless `may_be_empty`.
fn pairs(
    machine: &mut Machine<'_>,
    name: &str,
    depth: usize,
    may_be_empty: bool,
) -> Result<Value, Stop> {
    // An empty name gives no keys. The name for all keys is "/".
    if name.is_empty() {
        return Ok(Value::list_of(PAIRS, Vec::new()));
    }
    let folder = KeyPath::folder(Query::local(machine, name)?, PathDialect::ConsulTemplate);
    let folder = folder.to_depth(depth);
    let is_included = |name: &[u8]| name.split(|byte| *byte == b'/').count() <= depth;
    let keys = list(machine, &folder)?.into_iter().filter(|found| is_included(&found.name));
    let pairs: Vec<Value> = keys.map(|found| Value::Record(Rc::new(found))).collect();
    if pairs.is_empty() && !may_be_empty {
        machine.session.miss(folder.name());
    }
    Ok(Value::list_of(PAIRS, pairs))
}

/// A key and its value. They are shared with the state, because the keys below a prefix may not fit
/// into memory twice.
impl FieldTable for NamedKey<Arc<KeyRow>> {
    const KIND: Type = PAIR;
    const FIELDS: &'static [Field<Self>] = &[
        ("Path", |it| Value::of_key(&it.key, &it.key)),
        ("Key", |it| Value::of_key(&it.key, &it.name)),
        ("Value", |it| Value::of_key(&it.key, &it.row.value)),
        ("CreateIndex", |it| Value::Uint64(u64::try_from(it.row.create).unwrap_or_default())),
        ("ModifyIndex", |it| Value::Uint64(u64::try_from(it.row.modified).unwrap_or_default())),
        ("LockIndex", |it| Value::Uint64(it.row.lock_index())),
        ("Flags", |it| Value::Uint64(it.row.flags)),
        ("Session", |it| {
            Value::text(it.row.holder().map_or_else(String::new, |id| id.to_string()))
        }),
    ];
}
