//! The merged settings of a Consul agent. Each is taken out when it is translated, and those that
//! remain are reported, so that none is lost silently.
//!
//! As in Consul, the last scalar applies, lists are appended, and blocks merge key by key.

use std::collections::BTreeMap;

use remora_access::hcl::{Item, Value};

use super::reasons;
use crate::note::{Note, Place};
use crate::settings::{Block, parse_duration, strings};

/// Keys whose blocks are entries of a list, and do not merge.
const ENTRIES: [&str; 6] =
    ["service", "services", "check", "checks", "watches", "config_entries.bootstrap"];

/// A value with its origin.
#[derive(Clone)]
pub(super) struct Found<T> {
    pub(super) place: Place,
    pub(super) value: T,
}

pub(super) struct Settings {
    /// In the order of the files. The name of a place is the whole key.
    unread: Vec<Found<Value>>,
    /// The last place of each key, by its name in lower case.
    places: BTreeMap<String, Place>,
    notes: Vec<Note>,
    /// The first file, for notes about keys that are missing.
    root: Place,
}

impl Settings {
    pub(super) fn new(files: Vec<Block>) -> Settings {
        let root = files.first().map(|file| file.place.clone()).unwrap_or_default();
        let mut settings =
            Settings { unread: Vec::new(), places: BTreeMap::new(), notes: Vec::new(), root };
        for file in files {
            settings.add_items(&file.place, file.items);
        }
        settings
    }

    fn add_items(&mut self, parent: &Place, items: Vec<Item>) {
        for Item { names, value, line } in items {
            self.add(parent.child(&names.join("."), Some(line)), value);
        }
    }

    fn add(&mut self, place: Place, value: Value) {
        let is_entry = ENTRIES.iter().any(|key| place.name.eq_ignore_ascii_case(key));
        let is_block = |value: &Value| matches!(value, Value::Object(_));
        match value {
            Value::Other(word) if word == "null" => {}
            Value::Object(items) if !is_entry && !items.is_empty() => self.add_items(&place, items),
            Value::List(values) if values.iter().any(is_block) => {
                values.into_iter().for_each(|value| self.add(place.clone(), value));
            }
            value => {
                self.places.insert(place.name.to_ascii_lowercase(), place.clone());
                self.unread.push(Found { place, value });
            }
        }
    }

    pub(super) fn note(&mut self, place: &Place, reason: impl Into<String>) {
        self.notes.push(place.note(reason));
    }

    /// Adds a note at the last place of a key, or at the first file if no file has the key.
    pub(super) fn note_key(&mut self, key: &str, reason: impl Into<String>) {
        let place = self.places.get(key).cloned().unwrap_or_else(|| self.root.child(key, None));
        self.notes.push(place.note(reason));
    }

    /// Returns the last value of a key without taking it.
    pub(super) fn peek(&self, key: &str) -> Option<&Value> {
        let found = self.unread.iter().rfind(|found| found.place.name.eq_ignore_ascii_case(key));
        found.map(|found| &found.value)
    }

