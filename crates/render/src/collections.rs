//! Template functions and filters for lists and maps.

use std::collections::BTreeMap;

use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, State as Engine, Value, functions};

use super::error::fail;
use super::sort::sorted;

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_function("dict", dict);
    engine.add_filter("by_tag", by_tag);
    engine.add_filter("sort_by_length", sort_by_length);
}

/// Returns a map of pairs, as in Python: `dict(tree("app"))`, `dict(a_map, name="x")`.
fn dict(engine: &Engine, entries: Option<Value>, more: Kwargs) -> Result<Value, Error> {
    let Some(list) = entries.as_ref().filter(|entries| is_list(entries)) else {
        return functions::dict(entries, more);
    };
    let mut map = BTreeMap::new();
    for pair in list.try_iter()? {
        let parts: Vec<Value> = pair.try_iter()?.take(3).collect();
        let [name, value] = <[Value; 2]>::try_from(parts)
            .map_err(|_| fail(format!("dict: expected pairs of a name and a value, got {pair}")))?;
        // The texts of pairs are copied here. The engine counts only the map.
        let copied = value.as_str().map_or(0, str::len) / 64;
        engine.consume_fuel(1 + copied as u64)?;
        map.insert(name, value);
    }
    functions::dict(Some(Value::from_pairs(map)), more)
}

fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

/// Returns a map from each tag to the instances that have it.
fn by_tag(instances: &Value) -> Result<Value, Error> {
    let mut groups: BTreeMap<Value, Vec<Value>> = BTreeMap::new();
    for instance in instances.try_iter()? {
        for tag in instance.get_attr("tags")?.try_iter()? {
            groups.entry(tag).or_default().push(instance.clone());
        }
    }
    Ok(Value::from_pairs(groups))
}

/// Sorts texts from the shortest to the longest, or other items by the length of an attribute.
fn sort_by_length(list: &Value, options: Kwargs) -> Result<Value, Error> {
    let attribute: Option<&str> = options.get("attribute")?;
    let reverse: Option<bool> = options.get("reverse")?;
    options.assert_all_used()?;
    let mut items = Vec::new();
    for item in list.try_iter()? {
        let measured = match attribute {
            Some(attribute) => item.get_attr(attribute)?,
            None => item.clone(),
        };
        let length = measured.as_str().map(|text| text.chars().count()).or(measured.len());
        items.push((length, item));
    }
    let mut items = sorted(&items, |a, b| a.0.cmp(&b.0));
    if reverse.unwrap_or_default() {
        items.reverse();
    }
    Ok(items.into_iter().map(|(_, item)| item).collect())
}
