//! What the installer reads from a config.
//!
//! The installed config may be invalid, or of another release, and must be replaceable nevertheless.
//! So this reads single values of the YAML, and validates nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::super::{CONFIG, read};
use super::ETC;

pub(super) struct HostConfig(Value);

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a scalar as the agent reads it: a name may look like a number.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

impl HostConfig {
    pub(super) fn of_directory() -> HostConfig {
        HostConfig::parse(&read(Path::new(CONFIG)).unwrap_or_default())
    }

    pub(super) fn installed() -> HostConfig {
        HostConfig::parse(&read(&Path::new(ETC).join(CONFIG)).unwrap_or_default())
    }

    /// A text that is not YAML has no settings.
    pub(super) fn parse(text: &str) -> HostConfig {
        HostConfig(remora_config::parse_as(Path::new(CONFIG), text).unwrap_or_default())
    }

    pub(super) fn node(&self) -> Option<String> {
        text(&self.0["node"])
    }

    pub(super) fn data_dir(&self) -> Option<&Path> {
        self.0["data_dir"].as_str().map(Path::new)
    }

    pub(super) fn role(&self) -> Option<&str> {
        self.0["role"].as_str()
    }

    pub(super) fn is_server(&self) -> bool {
        self.role() == Some("server")
    }

    /// Returns the names of the services, in lower case.
    pub(super) fn apps(&self) -> BTreeSet<String> {
        let names = items(&self.0["services"]).filter_map(|service| text(&service["name"]));
        names.map(|name| name.to_lowercase()).collect()
    }

    pub(super) fn backup_key_file(&self) -> Option<&Path> {
        self.0["cluster"]["backup_key_file"].as_str().map(Path::new)
    }

    pub(super) fn join(&self) -> Vec<String> {
        let join = &self.0["cluster"]["join"];
        items(join).chain([join]).filter_map(text).collect()
    }

    /// Returns the absolute paths that templates write.
    pub(super) fn destinations(&self) -> BTreeSet<PathBuf> {
        let paths = items(&self.0["templates"]).filter_map(|it| it["destination"].as_str());
        paths.map(PathBuf::from).filter(|path| path.is_absolute()).collect()
    }

    /// Returns the groups of rendered files, as names or numbers, each with its destinations.
    pub(super) fn groups(&self) -> BTreeMap<String, Vec<PathBuf>> {
        let mut groups = BTreeMap::<String, Vec<PathBuf>>::new();
        for entry in items(&self.0["templates"]).chain(items(&self.0["files"])) {
            let Some(group) = text(&entry["group"]) else { continue };
            let paths = ["destination", "directory", "file"].map(|key| entry[key].as_str());
            groups.entry(group).or_default().extend(paths.into_iter().flatten().map(PathBuf::from));
        }
        groups
    }

    /// Returns the arguments of each reload command.
    pub(super) fn reload_commands(&self) -> Vec<Vec<&str>> {
        let files = items(&self.0["templates"]).chain(items(&self.0["files"]));
        let named = self.0["reloads"].as_object().into_iter().flat_map(|it| it.values());
        let reloads = files.map(|file| &file["reload"]).chain(named);
        let commands = reloads.map(|reload| reload.get("command").unwrap_or(reload));
        commands.map(|command| items(command).filter_map(Value::as_str).collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_by_name_and_by_number() {
        let config = HostConfig::parse(
            "templates: [{ destination: /a, group: web }, { destination: /b }]\n\
             files: [{ directory: /c, group: 33 }, { file: /d, group: web }]",
        );
        assert_eq!(format!("{:?}", config.groups()), r#"{"33": ["/c"], "web": ["/a", "/d"]}"#);
    }

    #[test]
    fn apps_are_found_in_every_spelling_of_yaml() {
        for (text, expected) in [
            (
                "services:\n  - name: \"A\" # first\n    checks:\n      - name: c\n  - name: b",
                "a b",
            ),
            ("services: [{ meta: { name: d }, name: a }, { name: 7 }]", "7 a"),
            ("{\"services\": [{\"port\": 1,\n\"name\": \"a\"}]}", "a"),
            ("meta: { app: &app a }\r\nservices:\r\n- name: *app\r\n", "a"),
            ("services:", ""),
            ("services: [", ""),
            ("", ""),
        ] {
            assert_eq!(
                Vec::from_iter(HostConfig::parse(text).apps()).join(" "),
                expected,
                "{text}"
            );
        }
    }
}
