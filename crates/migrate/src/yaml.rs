//! Writes YAML for people to edit: sections and their entries as blocks, and everything below them
//! in flow style.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::note::is_unprintable;
use super::reloads::Reload;

/// A value in YAML.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Yaml {
    Text(String),
    /// A boolean or a number.
    Literal(String),
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
    /// A map whose keys are the user's.
    Pairs(BTreeMap<String, String>),
    Reload(Reload),
}

/// Keys in the order in which they are written.
pub(super) type Map = Vec<(&'static str, Yaml)>;

/// Appends a top-level key to a document.
pub(super) fn write_section(yaml: &mut String, key: &str, value: &Yaml) {
    let blocks = match value {
        Yaml::Map(_) => vec![("  ", value)],
        Yaml::List(items) => items.iter().map(|item| ("  - ", item)).collect(),
        value => {
            let _ = writeln!(yaml, "{key}: {}", value.flow());
            return;
        }
    };
    let _ = writeln!(yaml, "{key}:");
    for (first, block) in blocks {
        let Yaml::Map(members) = block else { continue };
        let indent = first.len();
        for (at, (key, value)) in members.iter().enumerate() {
            let start = if at == 0 { first } else { "" };
            let _ = writeln!(yaml, "{start:indent$}{}: {}", scalar(key), value.render(indent + 2));
        }
    }
}

impl Yaml {
    pub(super) fn text(text: impl Into<String>) -> Yaml {
        Yaml::Text(text.into())
    }

    pub(super) fn flag(flag: bool) -> Yaml {
        Yaml::Literal(flag.to_string())
    }

    pub(super) fn list(texts: Vec<String>) -> Yaml {
        Yaml::List(texts.into_iter().map(Yaml::Text).collect())
    }

    pub(super) fn map(members: Map) -> Yaml {
        Yaml::Map(members.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }

    pub(super) fn duration(duration: Duration) -> Yaml {
        Yaml::Text(humantime::format_duration(duration).to_string())
    }

    /// Stands for "no limit", which Remora's timeouts do not have.
    pub(super) fn no_timeout() -> Yaml {
        Yaml::text("365d")
    }

    /// Formats the value. `indent` applies to the lines of a multi-line string.
    fn render(&self, indent: usize) -> String {
        match self {
            Yaml::Text(text) if is_block(text) => {
                let spaces = " ".repeat(indent);
                let sign = if text.ends_with('\n') { "|" } else { "|-" };
                let lines = text.lines().map(|line| match line {
                    "" => "\n".to_owned(),
                    line => format!("\n{spaces}{line}"),
                });
                format!("{sign}{}", lines.collect::<String>())
            }
            other => other.flow(),
        }
    }

    /// Returns the value on one line.
    fn flow(&self) -> String {
        let braces = |entries: Vec<String>| format!("{{ {} }}", entries.join(", "));
        match self {
            Yaml::Text(text) => scalar(text),
            Yaml::Literal(text) => text.clone(),
            Yaml::Reload(reload) => reload.to_yaml().flow(),
            Yaml::List(items) => {
                let item = |item: &Yaml| match item {
                    Yaml::Text(text) => quoted(text),
                    item => item.flow(),
                };
                format!("[{}]", items.iter().map(item).collect::<Vec<_>>().join(", "))
            }
            Yaml::Map(members) => {
                let entry =
                    |(key, value): &(String, Yaml)| format!("{}: {}", scalar(key), value.flow());
                braces(members.iter().map(entry).collect())
            }
            Yaml::Pairs(pairs) => {
                let entry = |(key, value): (&String, &String)| {
                    format!("{}: {}", quoted(key), quoted(value))
                };
                braces(pairs.iter().map(entry).collect())
            }
        }
    }
}

/// Returns whether a string can be a block scalar. Other strings need quotes, or their spaces would
/// be lost or read as indentation.
fn is_block(text: &str) -> bool {
    let is_clean = |line: &str| !line.ends_with([' ', '\t']) && !line.contains(is_unprintable);
    text.trim_end().contains('\n')
        && !text.starts_with([' ', '\t', '\n'])
        && !text.ends_with("\n\n")
        && text.split('\n').all(is_clean)
}

fn scalar(text: &str) -> String {
    // A plain scalar that starts with a letter or slash can only be mistaken for a YAML keyword.
    let starts = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/');
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let is_keyword = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"]
        .contains(&text.to_ascii_lowercase().as_str());
    if starts && text.chars().all(is_plain) && !is_keyword {
        return text.to_owned();
    }
    quoted(text)
}

/// Quotes a text as JSON does, which YAML reads too.
fn quoted(text: &str) -> String {
    let escaped = serde_json::Value::from(text).to_string();
    let escape = |c: char| {
        if is_unprintable(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }
    };
    escaped.chars().map(escape).collect()
}
