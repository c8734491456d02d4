//! Formats the result of a migration as a YAML config.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use super::note::{Note, is_unprintable};
use super::reloads::Reload;
use super::template::Template;

/// The cluster settings that an agent needs, for tools that have none.
const HEAD: &str = "\
# Bootstraps a new cluster. To join an existing one, add cluster: { join: [\"s1.example:8300\"] }
data_dir: /var/lib/remora
";

/// A value in YAML.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Yaml {
    Text(String),
    Flag(bool),
    List(Vec<String>),
    Map(Map),
    /// A map whose keys are the user's.
    Pairs(BTreeMap<String, String>),
    Reload(Reload),
}

/// Keys in the order in which they are written.
pub(super) type Map = Vec<(&'static str, Yaml)>;

/// The translated settings.
#[derive(Default)]
pub struct Migrated {
    /// The agent's own settings as YAML, if those of a Consul agent were translated.
    pub(super) agent: Option<String>,
    pub(super) templates: Vec<Template>,
    /// The section `run`.
    pub(super) run: Map,
    pub(super) notes: Vec<Note>,
    /// Differences from the tool that no setting causes.
    pub(super) differences: BTreeSet<&'static str>,
}

impl Migrated {
    /// Returns one line for each setting that is not translated, or not exactly.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.notes.iter().map(Note::to_string)
    }

    /// Returns the config as YAML. Differences and notes become comments.
    pub fn to_yaml(&self) -> String {
        let mut yaml = if self.agent.is_some() { String::new() } else { HEAD.to_owned() };
        yaml.push_str("# Different in Remora:\n");
        for difference in &self.differences {
            let _ = writeln!(yaml, "# * {difference}");
        }
        if !self.notes.is_empty() {
            yaml.push_str("# Not translated, or not exactly:\n");
        }
        for note in &self.notes {
            let _ = writeln!(yaml, "# * {note}");
        }
        yaml.push_str(self.agent.as_deref().unwrap_or_default());
        if !self.templates.is_empty() {
            yaml.push_str("templates:\n");
        }
        for template in &self.templates {
            for (at, (key, value)) in template.to_map().iter().enumerate() {
                let start = if at == 0 { "  - " } else { "    " };
                let _ = writeln!(yaml, "{start}{key}: {}", value.render(6));
            }
        }
        if !self.run.is_empty() {
            yaml.push_str("run:\n");
        }
        for (key, value) in &self.run {
            let _ = writeln!(yaml, "  {key}: {}", value.render(4));
        }
        yaml
    }
}

impl Yaml {
    pub(super) fn text(text: impl Into<String>) -> Yaml {
        Yaml::Text(text.into())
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
            Yaml::Text(text) => scalar(text),
            Yaml::Reload(reload) => reload.to_yaml().render(indent),
            Yaml::Flag(flag) => flag.to_string(),
            Yaml::List(texts) => {
                let texts: Vec<String> = texts.iter().map(|text| quoted(text)).collect();
                format!("[{}]", texts.join(", "))
            }
            Yaml::Map(map) => {
                let entries = map.iter().map(|(key, value)| format!("{key}: {}", value.flow()));
                format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
            }
            Yaml::Pairs(pairs) => {
                let entries =
                    pairs.iter().map(|(key, value)| format!("{}: {}", quoted(key), quoted(value)));
                format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Returns the value on one line.
    fn flow(&self) -> String {
        match self {
            Yaml::Text(text) => scalar(text),
            other => other.render(0),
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

pub(super) fn scalar(text: &str) -> String {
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
pub(super) fn quoted(text: &str) -> String {
    let escaped = serde_json::Value::from(text).to_string();
    let escape = |c: char| {
        if is_unprintable(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }
    };
    escaped.chars().map(escape).collect()
}
