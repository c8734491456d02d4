//! Parses the settings of other programs from HCL, JSON or TOML into one kind of tree.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};

use remora_access::hcl::{self, Item, Value};

use super::note::{Note, Place};

type Conversion<T> = fn(Value) -> Option<T>;

/// A block of settings. It records which settings were read, so that [`Block::finish`] can report
/// the rest. A value that cannot be used gets a note, and counts as missing.
///
/// Names match in any case, as in the decoders of all three tools.
pub(super) struct Block {
    pub(super) place: Place,
    pub(super) items: Vec<Item>,
    read: Vec<&'static str>,
    notes: Vec<Note>,
}

impl Block {
    fn new(place: Place, items: Vec<Item>) -> Block {
        Block { place, items, read: Vec::new(), notes: Vec::new() }
    }

    /// Parses HCL or JSON.
    pub(super) fn from_hcl(file: &Path, text: &str) -> anyhow::Result<Block> {
        let items = hcl::document(text).map_err(|error| {
            anyhow!("{}:{}:{}: {}", file.display(), error.line, error.column, error.what)
        })?;
        Ok(Block::new(Place::of_file(file), items))
    }

    pub(super) fn from_toml(file: &Path, text: &str) -> anyhow::Result<Block> {
        let table = toml::from_str(text).with_context(|| file.display().to_string())?;
        Ok(Block::new(Place::of_file(file), convert_table(table, text)))
    }

    fn last(&self, name: &str) -> Option<&Item> {
        self.items.iter().rfind(|item| is_named(item, name))
    }

    /// Returns a setting's value without marking it as read.
    pub(super) fn peek(&self, name: &str) -> Option<&Value> {
        self.last(name).map(|item| &item.value)
    }

    pub(super) fn place_of(&self, name: &str) -> Place {
        self.place.child(name, self.last(name).and_then(line))
    }

    pub(super) fn note(&mut self, name: &str, reason: impl Into<String>) {
        self.notes.push(self.place_of(name).note(reason));
    }

    /// Marks a setting as read, and returns each of its values but JSON's `null`.
    fn values(&mut self, name: &'static str) -> Vec<(Place, Value)> {
        self.read.push(name);
        let items = self.items.iter().filter(|item| is_named(item, name) && !is_null(&item.value));
        items.map(|item| (self.place.child(name, line(item)), item.value.clone())).collect()
    }

    /// Returns a setting's value, the last one if the setting is repeated.
    pub(super) fn value(&mut self, name: &'static str) -> Option<Value> {
        let mut values = self.values(name);
        let (_, last) = values.pop()?;
        self.notes.extend(values.iter().map(|(place, _)| place.note(REPEATED)));
        Some(last)
    }

    /// Reads a setting, and adds a note if it is not of this kind.
    fn convert<T>(&mut self, name: &'static str, kind: &str, to: Conversion<T>) -> Option<T> {
        let converted = to(self.value(name)?);
        if converted.is_none() {
            self.note(name, format!("ignored: must be {kind}"));
        }
        converted
    }

    /// Returns a string, number or boolean as a string, which may be empty.
    pub(super) fn string(&mut self, name: &'static str) -> Option<String> {
        self.convert(name, "a string", scalar)
    }

    /// Returns a string. An empty one counts as missing.
    pub(super) fn text(&mut self, name: &'static str) -> Option<String> {
        self.string(name).filter(|text| !text.is_empty())
    }

    pub(super) fn flag(&mut self, name: &'static str) -> Option<bool> {
        self.convert(name, "true or false", |value| scalar(value)?.parse().ok())
    }

    /// Returns a duration in Go's format. A number counts nanoseconds.
    pub(super) fn duration(&mut self, name: &'static str) -> Option<Duration> {
        let value = self.value(name)?;
        let duration = match &value {
            Value::Text(text) => parse_duration(text),
            Value::Other(number) => parse_integer(number).map(Duration::from_nanos),
            Value::List(_) | Value::Object(_) => None,
        };
        match duration {
            None => self.note(name, "ignored: must be a duration such as \"5s\", and not negative"),
            Some(duration) if matches!(value, Value::Other(_)) && !duration.is_zero() => {
                self.note(name, "a number without a unit counts nanoseconds");
            }
            Some(_) => {}
        }
        duration
    }

    /// Returns a list of strings. A single string is a list that is separated by commas.
    pub(super) fn list(&mut self, name: &'static str) -> Vec<String> {
        let list = self.convert(name, "a list of strings", |value| match value {
            Value::Text(text) => Some(text.split_terminator(',').map(Into::into).collect()),
            value => strings(value),
        });
        list.unwrap_or_default()
    }

