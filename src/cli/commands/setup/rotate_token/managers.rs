//! Finds the management tokens: those with `acl = "write"`, which can give themselves any right.

use serde_json::Value;

use remora_access::{Level, MANAGEMENT, Resource, Template, parse_rules};
use remora_client::{Client, Object, ObjectKind};

use super::text;
use crate::cli::Result;

/// The policies, with their rules, and the roles of a cluster.
pub(super) struct Definitions {
    policies: Vec<Object>,
    roles: Vec<Object>,
}

impl Definitions {
    pub(super) async fn read(api: &Client) -> Result<Definitions> {
        let mut policies = Vec::new();
        // The list omits the rules.
        for policy in api.objects(ObjectKind::Policy).await? {
            policies.push(api.object(ObjectKind::Policy, text(&policy, "ID")).await?);
        }
        Ok(Definitions { policies, roles: api.objects(ObjectKind::Role).await? })
    }

    pub(super) fn is_management(&self, token: &Object) -> bool {
        let roles = self.roles.iter().filter(|role| is_linked(token, "Roles", role));
        let mut levels = Vec::new();
        for holder in roles.chain([token]) {
            let policies = self.policies.iter().filter(|row| is_linked(holder, "Policies", row));
            levels.extend(policies.filter_map(policy_level));
            levels.extend(links(holder, "TemplatedPolicies").filter_map(template_level));
        }
        levels.contains(&Level::Write) && !levels.contains(&Level::Deny)
    }
}

fn links<'a>(holder: &'a Object, field: &str) -> std::slice::Iter<'a, Value> {
    holder.get(field).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default().iter()
}

fn is_linked(holder: &Object, field: &str, target: &Object) -> bool {
    links(holder, field).any(|link| link["ID"].as_str() == Some(text(target, "ID")))
}

fn policy_level(policy: &Object) -> Option<Level> {
    if text(policy, "ID") == MANAGEMENT.to_string() {
        return Some(Level::Write);
    }
    acl_level(text(policy, "Rules"))
}

fn template_level(link: &Value) -> Option<Level> {
    acl_level(&Template::named(link["TemplateName"].as_str()?)?.text("name"))
}

fn acl_level(rules: &str) -> Option<Level> {
    parse_rules(rules).ok()?.find(Resource::Acl, b"").map(|(_, level)| level)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: Value) -> Object {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_token_is_a_management_token_by_its_effective_right() {
        let management = json!({ "ID": MANAGEMENT.to_string() });
        let mut policies = vec![object(management.clone())];
        for level in ["write", "read", "deny"] {
            policies.push(object(json!({ "ID": level, "Rules": format!("acl = \"{level}\"") })));
        }
        let roles = vec![
            object(json!({ "ID": "admins", "Policies": [management] })),
            object(json!({ "ID": "auditors", "Policies": [{ "ID": "read" }] })),
        ];
        let definitions = Definitions { policies, roles };
        for (token, expected) in [
            (json!({ "Policies": [management] }), true),
            (json!({ "Policies": [{ "ID": "read" }, { "ID": "write" }] }), true),
            (json!({ "Roles": [{ "ID": "admins" }] }), true),
            (json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/nomad-server" }] }), true),
            (json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }] }), false),
            (json!({ "Roles": [{ "ID": "auditors" }] }), false),
            (json!({ "Policies": [{ "ID": "write" }, { "ID": "deny" }] }), false),
            (json!({ "Policies": null }), false),
        ] {
            assert_eq!(definitions.is_management(&object(token.clone())), expected, "{token}");
        }
    }
}
