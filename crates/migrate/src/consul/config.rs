//! The Remora config that is being written. The agent's own validation decides whether a value of
//! the user's may enter it, so that the result passes `check-config`.

use std::path::Path;

use anyhow::{Result, anyhow};
use serde_json::{Value, json};

use remora_config::{ConfigError, Flags};

use crate::note::{Note, Place};
use crate::yaml::{Yaml, write_section};

/// Keys that are written first, in this order. Others follow alphabetically.
const FIRST: [&str; 9] =
    ["node", "name", "id", "datacenter", "role", "data_dir", "cluster", "enabled", "listen"];

#[derive(Default)]
pub(super) struct Config {
    root: Value,
    /// A note for each value that the agent would reject.
    pub(super) notes: Vec<Note>,
}

impl Config {
    /// Sets a key, such as `dns.ttl.node`, to a value that is known to be valid.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        *slot(&mut self.root, key) = value.into();
    }

    /// Sets a key if the agent accepts the value, and otherwise adds a note.
    pub(super) fn copy(&mut self, from: &Place, key: &str, value: impl Into<Value>) {
        self.try_edit(from, key, |slot| *slot = value.into());
    }

    /// Like [`Self::copy`], for an entry of a map.
    pub(super) fn copy_entry(&mut self, from: &Place, key: &str, name: &str, value: String) {
        self.try_edit(from, key, |map| map[name] = value.into());
    }

    /// Like [`Self::copy`], for an item of a list.
    pub(super) fn copy_item(&mut self, from: &Place, key: &str, value: String) {
        self.try_edit(from, key, |list| match list {
            Value::Array(items) if items.iter().any(|item| *item == *value) => {}
            Value::Array(items) => items.push(value.into()),
            _ => *list = json!([value]),
        });
    }

    fn try_edit(&mut self, from: &Place, key: &str, edit: impl FnOnce(&mut Value)) {
        let mut edited = self.root.clone();
        edit(slot(&mut edited, key));
        let section = key.split('.').next().unwrap_or(key);
        match validate(section, edited[section].clone()) {
            Ok(()) => self.root = edited,
            Err(error) => self.notes.push(from.note(format!("ignored: {error}"))),
        }
    }

    pub(super) fn to_yaml(&self) -> String {
        to_yaml(&self.root)
    }
}

fn slot<'a>(root: &'a mut Value, key: &str) -> &'a mut Value {
    key.split('.').fold(root, |value, name| &mut value[name])
}

/// Validates one top-level key, in a config that needs no file and no network of this host.
pub(super) fn validate(key: &str, value: Value) -> Result<()> {
    let mut root = json!({ "node": "n", "role": "edge", "cluster": { "join": ["localhost:1"] } });
    root[key] = value;
    let describe = |error: ConfigError| match error {
        ConfigError::Invalid { key, message, .. } => anyhow!("{key}{message}"),
        error => error.into(),
    };
    let file = remora_config::parse(Path::new(""), &to_yaml(&root)).map_err(describe)?;
    let resolved = remora_config::resolve(file, &Flags::default()).map_err(describe)?;
    resolved.registration.check()?;
    Ok(resolved.dns.check(&resolved.registration.node)?)
}

fn to_yaml(root: &Value) -> String {
    let mut yaml = String::new();
    for (key, value) in members(root) {
        write_section(&mut yaml, &key, &value);
    }
    yaml
}

/// Returns the members of an object in the order of the output.
fn members(object: &Value) -> Vec<(String, Yaml)> {
    let first = FIRST.iter().filter_map(|key| object.as_object()?.get_key_value(*key));
    let all = object.as_object().into_iter().flatten();
    let others = all.filter(|(key, _)| !FIRST.contains(&key.as_str()));
    first.chain(others).map(|(key, value)| (key.clone(), convert(value))).collect()
}

fn convert(value: &Value) -> Yaml {
    match value {
        Value::String(text) => Yaml::text(text),
        Value::Array(items) => Yaml::List(items.iter().map(convert).collect()),
        Value::Object(_) => Yaml::Map(members(value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => Yaml::Literal(value.to_string()),
    }
}
