//! An entry of `templates`, and the conditions under which the config can have it.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

use remora_render::{Engine, Syntax};

use super::note::Place;
use super::output::Migrated;
use super::yaml::{Map, Yaml};

pub(super) enum Source {
    File(String),
    Contents(String),
}

pub(super) struct Template {
    pub(super) place: Place,
    pub(super) source: Source,
    pub(super) syntax: Syntax,
    pub(super) destination: String,
    /// The keys after `destination`.
    pub(super) options: Map,
}

impl Template {
    /// Adds the template, or a note if `check-config` would refuse it.
    pub(super) fn add_to(self, migrated: &mut Migrated) {
        if let Err(reason) = self.check() {
            migrated.notes.push(self.place.note(format!("left out: {reason}")));
            return;
        }
        let destination = Path::new(&self.destination);
        let is_replaced = |other: &mut Template| Path::new(&other.destination) == destination;
        for other in migrated.templates.extract_if(.., is_replaced) {
            let reason = format!("left out: a later template also writes {}", other.destination);
            migrated.notes.push(other.place.note(reason));
        }
        migrated.templates.push(self);
    }

    fn check(&self) -> Result<()> {
        let is_file = Path::new(&self.destination).file_name().is_some();
        ensure!(is_file, "the destination {} is not a file", self.destination);
        let (name, text) = match &self.source {
            Source::Contents(text) => ("contents", text.clone().into_bytes()),
            // The file may exist only on the host where the agent will run.
            Source::File(path) if !Path::new(path).is_file() => return Ok(()),
            Source::File(path) => (path.as_str(), fs::read(path).unwrap_or_default()),
        };
        remora_render::Template::compile_as(name, &text, &self.syntax)?;
        Ok(())
    }

    pub(super) fn to_map(&self) -> Map {
        let mut map = vec![match &self.source {
            Source::File(file) => ("source", path(file)),
            Source::Contents(text) => ("contents", Yaml::text(text)),
        }];
        if let Engine::Confd { prefix } = &self.syntax.engine {
            map.push(("engine", Yaml::text("confd")));
            map.extend((!prefix.is_empty()).then(|| ("prefix", Yaml::text(prefix))));
        } else {
            map.push(("engine", Yaml::text("consul-template")));
        }
        let delimiters = &self.syntax.delimiters;
        let default = Syntax::default().delimiters;
        if delimiters.left != default.left {
            map.push(("left_delimiter", Yaml::text(&delimiters.left)));
        }
        if delimiters.right != default.right {
            map.push(("right_delimiter", Yaml::text(&delimiters.right)));
        }
        map.push(("destination", path(&self.destination)));
        map.extend(self.options.iter().cloned());
        map
    }
}

/// Remora expands a leading `~`, and the other tools do not.
fn path(path: &str) -> Yaml {
    if path.starts_with('~') { Yaml::Text(format!("./{path}")) } else { Yaml::text(path) }
}