    /// Returns the blocks of this name, whether repeated or in a list.
    pub(super) fn blocks(&mut self, name: &'static str) -> Vec<Block> {
        let mut blocks = Vec::new();
        for (place, value) in self.values(name) {
            let values = match value {
                Value::List(values) => values,
                value => vec![value],
            };
            for value in values {
                match value {
                    Value::Object(items) => blocks.push(Block::new(place.clone(), items)),
                    _ => self.notes.push(place.note("ignored: must be a block")),
                }
            }
        }
        blocks
    }

    /// Returns the last block of this name. The tools merge such blocks only across files.
    pub(super) fn block(&mut self, name: &'static str) -> Option<Block> {
        let mut blocks = self.blocks(name);
        let last = blocks.pop();
        self.notes.extend(blocks.iter().map(|block| block.place.note(REPEATED)));
        last
    }

    /// Marks those of the settings as read that are false or empty.
    pub(super) fn skip_if_off(&mut self, names: &[&'static str]) {
        for &name in names {
            let is_off = match self.peek(name) {
                Some(Value::Text(text)) => text.is_empty(),
                Some(Value::Other(word)) => word == "false",
                Some(Value::List(values)) => values.is_empty(),
                Some(Value::Object(_)) | None => false,
            };
            if is_off {
                self.read.push(name);
            }
        }
    }

    /// Returns the block's notes, and one for each setting that was not read. `reasons` explains
    /// the tool's settings that have no counterpart.
    #[must_use]
    pub(super) fn finish(mut self, reasons: &[(&str, &str)]) -> Vec<Note> {
        for item in &self.items {
            if is_null(&item.value) || self.read.iter().any(|name| is_named(item, name)) {
                continue;
            }
            let known = reasons.iter().find(|(name, _)| is_named(item, name));
            let reason = known.map_or("unknown setting", |(_, reason)| reason);
            self.notes.push(self.place.child(&item.names.join("."), line(item)).note(reason));
        }
        self.notes
    }
}

const REPEATED: &str = "ignored: only the last one in a file counts";

/// A block with a label has several names. None of the tools has such blocks.
fn is_named(item: &Item, name: &str) -> bool {
    matches!(item.names.as_slice(), [only] if only.eq_ignore_ascii_case(name))
}

fn is_null(value: &Value) -> bool {
    matches!(value, Value::Other(word) if word == "null")
}

fn line(item: &Item) -> Option<usize> {
    (item.line > 0).then_some(item.line)
}

fn scalar(value: Value) -> Option<String> {
    match value {
        Value::Text(text) | Value::Other(text) => Some(text),
        Value::List(_) | Value::Object(_) => None,
    }
}

/// Returns `None` unless the value is a list of scalars.
pub(super) fn strings(value: Value) -> Option<Vec<String>> {
    match value {
        Value::List(values) => values.into_iter().map(scalar).collect(),
        _ => None,
    }
}

/// Parses a duration in Go's format that is not negative.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    remora_go::duration::parse_unsigned(text.trim())
}

/// Parses an integer whose prefix gives its base, as Go does: `0644` is octal, `644` is decimal.
pub(super) fn parse_integer(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)]
        .into_iter()
        .find_map(|(prefix, base)| Some((text.strip_prefix(prefix)?, base)))
        .filter(|(digits, _)| !digits.is_empty());
    let (digits, base) = prefixed.unwrap_or((&text, 10));
    u64::from_str_radix(digits, base).ok()
}

fn convert_table(table: toml::Table, text: &str) -> Vec<Item> {
    let item = |(name, value): (String, toml::Value)| {
        let sets = |line: &str| line.trim_start().strip_prefix(&name).is_some_and(is_assignment);
        let line = text.lines().position(sets).map_or(0, |at| at + 1);
        Item { value: convert_toml(value, text), names: vec![name], line }
    };
    table.into_iter().map(item).collect()
}

fn is_assignment(behind_name: &str) -> bool {
    behind_name.trim_start().starts_with('=')
}

fn convert_toml(value: toml::Value, text: &str) -> Value {
    match value {
        toml::Value::String(text) => Value::Text(text),
        toml::Value::Array(values) => {
            Value::List(values.into_iter().map(|value| convert_toml(value, text)).collect())
        }
        toml::Value::Table(table) => Value::Object(convert_table(table, text)),
        other => Value::Other(other.to_string()),
    }
}
