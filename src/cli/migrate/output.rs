//! Formats the result of a migration as a YAML config.

use std::fmt::Write as _;

use super::settings::Note;

/// The start of every config. An agent needs cluster settings, which the other programs don't have.
const HEAD: &str = "\
# A first server. Beside others, name them: cluster: { join: [\"s1.example:8300\"] }
data_dir: /var/lib/remora
";

/// A value in YAML.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Yaml {
    Text(String),
    /// A number or boolean.
    Word(String),
    List(Vec<String>),
    Map(Map),
}

/// Keys in the order in which they are written.
pub(super) type Map = Vec<(&'static str, Yaml)>;

/// The translated settings.
#[derive(Debug, Default)]
pub(super) struct Migrated {
    pub(super) templates: Vec<Map>,
    /// The section `run`.
    pub(super) run: Map,
    pub(super) notes: Vec<Note>,
}

impl Migrated {
    /// Returns the config as YAML. Untranslated settings become comments.
    pub(super) fn to_yaml(&self) -> String {
        let mut yaml = HEAD.to_owned();
        if !self.notes.is_empty() {
            yaml.push_str("# Not taken over:\n");
        }
        for Note { place, reason } in &self.notes {
            // A setting's name may contain control characters.
            let comment = format!("{place}: {reason}").replace(char::is_control, " ");
            let _ = writeln!(yaml, "# * {comment}");
        }
        if !self.templates.is_empty() {
            yaml.push_str("templates:\n");
        }
        for template in &self.templates {
            for (at, (key, value)) in template.iter().enumerate() {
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
            Yaml::Word(word) => word.clone(),
            Yaml::List(texts) => {
                let texts: Vec<String> = texts.iter().map(|text| quoted(text)).collect();
                format!("[{}]", texts.join(", "))
            }
            Yaml::Map(map) => {
                let entries = map.iter().map(|(key, value)| format!("{key}: {}", value.flow()));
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

fn is_unprintable(c: char) -> bool {
    (c.is_control() && c != '\t') || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}')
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
    // YAML reads these characters as line breaks, or rejects them.
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' => {
            format!("\\u{:04x}", u32::from(c))
        }
        c => c.to_string(),
    };
    escaped.chars().map(escape).collect()
}
