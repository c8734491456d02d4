//! Formats the result of a migration as a YAML config.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::note::Note;
use super::template::Template;
use super::yaml::{Map, Yaml, write_section};

/// The cluster settings that an agent needs, for tools that have none.
const HEAD: &str = "\
# Bootstraps a new cluster. To join an existing one, add cluster: { join: [\"s1.example:8300\"] }
data_dir: /var/lib/remora
";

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
            let templates = self.templates.iter().map(|template| Yaml::map(template.to_map()));
            write_section(&mut yaml, "templates", &Yaml::List(templates.collect()));
        }
        if !self.run.is_empty() {
            write_section(&mut yaml, "run", &Yaml::map(self.run.clone()));
        }
        yaml
    }
}
