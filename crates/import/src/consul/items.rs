//! ACL objects and prepared queries in one form, and the decision how to write each.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::target::field;

pub(super) use remora_client::ObjectKind as Kind;

/// The accessor of the anonymous token.
pub(super) const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
/// The ids of the policies that both sides have built in, whatever their names.
pub(super) const BUILTIN: [&str; 2] =
    ["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"];
pub(super) const LINKS: [&str; 5] =
    ["Policies", "Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies"];
/// The fields of a token that an update cannot change.
const IMMUTABLE: [&str; 4] = ["SecretID", "ExpirationTime", "Local", "AuthMethod"];

const DEFAULT_NAME_FORMAT: &str = "${auth_method_type}-${auth_method_name}";

/// Consul's releases write a template's variable as `name` or `Name`, and a missing one in three ways.
fn normalize_variables(object: &mut Map<String, Value>, field: &str) {
    let Some(Value::Object(variables)) = object.remove(field) else { return };
    let given = variables.into_iter().filter(|(_, value)| !is_blank(value));
    let given: Value = given.map(|(name, value)| (name.to_lowercase(), value)).collect();
    object.extend((!is_blank(&given)).then(|| (field.to_owned(), given)));
}

/// Has no `Debug`, because it holds secrets.
#[derive(Clone, PartialEq)]
pub(super) struct Item {
    pub(super) kind: Kind,
    pub(super) id: String,
    /// The fields to write, without the id. Links are by name, since ids may differ.
    pub(super) body: Map<String, Value>,
    /// The ids of the linked policies and roles, by list and name.
    link_ids: BTreeMap<(&'static str, String), String>,
    /// The links that `unlink` has taken out of the body, each with its list.
    dropped_links: Vec<(&'static str, Value)>,
    /// The index at which it was created or last updated.
    pub(super) modified: u64,
}

impl Item {
    pub(super) fn new(kind: Kind, json: Value) -> Item {
        let mut body = match json {
            Value::Object(body) => body,
            _ => Map::new(),
        };
        let id = kind.id_of(&body).unwrap_or_default().to_owned();
        let modified = modify_index(&body);
        let derived = ["ID", "AccessorID", "Hash", "CreateTime", "CreateIndex", "ModifyIndex"];
        let editions = ["Namespace", "Partition", "AuthMethodNamespace", "Legacy"];
        body.retain(|name, value| {
            let name = name.as_str();
            !derived.contains(&name) && !editions.contains(&name) && !is_blank(value)
        });
        if let Some(Value::Object(service)) = body.get_mut("Service") {
            service.retain(|name, _| !editions.contains(&name.as_str()));
        }
        normalize_variables(&mut body, "BindVars");
        body.retain(|name, value| name != "TokenNameFormat" || value != DEFAULT_NAME_FORMAT);
        let mut link_ids = BTreeMap::new();
        for list in LINKS {
            let Some(Value::Array(links)) = body.get_mut(list) else { continue };
            link_ids.extend(links.iter().filter_map(|link| {
                Some(((list, link["Name"].as_str()?.to_owned()), link["ID"].as_str()?.to_owned()))
            }));
            for link in links.iter_mut().filter_map(Value::as_object_mut) {
                let is_builtin = link.get("ID").is_some_and(|id| BUILTIN.iter().any(|b| id == b));
                link.remove(if is_builtin { "Name" } else { "ID" });
                link.retain(|name, value| name != "TemplateID" && !is_blank(value));
                normalize_variables(link, "TemplateVariables");
            }
            links.sort_by_cached_key(Value::to_string);
        }
        if let Some(Value::String(time)) = body.get_mut("ExpirationTime")
            && let Some(parsed) = remora_consul::parse_rfc3339(time)
        {
            *time = humantime::format_rfc3339_nanos(parsed).to_string();
        }
        Item { kind, id, body, link_ids, dropped_links: Vec::new(), modified }
    }

    /// Removes the link to a policy or role from what is written and compared.
    pub(super) fn unlink(&mut self, item: &Item) {
        let list = if item.kind == Kind::Policy { "Policies" } else { "Roles" };
        let Some(Value::Array(links)) = self.body.get_mut(list) else { return };
        let dropped = links.extract_if(.., |link| text_at(link, "/Name") == item.text("Name"));
        self.dropped_links.extend(dropped.map(|link| (list, link)));
    }

    /// Returns the body with links by id, which neither `unlink` nor the renaming of a policy or role
    /// changes.
    pub(super) fn linked_by_id(&self) -> Map<String, Value> {
        let mut body = self.body.clone();
        for list in LINKS {
            let Some(Value::Array(links)) = body.get_mut(list) else { continue };
            let dropped = self.dropped_links.iter().filter(|(of, _)| *of == list);
            links.extend(dropped.map(|(_, link)| link.clone()));
            for link in links.iter_mut() {
                if let Some(id) = self.link_ids.get(&(list, text_at(link, "/Name").to_owned())) {
                    *link = id.as_str().into();
                }
            }
            links.sort_by_cached_key(Value::to_string);
        }
        body
    }

    /// Gives links the names that their policies and roles have among `items`. The lists are read
    /// one after the other, and a rename in between would leave a link that leads nowhere.
    pub(super) fn align_links(items: &mut [Item]) {
        let mut names: BTreeMap<(&str, String), String> = BTreeMap::new();
        for item in items.iter() {
            let list = match item.kind {
                Kind::Policy => "Policies",
                Kind::Role => "Roles",
                _ => continue,
            };
            names.insert((list, item.id.clone()), item.text("Name").to_owned());
        }
        for item in items {
            let old_ids = std::mem::take(&mut item.link_ids);
            for list in LINKS {
                let Some(Value::Array(links)) = item.body.get_mut(list) else { continue };
                for name in links.iter_mut().filter_map(|link| link.get_mut("Name")) {
                    let old_name = name.as_str().unwrap_or_default().to_owned();
                    let id = old_ids.get(&(list, old_name));
                    if let Some(listed) = id.and_then(|id| names.get(&(list, id.clone()))) {
                        *name = listed.as_str().into();
                    }
                }
                links.sort_by_cached_key(Value::to_string);
            }
            for ((list, name), id) in old_ids {
                let name = names.get(&(list, id.clone())).cloned().unwrap_or(name);
                item.link_ids.insert((list, name), id);
            }
        }
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.body.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn list(&self, name: &str) -> &[Value] {
        self.body.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Returns the body that creates the item under its id.
    pub(super) fn with_id(&self) -> Map<String, Value> {
        let mut body = self.body.clone();
        body.insert(self.kind.id_field().to_owned(), self.id.as_str().into());
        body
    }

    /// Returns the name for messages, which never has a secret.
    pub(super) fn label(&self) -> String {
        let word = self.kind.words().0;
        match (self.text("Name"), self.text("Description")) {
            ("", "") => format!("{word} {}", self.id),
            ("", description) => format!("{word} {} ({description})", self.id),
            (name, _) if self.kind == Kind::Token => format!("{word} {} ({name})", self.id),
            (name, _) => format!("{word} {name}"),
        }
    }

    /// Returns true if this token or role has a direct link to the policy or role.
    pub(super) fn links(&self, item: &Item) -> bool {
        let links = match item.kind {
            Kind::Policy => self.list("Policies"),
            Kind::Role => self.list("Roles"),
            _ => return false,
        };
        let name = item.text("Name");
        links.iter().any(|link| field(link, "/Name") == name || field(link, "/ID") == &item.id)
    }

    /// Returns a token's roles among `items`, and the policies of the token and of those roles.
    pub(super) fn linked<'a>(&self, items: &'a [Item]) -> Vec<&'a Item> {
        let of_kind = |kind| items.iter().filter(move |item| item.kind == kind);
        let roles: Vec<_> = of_kind(Kind::Role).filter(|role| self.links(role)).collect();
        let policies = of_kind(Kind::Policy)
            .filter(|policy| roles.iter().copied().chain([self]).any(|owner| owner.links(policy)));
        policies.chain(roles.iter().copied()).collect()
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.kind == Kind::Token && self.id == ANONYMOUS
    }

    /// Returns whether other items can link to this one.
    pub(super) fn is_linkable(&self) -> bool {
        matches!(self.kind, Kind::Policy | Kind::Role)
    }

    /// Returns false for a query that runs with its caller's token.
    pub(super) fn grants_rights(&self) -> bool {
        self.kind != Kind::Query || self.lends_token()
    }

    /// Returns whether this is a query that runs with a token of its own.
    pub(super) fn lends_token(&self) -> bool {
        !self.text("Token").is_empty()
    }

    pub(super) fn is_builtin(&self) -> bool {
        self.kind == Kind::Policy && BUILTIN.contains(&self.id.as_str())
    }

    /// Returns what is unique among the items of a kind, besides the id.
    fn second_key(&self) -> Option<String> {
        let key = match self.kind {
            Kind::Token => self.text("SecretID").to_owned(),
            _ => self.text("Name").to_ascii_lowercase(),
        };
        Some(key).filter(|key| !key.is_empty())
    }

    /// Returns the fields that both sides report alike, without those in `ignored`.
    fn content(&self, ignored: &[&str]) -> Value {
        let mut body = self.body.clone();
        body.retain(|name, _| !ignored.contains(&name.as_str()));
        // Remora keeps only a digest of a query's token.
        if let Some(token) = body.get_mut("Token") {
            *token = Value::Bool(true);
        }
        without_blanks(Value::Object(body))
    }
}

/// Returns 0 for the response to the write of a query, which has no index.
pub(super) fn modify_index(object: &Map<String, Value>) -> u64 {
    object.get("ModifyIndex").and_then(Value::as_u64).unwrap_or(0)
}

/// Returns whether a value is Go's zero value, which releases of Consul omit or not.
pub(super) fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

fn without_blanks(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let fields = fields.into_iter().map(|(name, value)| {
        // In a filter by metadata, an empty value is a condition.
        let value = if name.ends_with("Meta") { value } else { without_blanks(value) };
        (name, value)
    });
    fields.filter(|(_, value)| !is_blank(value)).collect()
}

/// How an item gets into Remora. An id is that of Remora's item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Keep(String),
    Create,
    /// Updates the anonymous token while it has no links, which overwrites nothing.
    Fill,
    Update(String),
    /// Deletes and creates, for a field that cannot change.
    Replace(String),
}

/// Remora's items, by id and by name or secret.
pub(super) struct Present<'a> {
    by_id: BTreeMap<(Kind, &'a str), &'a Item>,
    by_second_key: BTreeMap<(Kind, String), &'a Item>,
}

impl<'a> Present<'a> {
    pub(super) fn new(items: &'a [Item]) -> Present<'a> {
        let second = |item: &'a Item| Some(((item.kind, item.second_key()?), item));
        Present {
            by_id: items.iter().map(|item| ((item.kind, item.id.as_str()), item)).collect(),
            by_second_key: items.iter().filter_map(second).collect(),
        }
    }

    pub(super) fn find(&self, item: &Item) -> Option<&'a Item> {
        let by_id = self.by_id.get(&(item.kind, item.id.as_str()));
        by_id.copied().or_else(|| self.namesake(item))
    }

