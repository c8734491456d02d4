//! Operations that tokens, policies and roles share: list, find, create, update, delete and print.

use anyhow::anyhow;
use http::StatusCode;
use serde_json::{Map, Value};

use remora_text::printable;

use crate::cli::api::{Api, escape};
use crate::cli::output::{self, CommonArgs};
use crate::cli::{CliError, Result};

/// Length of a full ID.
const ID_LEN: usize = 36;
/// Fields that are left out of an entry's field list. `Rules` is printed separately.
const HIDDEN: [&str; 4] = ["Hash", "CreateIndex", "ModifyIndex", "Rules"];

/// A kind of ACL entry (token, policy or role), with its names in the API.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    /// The singular name, used in paths and errors.
    pub(super) name: &'static str,
    /// The path of the list.
    pub(super) list: &'static str,
    /// The field with the ID.
    pub(super) id: &'static str,
    /// The columns of the list: fields of the API.
    pub(super) columns: &'static [&'static str],
}

/// A token, policy or role as a JSON object.
pub(super) type Entry = Map<String, Value>;

/// The way in which the command line identifies an entry.
pub(super) enum Name<'a> {
    /// An ID or a prefix of one.
    Id(&'a str),
    Name(&'a str),
}

impl Kind {
    pub(super) fn list(self, common: &CommonArgs) -> Result {
        let entries = self.entries(&common.api.open()?)?;
        if common.output.json {
            return output::print_json(&entries);
        }
        let cell = |entry: &Entry, column: &&str| entry.get(*column).map(text).unwrap_or_default();
        let row = |entry: &Entry| self.columns.iter().map(|column| cell(entry, column)).collect();
        let titles = self.columns.iter().map(|column| column.to_uppercase()).collect();
        output::print(&output::rows(titles, entries.iter().map(row).collect()))
    }

    fn entries(self, api: &Api) -> Result<Vec<Entry>> {
        api.get(&format!("/v1/acl/{}", self.list))?.success()?.json()
    }

    /// Fetches an entry by name, ID or ID prefix.
    pub(super) fn find(self, api: &Api, name: &Name<'_>) -> Result<Entry> {
        let (path, given) = match name {
            Name::Name(name) => (format!("name/{}", escape(name)), *name),
            Name::Id(id) if id.len() >= ID_LEN => (escape(id), *id),
            Name::Id(prefix) => (self.complete_id(api, prefix)?, *prefix),
        };
        let reply = api.get(&format!("/v1/acl/{}/{path}", self.name))?;
        if [StatusCode::NOT_FOUND, StatusCode::FORBIDDEN].contains(&reply.status) {
            // Consul responds alike to a missing entry and to an invalid token. Fetching the list
            // fails only for the invalid token.
            self.entries(api)?;
            let Kind { name, list, .. } = self;
            let advice = format!("`remora acl {name} list` lists the {list}");
            return Err(anyhow!("there is no {name} {given:?}; {advice}").into());
        }
        reply.success()?.json()
    }

    fn complete_id(self, api: &Api, prefix: &str) -> Result<String> {
        let entries = self.entries(api)?;
        let ids = entries.iter().filter_map(|entry| entry.get(self.id)?.as_str());
        let found: Vec<&str> = ids.filter(|id| id.starts_with(prefix)).collect();
        match found.as_slice() {
            [id] => Ok((*id).to_owned()),
            [] => Err(anyhow!("no {} has an ID that begins with {prefix:?}", self.name).into()),
            more => {
                let (count, name) = (more.len(), self.name);
                let why = anyhow!("{count} {name} IDs begin with {prefix:?}: use a longer prefix");
                Err(CliError::usage(why))
            }
        }
    }

    pub(super) fn read(self, common: &CommonArgs, name: &Name<'_>) -> Result {
        show(common, &self.find(&common.api.open()?, name)?)
    }

    pub(super) fn create(self, common: &CommonArgs, api: &Api, entry: &Entry) -> Result {
        let body = serde_json::to_vec(entry)?;
        show(common, &api.put(&format!("/v1/acl/{}", self.name), body)?.success()?.json()?)
    }

    /// Replaces the fields that `changes` has, and keeps the others.
    pub(super) fn update(
        self,
        common: &CommonArgs,
        api: &Api,
        name: &Name<'_>,
        changes: Entry,
    ) -> Result {
        let mut entry = self.find(api, name)?;
        let path = format!("/v1/acl/{}/{}", self.name, self.id_of(&entry));
        entry.extend(changes);
        show(common, &api.put(&path, serde_json::to_vec(&entry)?)?.success()?.json()?)
    }

    pub(super) fn delete(self, common: &CommonArgs, name: &Name<'_>) -> Result {
        let api = common.api.open()?;
        let entry = self.find(&api, name)?;
        let id = self.id_of(&entry);
        api.delete(&format!("/v1/acl/{}/{id}", self.name))?.success()?;
        if common.output.json {
            return output::print_json(&serde_json::json!({ "deleted": id }));
        }
        let name = entry.get("Name").map(|name| format!(" ({})", printable(&text(name))));
        output::print(&format!("deleted {} {id}{}", self.name, name.unwrap_or_default()))
    }

    pub(super) fn id_of(self, entry: &Entry) -> String {
        entry.get(self.id).and_then(Value::as_str).unwrap_or_default().to_owned()
    }
}

pub(super) fn show(common: &CommonArgs, entry: &Entry) -> Result {
    if common.output.json { output::print_json(entry) } else { output::print(&format_entry(entry)) }
}

/// Formats an entry with one field per line, followed by its rules.
fn format_entry(entry: &Entry) -> String {
    let fields = entry.iter().filter(|(name, _)| !HIDDEN.contains(&name.as_str()));
    let fields: Vec<_> = fields.map(|(name, value)| (name, text(value))).collect();
    let fields: Vec<_> = fields.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or_default() + 1;
    let line = |(name, value): &(&String, String)| format!("{:width$} {value}", format!("{name}:"));
    let mut lines: Vec<String> = fields.iter().map(line).collect();
    if let Some(rules) = entry.get("Rules").and_then(Value::as_str) {
        lines.push("Rules:".to_owned());
        let rules = rules.trim().replace('\t', "    ");
        lines.extend(rules.lines().map(|line| format!("  {}", printable(line))));
    }
    lines.join("\n")
}

/// Formats a value on one line. A link to another entry is shown by its name.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => printable(text),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            let names = ["Name", "ServiceName", "NodeName", "ID"];
            names.iter().find_map(|name| fields.get(*name)).map(text).unwrap_or_default()
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_entry_is_printed_as_fields_and_rules() {
        let entry = json!({
            "ID": "1", "Name": "shop", "Description": "", "Hash": "x", "CreateIndex": 3,
            "Policies": [{ "ID": "2", "Name": "a" }, { "ID": "3", "Name": "b" }],
            "ServiceIdentities": [{ "ServiceName": "web" }], "Datacenters": null,
            "Rules": "key \"a\" {\n\tpolicy = \"read\"\n}\n",
        });
        let page = format_entry(entry.as_object().expect("an object"));
        let lines: Vec<&str> = page.lines().collect();
        let expected = [
            "ID:                1",
            "Name:              shop",
            "Policies:          a, b",
            "ServiceIdentities: web",
            "Rules:",
            "  key \"a\" {",
            "      policy = \"read\"",
            "  }",
        ];
        assert_eq!(lines, expected, "{page}");
    }
}
