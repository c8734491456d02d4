//! Applies binding rules, which map a login's claims to roles, policies and identities.

use std::collections::BTreeSet;

use remora_access::{
    Acl, BindType, BindingRule, Links, NodeIdentity, ServiceIdentity, Template, is_name,
    is_policy_name,
};
use remora_model::AclId;
use remora_state::interpolation::{Piece, fill, pieces};

use super::claims::Claims;
use super::config::Config;
use super::jwt::JwtRejected;
use super::selector;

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
    config: &Config,
    claims: &Claims,
    datacenter: &str,
) -> Result<Option<Binding>, JwtRejected> {
    let rules = acl.auth_methods().rules().filter(|rule| *rule.method == *method);
    let mut names = BTreeSet::new();
    for rule in rules.filter(|rule| selector::is_match(&rule.selector, claims, config)) {
        names.extend(compute_name(rule, claims)?.map(|name| (rule.bind_type.word(), name)));
    }
    let mut binding = Binding::default();
    for (kind, name) in names.clone() {
        let links = &mut binding.links;
        match BindType::of(kind) {
            Some(BindType::Service | BindType::TemplatedPolicy) => {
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
    let is_bound = binding != Binding::default();
    if !is_bound && !names.is_empty() {
        tracing::warn!(method, missing = ?names, "a login is bound only to what does not exist");
    }
    Ok(is_bound.then_some(binding))
}

/// Returns the name that a rule binds to, or `None` if a claim in it is absent or empty: without
/// the claim, `${value.team}admin` would be another role than the rule means.
fn compute_name(rule: &BindingRule, claims: &Claims) -> Result<Option<String>, JwtRejected> {
    let value = |name: &str| {
        let value = name.trim().strip_prefix("value.").and_then(|name| claims.value.get(name));
        Ok(value.map_or("", String::as_str))
    };
    let read = pieces(&rule.bind_name, value).map_err(JwtRejected::Interpolation)?;
    if read.contains(&Piece::Variable("")) {
        return Ok(None);
    }
    let name = fill(&read, |value| *value);
    if !is_valid_name(rule.bind_type, &name) {
        return Err(JwtRejected::BindName { kind: rule.bind_type.word(), name });
    }
    Ok(Some(name))
}

/// Returns whether a rule may bind to the name. Services and nodes ignore case, selectors do not:
/// the claim `Vault` would pass `value.job != "vault"`, and get the identity of `vault`.
fn is_valid_name(kind: BindType, name: &str) -> bool {
    match kind {
        BindType::Service | BindType::Node => is_name(name) && !name.contains(char::is_uppercase),
        BindType::Role => is_name(name),
        BindType::Policy => is_name(name) || is_policy_name(name),
        BindType::TemplatedPolicy => {
            Template::of_link(name).is_some_and(|(template, name)| template.accepts(name))
        }
    }
}

/// Returns the error in a rule's selector or bind name, with Consul's text.
pub fn rule_error(rule: &BindingRule, config: &Config) -> Option<String> {
    const INVALID: &str = "Invalid Binding Rule: invalid BindName";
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
    // The bind name must be valid once `a` replaces each claim.
    match pieces(&rule.bind_name, known) {
        Ok(read) if is_valid_name(rule.bind_type, &fill(&read, |()| "a")) => {}
        Ok(_) => return Some(INVALID.to_owned()),
        Err(why) => return Some(format!("{INVALID}: {why}")),
    }
    let checked = selector::check(&rule.selector, config);
    checked.err().map(|why| format!("invalid Binding Rule: Selector is invalid: {why}"))
}
