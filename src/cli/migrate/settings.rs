//! Parses the settings of other programs from HCL, JSON or TOML into one kind of tree.

use anyhow::{Context as _, anyhow};

use remora_access::hcl::{self, Item, Value};

/// A block of settings. Reading a setting removes it, so that the untranslated rest can be listed.
pub(super) struct Block {
    file: String,
    /// The names of the enclosing blocks, each followed by a dot.
    path: String,
    items: Vec<Item>,
}

/// A note about a setting that could not be translated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Note {
    /// The file, its line if known, and the name of the setting.
    pub(super) place: String,
    pub(super) reason: String,
}

impl Block {
    /// Parses HCL or JSON.
    pub(super) fn from_hcl(file: &str, text: &str) -> anyhow::Result<Block> {
        let items = hcl::document(text)
            .map_err(|error| anyhow!("{file}:{}:{}: {}", error.line, error.column, error.what))?;
        Ok(Block { file: file.to_owned(), path: String::new(), items })
    }

    pub(super) fn from_toml(file: &str, text: &str) -> anyhow::Result<Block> {
        let table: toml::Table = toml::from_str(text).with_context(|| file.to_owned())?;
        Ok(Block { file: file.to_owned(), path: String::new(), items: convert_table(table, text) })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.items.iter().any(|item| item.names.first().is_some_and(|first| first == name))
    }

    fn take_all(&mut self, name: &str) -> Vec<Item> {
        let has_name = |item: &mut Item| item.names.first().is_some_and(|first| first == name);
        self.items.extract_if(.., has_name).collect()
    }

    /// Removes a setting and returns its value, the last one if the setting is repeated.
    pub(super) fn value(&mut self, name: &str) -> Option<Value> {
        self.take_all(name).pop().map(|item| item.value)
    }

    /// Removes a string, number or boolean and returns it as a string. An empty one counts as
    /// missing.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.value(name).and_then(scalar).filter(|text| !text.is_empty())
    }

    pub(super) fn is_set(&mut self, name: &str, expected: bool) -> bool {
        self.text(name).is_some_and(|text| text == expected.to_string())
    }

    /// Removes and returns the blocks of this name, whether repeated or in a JSON list.
    pub(super) fn blocks(&mut self, name: &str) -> Vec<Block> {
        let mut blocks = Vec::new();
        for item in self.take_all(name) {
            let line = item.line;
            let values = match item.value {
                Value::List(values) => values,
                value => vec![value],
            };
            for value in values {
                if let Value::Object(items) = value {
                    let path = format!("{}{name}.", self.path);
                    blocks.push(Block { file: self.file.clone(), path, items });
                } else {
                    // A value that is not a block is put back, to be listed as untranslated.
                    self.items.push(Item { names: vec![name.to_owned()], value, line });
                }
            }
        }
        blocks
    }

    /// Returns a note about a setting that was already removed, or is missing.
    pub(super) fn note(&self, name: &str, reason: impl Into<String>) -> Note {
        Note { place: format!("{}: {}{name}", self.file, self.path), reason: reason.into() }
    }

    /// Adds a note for each remaining setting, with its reason from `known`. A setting with an
    /// empty reason gets no note, because dropping it loses nothing.
    pub(super) fn note_remaining(self, known: &[(&str, &str)], notes: &mut Vec<Note>) {
        for item in self.items {
            let name = item.names.join(".");
            let known =
                known.iter().find(|(known, _)| item.names.first().is_some_and(|n| n == known));
            let reason = known.map_or("unknown setting", |(_, reason)| reason);
            if !reason.is_empty() {
                let line = if item.line == 0 { String::new() } else { format!(":{}", item.line) };
                let place = format!("{}{line}: {}{name}", self.file, self.path);
                notes.push(Note { place, reason: reason.to_owned() });
            }
        }
    }
}

/// Returns a scalar as a string.
fn scalar(value: Value) -> Option<String> {
    match value {
        Value::Text(text) | Value::Other(text) => Some(text),
        Value::List(_) | Value::Object(_) => None,
    }
}

/// Returns a list of strings. A scalar counts as a list of one.
pub(super) fn texts(value: Value) -> Vec<String> {
    match value {
        Value::List(values) => values.into_iter().filter_map(scalar).collect(),
        other => scalar(other).into_iter().collect(),
    }
}

/// Returns the program and arguments of a command. A single string is a shell command line.
pub(super) fn argv(command: Value) -> Option<Vec<String>> {
    let mut command = texts(command);
    match command.len() {
        0 => None,
        1 => shell(&command.remove(0)),
        _ => Some(command),
    }
}

/// Converts a shell command line into a program and arguments. Uses `sh -c` only if necessary.
pub(super) fn shell(line: &str) -> Option<Vec<String>> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || " /._-:@%+,{}".contains(c);
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let first = words.first()?;
    // Shell builtins and keywords.
    let is_builtin = ["cd", "exec", "export", "if", "kill", "source", ".", "test", "true"];
    if line.chars().all(is_plain) && !is_builtin.contains(&first.as_str()) {
        return Some(words);
    }
    Some(["sh", "-c", line].map(str::to_owned).to_vec())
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
