//! Decides which items can be copied without giving any token a right that it lacks in Consul.
//!
//! A link may be dropped only if it has no effect in Consul. Any other link can restrict, since a
//! rule may deny, so an item with a link that cannot be copied is left out as a whole.

use std::collections::BTreeSet;

use serde_json::Value;

use remora_access::{check_rules, parse_rules};
use remora_model::limits;

use super::super::items::{Item, Kind, LINKS, text_at};
use super::super::target::field;

#[derive(Default)]
pub(super) struct Selection {
    pub(super) copied: Vec<Item>,
    /// Each with the reason.
    pub(super) left_out: Vec<(Item, String)>,
}

/// Where a policy or identity has an effect.
#[derive(PartialEq)]
enum Effect {
    Both,
    NotInConsul,
    OnlyInConsul,
}

struct Selector<'a> {
    source: &'a str,
    target: &'a str,
    /// The names of the policies that have no effect in Consul's datacenter.
    ineffective: BTreeSet<String>,
    /// The policies, roles and auth methods that cannot be copied, by name.
    blocked: BTreeSet<(Kind, String)>,
}

/// `source` and `target` are the names of the two datacenters.
pub(super) fn select(mut items: Vec<Item>, source: &str, target: &str) -> Selection {
    items.retain(|item| !item.is_builtin());
    items.sort_by_key(|item| item.kind);
    let rules: Vec<Item> = items.iter().filter(|item| item.kind == Kind::Rule).cloned().collect();
    let mut selector =
        Selector { source, target, ineffective: BTreeSet::new(), blocked: BTreeSet::new() };
    let mut selection = Selection::default();
    for mut item in items {
        let name = item.text("Name").to_owned();
        if item.kind == Kind::Policy
            && selector.effect(item.list("Datacenters")) == Effect::NotInConsul
        {
            selector.ineffective.insert(name);
            selection.left_out.push((item, "it applies only in other datacenters".to_owned()));
        } else if let Err(reason) = selector.check(&mut item, &rules) {
            selector.blocked.insert((item.kind, name));
            selection.left_out.push((item, reason));
        } else {
            selection.copied.push(item);
        }
    }
    selection
}

impl Selector<'_> {
    fn effect(&self, datacenters: &[Value]) -> Effect {
        let has = |name: &str| datacenters.is_empty() || datacenters.iter().any(|of| of == name);
        if !has(self.source) {
            Effect::NotInConsul
        } else if has(self.target) {
            Effect::Both
        } else {
            Effect::OnlyInConsul
        }
    }

    fn other_name(&self) -> String {
        format!(
            "it is limited to the datacenter {}: set Remora's `datacenter` to that",
            self.source
        )
    }

    /// Returns why an item cannot be copied. Drops its links that have no effect.
    fn check(&self, item: &mut Item, rules: &[Item]) -> Result<(), String> {
        if item.text("Description").len() > limits::ACL_DESCRIPTION {
            return Err(format!("its description exceeds {} bytes", limits::ACL_DESCRIPTION));
        }
        self.require(Kind::Method, item.text("AuthMethod"))?;
        match item.kind {
            Kind::Policy if self.effect(item.list("Datacenters")) == Effect::OnlyInConsul => {
                Err(self.other_name())
            }
            Kind::Policy => check_policy(item.text("Rules")),
            Kind::Token if item.body.contains_key("Rules") => {
                Err("its legacy rules mix two syntaxes: upgrade the token in Consul".to_owned())
            }
            Kind::Role | Kind::Token => self.check_links(item),
            Kind::Method if item.text("Type") != "jwt" => {
                Err("Remora has only auth methods of the type jwt".to_owned())
            }
            Kind::Method => {
                let mut own = rules.iter().filter(|rule| rule.text("AuthMethod") == item.id);
                own.try_for_each(|rule| self.check_binding(rule))
            }
            Kind::Query if item.body.contains_key("Session") => {
                Err("it ends with its session, which stays in Consul".to_owned())
            }
            Kind::Query if item.body.get("Service").is_some_and(|it| it["Connect"] == true) => {
                Err("it selects instances of the service mesh, which Remora lacks".to_owned())
            }
            Kind::Rule | Kind::Query => Ok(()),
        }
    }

    fn require(&self, kind: Kind, name: &str) -> Result<(), String> {
        if self.blocked.contains(&(kind, name.to_owned())) {
            return Err(format!(
                "it depends on the {} {name}, which is not copied",
                kind.words().0
            ));
        }
        Ok(())
    }

    fn check_links(&self, item: &mut Item) -> Result<(), String> {
        if item.body.contains_key("TemplatedPolicies") {
            return Err("Remora has no templated policies".to_owned());
        }
        if let Some(list) = LINKS.iter().find(|list| item.list(list).len() > limits::ACL_LINKS) {
            return Err(format!("it has more than {} {list}", limits::ACL_LINKS));
        }
        for (list, kind) in [("Policies", Kind::Policy), ("Roles", Kind::Role)] {
            item.list(list)
                .iter()
                .try_for_each(|link| self.require(kind, text_at(link, "/Name")))?;
        }
        if let Some(Value::Array(links)) = item.body.get_mut("Policies") {
            links.retain(|link| !self.ineffective.contains(text_at(link, "/Name")));
        }
        let effect = |identity: &Value| match (
            field(identity, "/Datacenters"),
            identity.get("Datacenter"),
        ) {
            (Value::Array(datacenters), _) => self.effect(datacenters),
            (_, datacenter) => self.effect(datacenter.map_or(&[], std::slice::from_ref)),
        };
        for list in ["ServiceIdentities", "NodeIdentities"] {
            let Some(Value::Array(identities)) = item.body.get_mut(list) else { continue };
            identities.retain(|identity| effect(identity) != Effect::NotInConsul);
            if identities.iter().any(|identity| effect(identity) == Effect::OnlyInConsul) {
                return Err(self.other_name());
            }
        }
        Ok(())
    }

    /// Fails if a login could be bound to a role or policy that is not copied.
    fn check_binding(&self, rule: &Item) -> Result<(), String> {
        let kind = match rule.text("BindType") {
            "role" => Kind::Role,
            "policy" => Kind::Policy,
            "service" | "node" => return Ok(()),
            other => return Err(format!("Remora has no binding rules of the type {other}")),
        };
        let pattern = rule.text("BindName");
        let matches = |name: &str| match pattern.split_once("${") {
            Some((prefix, _)) => name.starts_with(prefix),
            None => name == pattern,
        };
        let mut bound = self.blocked.iter().filter(|(of, name)| *of == kind && matches(name));
        bound.try_for_each(|(_, name)| self.require(kind, name))
    }
}

