//! Applies binding rules, which map a login's claims to roles, policies and identities.

use std::collections::BTreeSet;

use crate::access::{Acl, BindType, BindingRule, Links, NodeIdentity, ServiceIdentity, is_name};
use crate::filter::{Row, parse, typecheck};
use crate::model::AclId;
use crate::state::interpolation::{Piece, fill, pieces};

use super::claims::{Claims, FIELDS};
use super::config::Config;

/// The links and roles that a login's token gets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Binding {
    pub links: Links,
    pub roles: Vec<AclId>,
}

/// Applies the rules of `method` to the claims of a login. Returns `None` if no rule matches, or if
/// none of the roles and policies that the matching rules name exists.
pub fn bind(
    acl: &Acl,
    method: &str,
    claims: &Claims,
    datacenter: &str,
) -> Result<Option<Binding>, String> {
    let rules = acl.auth_methods().rules().filter(|rule| *rule.method == *method);
    let mut names = BTreeSet::new();
    for rule in rules.filter(|rule| fits(&rule.selector, claims)) {
        names.insert((rule.bind_type.word(), computed(rule, claims)?));
    }
    let mut binding = Binding::default();
    for (kind, name) in names {
        let links = &mut binding.links;
        match BindType::of(kind) {
            Some(BindType::Service) => {
                let datacenters = Vec::new();
                links.services.push(ServiceIdentity { name: name.into(), datacenters });
            }
            Some(BindType::Node) => {
                let datacenter = datacenter.to_owned();
                links.nodes.push(NodeIdentity { name: name.into(), datacenter });
            }
            Some(BindType::Role) => binding.roles.extend(acl.role_named(&name).map(|role| role.id)),
            Some(BindType::Policy) => {
                links.policies.extend(acl.policy_named(&name).map(|policy| policy.id));
            }
            None => {}
        }
    }
    Ok((binding != Binding::default()).then_some(binding))
}

/// Returns whether a selector matches the claims. Selectors are validated before they are stored.
/// If another release accepted one that this release cannot parse, it matches no login.
fn fits(selector: &str, claims: &dyn Row) -> bool {
    if selector.is_empty() {
        return true;
    }
    let checked = parse(selector).and_then(|tree| typecheck(&tree, FIELDS));
    checked.is_ok_and(|question| question.holds(claims))
}

/// Returns the name that a rule binds to. Names of services and nodes are lowercased, those of
/// roles and policies are not.
fn computed(rule: &BindingRule, claims: &Claims) -> Result<String, String> {
    let (kind, word) = (rule.bind_type, rule.bind_type.word());
    let read = pieces(&rule.bind_name, |name| Ok(name.trim().to_owned()))?;
    let value = |name: &String| {
        let name = name.strip_prefix("value.").unwrap_or(name);
        claims.value.get(name).map_or("", String::as_str)
    };
    let mut name = fill(&read, value);
    if matches!(kind, BindType::Service | BindType::Node) {
        name.make_ascii_lowercase();
    }
    match is_name(&name) {
        true => Ok(name),
        false => Err(format!("computed {word:?} bind name for bind target is invalid: {name:?}")),
    }
}

/// Returns the error in a rule's selector or bind name, with Consul's text.
pub fn rule_error(rule: &BindingRule, config: &Config) -> Option<String> {
    if let Err(why) = bind_name(rule, config) {
        return Some(format!("Invalid Binding Rule: invalid BindName{why}"));
    }
    if rule.selector.is_empty() {
        return None;
    }
    let selected = parse(&rule.selector).and_then(|tree| typecheck(&tree, FIELDS));
    selected.err().map(|why| format!("invalid Binding Rule: Selector is invalid: {why}"))
}

/// Checks that the bind name is valid once `a` replaces each claim. The error is the text that
/// follows "invalid BindName".
fn bind_name(rule: &BindingRule, config: &Config) -> Result<(), String> {
    let known = |name: &str| {
        let name = name.trim();
        let mapped = name
            .strip_prefix("value.")
            .filter(|name| config.claim_mappings.values().any(|target| target == name));
        match (mapped, name.split_once('(')) {
            (Some(_), _) => Ok(()),
            (None, Some((function, _))) => Err(format!("unknown function called: {function}")),
            (None, None) => Err(format!("unknown variable accessed: {name}")),
        }
    };
    let read: Vec<Piece<()>> = pieces(&rule.bind_name, known).map_err(|why| format!(": {why}"))?;
    let name = fill(&read, |()| "a");
    let is_lower = !matches!(rule.bind_type, BindType::Service | BindType::Node)
        || !name.contains(|c: char| c.is_ascii_uppercase());
    if is_name(&name) && is_lower { Ok(()) } else { Err(String::new()) }
}
