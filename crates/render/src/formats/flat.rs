//! `.env` files and Java properties: formats without nesting.

use std::collections::BTreeMap;

use minijinja::value::ValueKind;
use minijinja::{Error, ErrorKind, Value};

use remora_model::limits;

/// A format without nesting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// `DB_HOST=…`, as shells, systemd and Docker Compose read it.
    Env,
    /// `db.host=…`, as `java.util.Properties` reads it.
    Properties,
}

impl Style {
    fn filter(self) -> &'static str {
        match self {
            Style::Env => "to_env",
            Style::Properties => "to_properties",
        }
    }
}

/// Writes one line per text or number in a map. Names of nested ones begin with those of the maps
/// and lists around them.
pub(super) fn write(value: &Value, style: Style) -> Result<String, Error> {
    if value.kind() != ValueKind::Map {
        return Err(fail(style, format!("expected a map, got a {}", value.kind())));
    }
    let mut flat = FlatWriter { style, lines: BTreeMap::new() };
    flat.add(&mut Vec::new(), value)?;
    let lines = flat.lines.into_iter().map(|(name, (_, value))| match style {
        Style::Env => format!("{name}={}", env_value(&value)),
        Style::Properties => {
            format!("{}={}", property(&name, Part::Name), property(&value, Part::Value))
        }
    });
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

fn fail(style: Style, what: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, format!("{}: {what}", style.filter()))
}

struct FlatWriter {
    style: Style,
    /// By the written name: the path that it came from, and the value.
    lines: BTreeMap<String, (String, String)>,
}

impl FlatWriter {
    fn add(&mut self, path: &mut Vec<String>, value: &Value) -> Result<(), Error> {
        if path.len() > limits::NESTED_KEYS {
            let max = limits::NESTED_KEYS;
            return Err(fail(self.style, format!("nested deeper than {max} levels")));
        }
        match (value.kind(), value.as_object()) {
            (ValueKind::Map, Some(map)) => {
                for (name, value) in map.try_iter_pairs().into_iter().flatten() {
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
            (ValueKind::None | ValueKind::Undefined, _) => self.line(path, String::new()),
            (ValueKind::Bool, _) => self.line(path, value.is_true().to_string()),
            _ => self.line(path, value.to_string()),
        }
    }

    fn line(&mut self, path: &[String], value: String) -> Result<(), Error> {
        let path = path.join("/");
        let name = match self.style {
            Style::Env => env_name(&path),
            Style::Properties => path.replace('/', "."),
        };
        match self.lines.insert(name.clone(), (path.clone(), value)) {
            None => Ok(()),
            Some((other, _)) => {
                Err(fail(self.style, format!("{other:?} and {path:?} both become {name}")))
            }
        }
    }
}

/// Returns `DB_HOST` for `db/host`. Shells take only letters, digits and `_`.
fn env_name(path: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let name: String = path.chars().map(valid).collect();
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
        return format!("_{name}");
    }
    name
}

/// Quotes a value. Programs that take quotes literally, as `docker run --env-file` does, get the
/// right value at least where none are needed.
fn env_value(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:@%+,=".contains(c);
    if value.chars().all(plain) {
        value.to_owned()
    } else if !value.contains('\'') {
        format!("'{value}'")
    } else {
        let mut quoted = String::from("\"");
        for c in value.chars() {
            if matches!(c, '"' | '\\' | '$' | '`') {
                quoted.push('\\');
            }
            quoted.push(c);
        }
        quoted.push('"');
        quoted
    }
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
