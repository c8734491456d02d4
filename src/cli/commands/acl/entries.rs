//! Operations that tokens, policies and roles share: list, find, create, update, delete and print.

use anyhow::anyhow;
use http::StatusCode;
use serde_json::Value;

use remora_client::{Client, Object, ObjectKind};
use remora_text::printable;

use crate::cli::console::output::{self, CommonArgs};
use crate::cli::{CliError, Result};

/// Length of a full ID.
const ID_LEN: usize = 36;
/// Fields that are left out of an entry's field list. `Rules` is printed separately.
const HIDDEN: [&str; 4] = ["Hash", "CreateIndex", "ModifyIndex", "Rules"];

/// A kind of ACL entry: token, policy or role.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    pub(super) object: ObjectKind,
    /// The columns of the list: fields of the API.
    pub(super) columns: &'static [&'static str],
}

/// The way in which the command line identifies an entry.
pub(super) enum Name<'a> {
    /// An ID or a prefix of one.
    Id(&'a str),
    Name(&'a str),
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        self.object.words().0
    }

    pub(super) fn plural(self) -> &'static str {
        self.object.words().1
    }

    pub(super) async fn list(self, common: &CommonArgs) -> Result {
        let entries = common.api.open()?.objects(self.object).await?;
        if common.output.json {
            return output::print_json(&entries);
        }
        let cell = |entry: &Object, column: &&str| entry.get(*column).map(text).unwrap_or_default();
        let row = |entry: &Object| self.columns.iter().map(|column| cell(entry, column)).collect();
        let titles = self.columns.iter().map(|column| column.to_uppercase()).collect();
        output::print(&output::rows(titles, entries.iter().map(row).collect()))
    }

    /// Fetches an entry by name, ID or ID prefix.
    pub(super) async fn find(self, api: &Client, name: &Name<'_>) -> Result<Object> {
        let (found, given) = match *name {
            Name::Name(name) => (api.object_named(self.object, name).await, name),
            Name::Id(id) if id.len() >= ID_LEN => (api.object(self.object, id).await, id),
            Name::Id(prefix) => {
                (api.object(self.object, &self.complete_id(api, prefix).await?).await, prefix)
            }
        };
        if let Err(error) = &found
            && let Some(StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) = error.status()
        {
            // Consul responds alike to a missing entry and to an invalid token. Fetching the list
            // fails only for the invalid token.
            api.objects(self.object).await?;
            let (name, plural) = self.object.words();
            let advice = format!("`remora acl {name} list` lists the {plural}");
            return Err(anyhow!("there is no {name} {given:?}; {advice}").into());
        }
        Ok(found?)
    }

    async fn complete_id(self, api: &Client, prefix: &str) -> Result<String> {
        let entries = api.objects(self.object).await?;
        let ids = entries.iter().filter_map(|entry| self.object.id_of(entry));
        let found: Vec<&str> = ids.filter(|id| id.starts_with(prefix)).collect();
        match found.as_slice() {
            [id] => Ok((*id).to_owned()),
            [] => Err(anyhow!("no {} has an ID that begins with {prefix:?}", self.name()).into()),
            more => {
                let (count, name) = (more.len(), self.name());
                let why = anyhow!("{count} {name} IDs begin with {prefix:?}: use a longer prefix");
                Err(CliError::usage(why))
            }
        }
    }

    pub(super) async fn read(self, common: &CommonArgs, name: &Name<'_>) -> Result {
        show(common, &self.find(&common.api.open()?, name).await?)
    }

    pub(super) async fn create(self, common: &CommonArgs, api: &Client, entry: &Object) -> Result {
        show(common, &api.create_object(self.object, entry).await?)
    }

    /// Replaces the fields that `changes` has, and keeps the others.
    pub(super) async fn update(
        self,
        common: &CommonArgs,
        api: &Client,
        name: &Name<'_>,
        changes: Object,
    ) -> Result {
        let mut entry = self.find(api, name).await?;
        let id = self.id_of(&entry);
        entry.extend(changes);
        show(common, &api.update_object(self.object, &id, &entry).await?)
    }

    pub(super) async fn delete(self, common: &CommonArgs, name: &Name<'_>) -> Result {
        let api = common.api.open()?;
        let entry = self.find(&api, name).await?;
        let id = self.id_of(&entry);
        api.delete_object(self.object, &id).await?;
        let name = entry.get("Name").map(|name| format!(" ({})", printable(&text(name))));
        let report = format!("deleted {} {id}{}", self.name(), name.unwrap_or_default());
        common.output.print(&serde_json::json!({ "deleted": id }), &report)
    }

    pub(super) fn id_of(self, entry: &Object) -> String {
        self.object.id_of(entry).unwrap_or_default().to_owned()
    }
}

pub(super) fn show(common: &CommonArgs, entry: &Object) -> Result {
    if common.output.json { output::print_json(entry) } else { output::print(&format_entry(entry)) }
}

/// Formats an entry with one field per line, followed by its rules.
fn format_entry(entry: &Object) -> String {
    let fields = entry.iter().filter(|(name, _)| !HIDDEN.contains(&name.as_str()));
    let fields = fields.map(|(name, value)| (name, text(value)));
    let fields: Vec<_> = fields.filter(|(_, value)| !value.is_empty()).collect();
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