fn check_policy(rules: &str) -> Result<(), String> {
    if rules.len() > limits::ACL_RULES {
        return Err(format!("its rules exceed {} bytes", limits::ACL_RULES));
    }
    let checked = parse_rules(rules).and_then(|_| check_rules(rules));
    checked.map_err(|error| format!("Remora cannot enforce its rules: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_link_is_dropped_only_if_it_has_no_effect_in_consul() {
        let policy = |name: &str, datacenters: &[&str], rules: &str| {
            let fields =
                json!({ "ID": name, "Name": name, "Datacenters": datacenters, "Rules": rules });
            Item::new(Kind::Policy, fields)
        };
        let link = |name: &str| json!([{ "Name": name }]);
        let token = |id: &str, list: &str, links: Value| {
            Item::new(Kind::Token, json!({ "AccessorID": id, list: links }))
        };
        let method =
            |name: &str, kind: &str| Item::new(Kind::Method, json!({ "Name": name, "Type": kind }));
        let binding = json!({ "ID": "rule", "AuthMethod": "binds", "BindType": "role", "BindName": "r${value.x}" });
        let items = vec![
            policy("both", &["staging", "production"], ""),
            policy("staging", &["staging"], ""),
            policy("production", &["production"], ""),
            policy("unknown", &[], "namespace \"a\" { key \"k\" { policy = \"deny\" } }"),
            Item::new(
                Kind::Role,
                json!({ "ID": "role", "Name": "role", "Policies": link("unknown") }),
            ),
            method("plain", "jwt"),
            method("binds", "jwt"),
            method("pods", "kubernetes"),
            Item::new(Kind::Rule, binding),
            token("kept", "Policies", link("both")),
            token("emptied", "Policies", link("production")),
            token(
                "no node",
                "NodeIdentities",
                json!([{ "NodeName": "n", "Datacenter": "production" }]),
            ),
            token("a", "Policies", link("staging")),
            token("b", "Roles", link("role")),
            token(
                "c",
                "ServiceIdentities",
                json!([{ "ServiceName": "s", "Datacenters": ["staging"] }]),
            ),
            token("d", "AuthMethod", json!("pods")),
            token("e", "TemplatedPolicies", json!([{ "TemplateName": "builtin/dns" }])),
        ];
        let Selection { copied, .. } = select(items, "staging", "production");
        let links = |item: &Item| item.list("Policies").len() + item.list("NodeIdentities").len();
        let copied: Vec<_> = copied.iter().map(|item| (item.id.as_str(), links(item))).collect();
        assert_eq!(
            copied,
            [("both", 0), ("plain", 0), ("kept", 1), ("emptied", 0), ("no node", 0)]
        );
    }
}