    pub(super) fn has_id(&self, kind: Kind, id: &str) -> bool {
        self.by_id.contains_key(&(kind, id))
    }

    /// Returns the item with the same name or secret, whatever its id.
    pub(super) fn namesake(&self, item: &Item) -> Option<&'a Item> {
        self.by_second_key.get(&(item.kind, item.second_key()?)).copied()
    }

    pub(super) fn action(&self, item: &Item) -> Action {
        let Some(old) = self.find(item) else { return Action::Create };
        let id = old.id.clone();
        let is_moved = old.id != item.id && matches!(item.kind, Kind::Token | Kind::Query);
        // Remora may have been bootstrapped with the secret of Consul's management token.
        let is_same_token = is_moved && item.kind == Kind::Token;
        let ignored: &[&str] = if is_same_token { &["Description"] } else { &[] };
        let is_fixed = |name: &&str| item.body.get(*name) != old.body.get(*name);
        if item.content(ignored) == old.content(ignored) && (is_same_token || !is_moved) {
            Action::Keep(id)
        } else if old.is_anonymous() && LINKS.iter().all(|list| old.list(list).is_empty()) {
            Action::Fill
        } else if is_moved || IMMUTABLE.iter().any(is_fixed) {
            Action::Replace(id)
        } else {
            Action::Update(id)
        }
    }
}

