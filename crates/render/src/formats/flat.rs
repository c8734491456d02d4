//! `.env` files and Java properties: formats without nesting.

use std::collections::BTreeMap;

use minijinja::value::ValueKind;
use minijinja::{Error, Value};

use remora_model::{limits, shell_variable_name};

use crate::binary::Binary;

/// A format without nesting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// `DB_HOST=…`, as shells, systemd and Docker Compose read it.
    Env,
    /// `db.host=…`, as `java.util.Properties` reads it.
    Properties,
}

/// Writes one line per text or number in a map. Names of nested ones begin with those of the maps
/// and lists around them.
pub(super) fn write(value: &Value, style: Style) -> Result<String, Error> {
    if value.kind() != ValueKind::Map {
        return Err(fail(style, format!("expected a map, got a {}", value.kind())));
    }
    let mut flat = FlatWriter { style, lines: BTreeMap::new() };
    flat.add(&mut Vec::new(), value)?;
    let lines: Vec<String> = flat.lines.into_values().map(|(_, line)| line).collect();
    Ok(lines.join("\n"))
}

fn fail(style: Style, what: String) -> Error {
    match style {
        Style::Env => super::fail("to_env", what),
        Style::Properties => super::fail("to_properties", what),
    }
}

struct FlatWriter {
    style: Style,
    /// By the written name: the path that it came from, and the whole line.
    lines: BTreeMap<String, (String, String)>,
}

impl FlatWriter {
    fn add(&mut self, path: &mut Vec<String>, value: &Value) -> Result<(), Error> {
        if path.len() > limits::NESTED_KEYS {
            let max = limits::NESTED_KEYS;
            return Err(fail(self.style, format!("nested deeper than {max} levels")));
        }
        self.require_text(value)?;
        match (value.kind(), value.as_object()) {
            (ValueKind::Map, Some(map)) => {
                for (name, value) in map.try_iter_pairs().into_iter().flatten() {
                    self.require_text(&name)?;
                    path.push(name.to_string());
                    self.add(path, &value)?;
                    path.pop();
                }
                Ok(())
            }
            (ValueKind::Seq | ValueKind::Iterable, _) => {
                for (at, value) in value.try_iter()?.enumerate() {
                    path.push(at.to_string());
                    self.add(path, &value)?;
                    path.pop();
                }
                Ok(())
            }
            (ValueKind::None | ValueKind::Undefined, _) => self.line(path, ""),
            (ValueKind::Bool, _) => self.line(path, &value.is_true().to_string()),
            _ => self.line(path, &value.to_string()),
        }
    }

    /// Refuses a name or a value that is not UTF-8. systemd rejects such a file, and Java has no
    /// escape for bytes.
    fn require_text(&self, value: &Value) -> Result<(), Error> {
        let Some(binary) = value.downcast_object_ref::<Binary>() else { return Ok(()) };
        let key = String::from_utf8_lossy(&binary.origin.name);
        Err(fail(self.style, format!("the name or the value of key {key:?} is not UTF-8")))
    }

    fn line(&mut self, path: &[String], value: &str) -> Result<(), Error> {
        let path = path.join("/");
        let (name, line) = match self.style {
            Style::Env => {
                let name = shell_variable_name(&path);
                let value = env_value(value).map_err(|why| {
                    fail(self.style, format!("the value of {path:?} ({name}) {why}"))
                })?;
                let line = format!("{name}={value}");
                (name, line)
            }
            Style::Properties => {
                let name = path.replace('/', ".");
                let (left, right) = (property(&name, Part::Name), property(value, Part::Value));
                (name, format!("{left}={right}"))
            }
        };
        match self.lines.insert(name.clone(), (path.clone(), line)) {
            None => Ok(()),
            Some((other, _)) => {
                Err(fail(self.style, format!("{other:?} and {path:?} both become {name}")))
            }
        }
    }
}

/// Why a value cannot be written to a `.env` file.
#[derive(Debug, thiserror::Error)]
enum Unquotable {
    #[error("contains a NUL byte, which no environment variable can hold")]
    Nul,
    #[error(
        "contains a backtick, and also an apostrophe or a final backslash: shells and Docker \
         Compose read no quoting of it alike; change the value, or pass it with `remora run --env`"
    )]
    Backtick,
}

/// Quotes a value so that shells, systemd and Docker Compose all read it unchanged. Programs that
/// take quotes literally, as `docker run --env-file` does, get the right value at least where none
/// are needed.
fn env_value(value: &str) -> Result<String, Unquotable> {
    if value.contains('\0') {
        return Err(Unquotable::Nul);
    }
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:@%+,=".contains(c)) {
        return Ok(value.to_owned());
    }
    // Compose takes a backslash before the closing quote as an escape.
    if !value.contains('\'') && !value.ends_with('\\') {
        return Ok(format!("'{value}'"));
    }
    // In double quotes a shell runs a bare backtick, and Compose keeps a backslash before one.
    if value.contains('`') {
        return Err(Unquotable::Backtick);
    }
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
    Ok(format!("\"{escaped}\""))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Name,
    Value,
}

/// Escapes a part of a line, as `java.util.Properties` documents. Other characters than ASCII are
/// escaped too: older versions of Java read the file as Latin-1.
fn property(text: &str, part: Part) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        match c {
            '\\' => escaped.push_str("\\\\"),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            ' ' if part == Part::Name || at == 0 => escaped.push_str("\\ "),
            '=' | ':' | '#' | '!' if part == Part::Name => escaped.extend(['\\', c]),
            ' '..='~' => escaped.push(c),
            _ => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    escaped.push_str(&format!("\\u{unit:04x}"));
                }
            }
        }
    }
    escaped
}
