//! Tests of `remora migrate`.

mod consul;
mod consul_keys;
mod directories;
mod reloads;
mod table;
mod text;

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use remora_config::{File, Flags};

use super::translate;

/// The result of a migration, with paths relative to the test's directory.
struct Output {
    /// The config as the agent reads it.
    config: File,
    /// The lines of the config without comments, indentation and list markers.
    lines: Vec<String>,
    /// The whole output.
    yaml: String,
    notes: Vec<String>,
    /// The setting of each note, or its file if it is about a whole file. Sorted.
    noted: Vec<String>,
}

fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }
    dir
}

/// Migrates paths below `dir`, and checks the config as `check-config` does, except for the
/// programs of this host.
fn migrate(dir: &TempDir, paths: &[&str]) -> Output {
    let paths: Vec<_> = paths.iter().map(|path| dir.path().join(path)).collect();
    let migrated = translate(&paths).unwrap();
    let yaml = migrated.to_yaml();
    let config = remora_config::parse(Path::new("migrated.yaml"), &yaml)
        .unwrap_or_else(|error| panic!("{error}\n{yaml}"));
    let flags = Flags {
        node: Some(serde_json::from_value("n1".into()).unwrap()),
        data_dir: Some(dir.path().join("data")),
        ..Flags::default()
    };
    let resolved = remora_config::resolve(config.clone(), &flags)
        .unwrap_or_else(|error| panic!("{error}\n{yaml}"));
    resolved.registration.check().unwrap_or_else(|error| panic!("{error}\n{yaml}"));
    resolved
        .dns
        .check(&resolved.registration.node)
        .unwrap_or_else(|error| panic!("{error}\n{yaml}"));
    if !yaml.contains("missing.ctmpl") {
        remora_files::check(&resolved.files).unwrap_or_else(|error| panic!("{error}\n{yaml}"));
    }
    let root = format!("{}/", dir.path().display());
    let relative = |text: &str| text.replace(&root, "");
    let lines = yaml.lines().filter(|line| !line.starts_with('#'));
    let mut noted = Vec::new();
    for note in &migrated.notes {
        assert!(yaml.contains(&format!("\n# * {note}\n")), "{note}\n{yaml}");
        let place = &note.place;
        noted.push(relative(if place.name.is_empty() { &place.file } else { &place.name }));
    }
    noted.sort();
    Output {
        config,
        lines: lines.map(|line| relative(line.trim_start_matches([' ', '-']))).collect(),
        notes: migrated.notes.iter().map(|note| relative(&note.to_string())).collect(),
        noted,
        yaml: relative(&yaml),
    }
}

impl Output {
    fn destinations(&self) -> Vec<&str> {
        self.config.templates.iter().map(|it| it.destination.to_str().unwrap()).collect()
    }
}