/// Returns the text at a JSON pointer, or an empty one.
pub(super) fn text_at<'a>(value: &'a Value, pointer: &str) -> &'a str {
    field(value, pointer).as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rename_between_two_lists_leaves_no_dangling_link() {
        for (kind, list) in [(Kind::Policy, "Policies"), (Kind::Role, "Roles")] {
            let token = |name: &str| {
                let links = json!([{ "ID": "1", "Name": name }, { "ID": "2", "Name": "other" }]);
                Item::new(Kind::Token, json!({ "AccessorID": "t", list: links }))
            };
            let mut items = [Item::new(kind, json!({ "ID": "1", "Name": "was" })), token("new")];
            Item::align_links(&mut items);
            assert_eq!(items[1].body, token("was").body);
            assert_eq!(items[1].linked_by_id(), token("new").linked_by_id());
        }
    }

    #[test]
    fn only_other_content_is_overwritten_and_fixed_fields_need_a_new_item() {
        let token = |id: &str, secret: &str, policy: &str, ends: &str| {
            let links = json!([{ "ID": secret, "Name": policy }]);
            let fields = json!({
                "AccessorID": id, "SecretID": secret, "Policies": links, "ExpirationTime": ends,
                "Description": id, "Hash": ends,
            });
            Item::new(Kind::Token, fields)
        };
        let noon = "2030-01-01T12:00:00Z";
        let items = [token("a", "s", "p", noon)];
        let present = Present::new(&items);
        let id = || "a".to_owned();
        for (item, action) in [
            (token("a", "s", "p", "2030-01-01T14:00:00+02:00"), Action::Keep(id())),
            (token("b", "s", "p", noon), Action::Keep(id())),
            (token("b", "s", "q", noon), Action::Replace(id())),
            (token("b", "t", "p", noon), Action::Create),
            (token("a", "s", "q", noon), Action::Update(id())),
            (token("a", "t", "p", noon), Action::Replace(id())),
            (token("a", "s", "p", ""), Action::Replace(id())),
        ] {
            assert_eq!(present.action(&item), action, "{:?}", item.body);
        }
    }
}