    /// Returns whether a key that is not taken yet has a value other than the empty string.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.peek(key).is_some_and(|value| !matches!(value, Value::Text(text) if text.is_empty()))
    }

    /// Takes all values of these keys.
    pub(super) fn take(&mut self, keys: &[&str]) -> Vec<Found<Value>> {
        let is_named = |name: &str| keys.iter().any(|key| name.eq_ignore_ascii_case(key));
        self.unread.extract_if(.., |found| is_named(&found.place.name)).collect()
    }

    /// Takes a scalar as text, which is empty if the value is a list or block.
    fn scalar(&mut self, key: &str) -> Option<Found<String>> {
        let mut all = self.take(&[key]);
        let Found { place, value } = all.pop()?;
        for earlier in all.iter().filter(|earlier| earlier.value != value) {
            self.note(&earlier.place, format!("overridden by {}", place.file));
        }
        match value {
            Value::Text(value) | Value::Other(value) => Some(Found { place, value }),
            Value::List(_) | Value::Object(_) => {
                self.note(&place, "invalid: must be a single value");
                Some(Found { place, value: String::new() })
            }
        }
    }

    /// Takes a string. An empty one counts as missing.
    pub(super) fn text(&mut self, key: &str) -> Option<Found<String>> {
        self.scalar(key).filter(|found| !found.value.is_empty())
    }

    /// Takes a boolean. An invalid value counts as `restrictive`.
    pub(super) fn flag(&mut self, key: &str, restrictive: bool) -> Option<Found<bool>> {
        let Found { place, value } = self.scalar(key)?;
        let value = value.parse().unwrap_or_else(|_| {
            self.note(&place, format!("must be true or false: treated as {restrictive}"));
            restrictive
        });
        Some(Found { place, value })
    }

    /// Takes a boolean that is false by default, and if it is invalid.
    pub(super) fn is_enabled(&mut self, key: &str) -> bool {
        self.flag(key, false).is_some_and(|found| found.value)
    }

    pub(super) fn number(&mut self, key: &str) -> Option<Found<i64>> {
        let found = self.text(key)?;
        let value = found.value.parse().ok();
        if value.is_none() {
            self.note(&found.place, "ignored: must be a whole number");
        }
        Some(Found { place: found.place, value: value? })
    }

    /// Takes a duration, and returns it in Remora's format.
    pub(super) fn duration(&mut self, key: &str) -> Option<Found<String>> {
        let found = self.text(key)?;
        self.convert_duration(found)
    }

    pub(super) fn convert_duration(&mut self, found: Found<String>) -> Option<Found<String>> {
        let duration = parse_duration(&found.value);
        if duration.is_none() {
            self.note(&found.place, "ignored: must be a duration such as \"5s\"");
        }
        Some(Found { place: found.place, value: humantime::format_duration(duration?).to_string() })
    }

    /// Takes the items of the lists of these keys.
    pub(super) fn list(&mut self, keys: &[&str]) -> Vec<Found<String>> {
        let mut list = Vec::new();
        for Found { place, value } in self.take(keys) {
            let items = match value {
                Value::Text(text) => Some(vec![text]),
                value => strings(value),
            };
            if items.is_none() {
                self.note(&place, "ignored: must be a list of strings");
            }
            let found = |value| Found { place: place.clone(), value };
            list.extend(items.into_iter().flatten().map(found));
        }
        list
    }

    /// Takes a map of strings. Its keys are case-sensitive.
    pub(super) fn map(&mut self, key: &str) -> BTreeMap<String, Found<String>> {
        let prefix = format!("{key}.");
        let is_entry =
            |found: &mut Found<Value>| found.place.name.to_ascii_lowercase().starts_with(&prefix);
        let entries: Vec<_> = self.unread.extract_if(.., is_entry).collect();
        let mut map = BTreeMap::new();
        for Found { place, value } in entries {
            let (Value::Text(value) | Value::Other(value)) = value else {
                self.note(&place, "ignored: must be a string");
                continue;
            };
            let overridden = format!("overridden by {}", place.file);
            let name = place.name[prefix.len()..].to_owned();
            if let Some(earlier) = map.insert(name, Found { place, value }) {
                self.note(&earlier.place, overridden);
            }
        }
        map
    }

    /// Returns the notes, with one for each setting that was not taken. These never show a value.
    pub(super) fn finish(mut self) -> Vec<Note> {
        for Found { place, value } in &self.unread {
            let is_empty = match value {
                Value::List(values) => values.is_empty(),
                Value::Object(items) => items.is_empty(),
                Value::Text(_) | Value::Other(_) => false,
            };
            let reason = if is_empty { "ignored: empty" } else { reasons::find(&place.name) };
            self.notes.push(place.note(reason));
        }
        self.notes
    }
}
