//! Decides which items can be copied without giving any token a right that it lacks in Consul.
//!
//! A link may be dropped only if it has no effect in Consul. Any other link can restrict, since a
//! rule may deny, so an item with a link that cannot be copied is left out as a whole.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, bail, ensure};
use serde_json::Value;

use remora_consul::Rehearsal;

use super::super::items::{Item, Kind, text_at};
use super::super::target::field;
use super::logins::may_bind;

/// Why an item is left out.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Reason {
    /// The one reason that takes no right from anybody.
    #[error("it applies only in other datacenters")]
    Ineffective,
    #[error("{0}")]
    Blocked(String),
}

#[derive(Default)]
pub(super) struct Selection {
    pub(super) copied: Vec<Item>,
    pub(super) left_out: Vec<(Item, Reason)>,
    /// The label of each token that loses a right, and a sentence about that right.
    pub(super) losses: Vec<(String, String)>,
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
    rehearsal: Rehearsal,
}

/// `source` and `target` are the names of the two datacenters, and `level` is Remora's feature level.
pub(super) fn select(mut items: Vec<Item>, source: &str, target: &str, level: u32) -> Selection {
    items.retain(|item| !item.is_builtin());
    items.sort_by_key(|item| item.kind);
    let rules: Vec<Item> = items.iter().filter(|item| item.kind == Kind::Rule).cloned().collect();
    let mut selector = Selector {
        source,
        target,
        ineffective: BTreeSet::new(),
        blocked: BTreeSet::new(),
        rehearsal: Rehearsal::new(target, level),
    };
    let mut selection = Selection::default();
    for mut item in items {
        let name = item.text("Name").to_owned();
        if item.kind == Kind::Policy
            && selector.effect(item.list("Datacenters")) == Effect::NotInConsul
        {
            selector.ineffective.insert(name);
            selection.left_out.push((item, Reason::Ineffective));
        } else if let Err(reason) =
            selector.check(&mut item, &rules).and_then(|()| selector.rehearse(&item, &rules))
        {
            selector.blocked.insert((item.kind, name));
            selection.left_out.push((item, Reason::Blocked(reason.to_string())));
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

    fn other_name(&self) -> anyhow::Error {
        anyhow!(
            "it is limited to the datacenter {}: set Remora's `datacenter` to that",
            self.source
        )
    }

    /// Returns why an item cannot be copied. Drops its links that have no effect.
    fn check(&self, item: &mut Item, rules: &[Item]) -> Result<()> {
        self.require(Kind::Method, item.text("AuthMethod"))?;
        match item.kind {
            Kind::Policy if self.effect(item.list("Datacenters")) == Effect::OnlyInConsul => {
                Err(self.other_name())
            }
            Kind::Token if item.body.contains_key("Rules") => {
                bail!("its legacy rules mix two syntaxes: upgrade the token in Consul")
            }
            Kind::Role | Kind::Token => self.check_links(item),
            Kind::Method if item.text("Type") != "jwt" => {
                bail!("Remora has only auth methods of the type jwt")
            }
            Kind::Method => {
                let mut own = rules.iter().filter(|rule| rule.text("AuthMethod") == item.id);
                own.try_for_each(|rule| self.check_binding(rule))
            }
            Kind::Query if item.body.contains_key("Session") => {
                bail!("it ends with its session, which stays in Consul")
            }
            Kind::Query if item.body.get("Service").is_some_and(|it| it["Connect"] == true) => {
                bail!("it selects instances of the service mesh, which Remora lacks")
            }
            Kind::Policy | Kind::Rule | Kind::Query => Ok(()),
        }
    }

    /// Tries the write. An auth method is tried with its rules, because a login that lacks one could
    /// lack a policy that denies.
    fn rehearse(&mut self, item: &Item, rules: &[Item]) -> Result<()> {
        let rules = rules
            .iter()
            .filter(|rule| item.kind == Kind::Method && rule.text("AuthMethod") == item.id);
        for item in Some(item).filter(|item| item.kind != Kind::Rule).into_iter().chain(rules) {
            let body = Value::from(item.with_id()).to_string();
            let written = self.rehearsal.import(item.kind.routes().0, &item.id, body.as_bytes());
            written.map_err(|why| anyhow!("Remora refuses it: {why}"))?;
        }
        Ok(())
    }

    fn require(&self, kind: Kind, name: &str) -> Result<()> {
        let is_blocked = self.blocked.contains(&(kind, name.to_owned()));
        ensure!(!is_blocked, "it depends on the {} {name}, which is not copied", kind.words().0);
        Ok(())
    }

    fn check_links(&self, item: &mut Item) -> Result<()> {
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
        for list in ["ServiceIdentities", "NodeIdentities", "TemplatedPolicies"] {
            let Some(Value::Array(identities)) = item.body.get_mut(list) else { continue };
            identities.retain(|identity| effect(identity) != Effect::NotInConsul);
            if identities.iter().any(|identity| effect(identity) == Effect::OnlyInConsul) {
                return Err(self.other_name());
            }
        }
        Ok(())
    }

    /// Fails if a login could be bound to a role or policy that is not copied.
    fn check_binding(&self, rule: &Item) -> Result<()> {
        let mut bound = self.blocked.iter().filter(|(kind, name)| may_bind(rule, *kind, name));
        bound.try_for_each(|(kind, name)| self.require(*kind, name))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_link_is_dropped_only_if_it_has_no_effect_in_consul() {
        let policy = |name: &str, datacenters: &[&str], rules: &str| {
            let fields = json!({ "Name": name, "Datacenters": datacenters, "Rules": rules });
            Item::new(Kind::Policy, fields)
        };
        let link = |name: &str| json!([{ "Name": name }]);
        let token = |id: &str, list: &str, links: Value| {
            Item::new(Kind::Token, json!({ "Name": id, "SecretID": id, list: links }))
        };
        let method = |name: &str, kind: &str| {
            Item::new(
                Kind::Method,
                json!({ "Name": name, "Type": kind, "Config": { "JWKSURL": "https://sso.example" } }),
            )
        };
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
            token("f", "TemplatedPolicies", json!([{ "TemplateName": "builtin/later" }])),
            token("g", "LaterField", json!(1)),
            policy("a/b/c", &[], ""),
        ];
        let Selection { copied, .. } = select(items, "staging", "production", 5);
        let links = |item: &Item| item.list("Policies").len() + item.list("NodeIdentities").len();
        let copied: Vec<_> = copied.iter().map(|item| (item.text("Name"), links(item))).collect();
        assert_eq!(
            copied,
            [("both", 0), ("plain", 0), ("kept", 1), ("emptied", 0), ("no node", 0), ("e", 0)]
        );
    }
}
