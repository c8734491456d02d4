//! Checks that the import sees all of Consul, and that Remora is at least as closed as Consul.

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;

use remora_access::{Level, Resource, Rules, parse_rules};
use remora_model::Feature;

use super::super::client::{Consul, USE_MANAGEMENT};
use super::super::items::{Item, Kind, text_at};
use super::super::target::{Target, field};
use super::Scope;
use super::gains::Policies;
use super::read::Side;
use crate::report::{Report, omitted};

/// The resources whose lists Consul filters. Before 1.11, it does so without any sign.
const FILTERED: [Resource; 4] =
    [Resource::Key, Resource::Node, Resource::Service, Resource::Session];

/// Returns what to copy. `agent` is Consul's `/v1/agent/self`.
pub(in crate::consul) async fn check_access(
    consul: &Consul,
    target: &Target<'_>,
    agent: &Value,
    skip_acls: bool,
    report: &mut Report,
) -> Result<Scope> {
    let datacenter = text_at(agent, "/Config/Datacenter").to_owned();
    let ours = &target.settings.datacenter;
    if datacenter != *ours {
        report.note(format!(
            "Consul's datacenter is {datacenter}, and Remora's `datacenter` is {ours}."
        ));
    }
    let mut scope = Scope { kinds: vec![Kind::Query], datacenter, ..Scope::default() };
    if field(agent, "/DebugConfig/ACLsEnabled") == false {
        check_servers_have_no_acls(consul).await?;
        return Ok(scope);
    }
    if !skip_acls && field(agent, "/Config/Server") == false {
        let why = "only Consul's servers know `enable_key_list_policy`: use a server for --from";
        report.omit(omitted::COMPARISON, "the ACL settings", why);
    }
    let allows = allows_by_default(agent);
    if let Some(permission) = missing_permission(&own_rules(consul).await?, allows) {
        let cause = format!("the token for Consul lacks {permission}, so data would be missing");
        return Err(anyhow!("{cause}: {USE_MANAGEMENT}"));
    }
    if skip_acls {
        report.omit(omitted::EXCLUDED, "ACLs", "--no-acls was given");
        return Ok(scope);
    }
    let default = if allows { "allow" } else { "deny" };
    if !target.settings.has_acls || target.allows_by_default && !allows {
        return Err(anyhow!(
            "nothing was imported: Remora would allow what Consul's ACLs deny. Run `remora acl \
             enable --default-policy {default}`, and set REMORA_TOKEN to the secret from `remora \
             acl bootstrap`; or copy the data without its protection with --no-acls"
        ));
    }
    scope.allows_by_default = allows;
    if has_key_list_policy(agent) && !target.key_list_policy {
        ensure!(
            target.feature_level >= Feature::AclTemplates.level(),
            "nothing was imported: `enable_key_list_policy` needs every agent of Remora upgraded"
        );
        report.note(
            "The import enables Consul's `enable_key_list_policy` in Remora, for all tokens.",
        );
    }
    report.note(
        "Unlike Consul, Remora keeps a history of keys (`limits.history`). Through etcd's API, a \
         token that may read a key can also read its recently overwritten and deleted values. \
         Every token can grant leases, and `operator:read` reads the agents' logs.",
    );
    scope.kinds.splice(..0, Kind::ACLS);
    Ok(scope)
}

/// A client agent may be configured with another default policy than the servers.
fn allows_by_default(agent: &Value) -> bool {
    field(agent, "/Config/Server") == true
        && ["/DebugConfig/ACLDefaultPolicy", "/DebugConfig/ACLResolverSettings/ACLDefaultPolicy"]
            .iter()
            .any(|pointer| field(agent, pointer) == "allow")
}

/// Names the clients that Remora's settings deny something that Consul's allow. It reads those of
/// Remora anew, because an operator may open or close the cluster during `--follow`.
pub(in crate::consul) async fn report_lost_access(
    consul: &Consul,
    target: &Target<'_>,
    agent: &Value,
    scope: &Scope,
    report: &mut Report,
) -> Result<()> {
    let ours = target.api.acl_settings().await?;
    let has_tokens = scope.kinds.contains(&Kind::Token);
    if has_tokens && ours.key_list_policy && !has_key_list_policy(agent) {
        let why = "only Remora has the key list policy enabled: a token needs `list` to list keys";
        report.omit(omitted::ACCESS, "tokens that list keys", why);
    }
    let is_open = field(agent, "/DebugConfig/ACLsEnabled") == false || allows_by_default(agent);
    if is_open && target.api.caller().await?.users {
        let why = "Consul allows clients without a token, and etcd's authentication denies them \
                   Remora's keys: give them tokens, or run `etcdctl auth disable` for the move";
        report.omit(omitted::ACCESS, "the clients of Consul's keys", why);
    }
    if !is_open || !ours.enabled {
        return Ok(());
    }
    if ours.default_policy == "allow" {
        report.note(
            "Servers with `http.require_token`, as of `remora init`, still reject clients on other \
             hosts that have no token: point those at an edge, or disable that setting for the move.",
        );
        return Ok(());
    }
    if has_tokens {
        let why = "Consul's default policy is allow, and Remora's is deny: a token may do only what \
                   its rules state";
        report.omit(omitted::ACCESS, "every token", why);
    }
    let why = "Consul allows clients without a token, and Remora denies them: their lookups would be \
               empty, and their writes would fail. Run `remora acl enable --default-policy allow` for \
               the move, or first give them tokens, `acl.token_file`, or rights of the anonymous token";
    let (members, _) = consul.get::<Vec<Value>>("/v1/agent/members").await?;
    for member in &members {
        report.omit(omitted::ACCESS, format!("the clients on {}", text_at(member, "/Name")), why);
    }
    Ok(())
}

pub(super) fn has_key_list_policy(agent: &Value) -> bool {
    field(agent, "/DebugConfig/ACLEnableKeyListPolicy") == true
}

/// Servers filter their responses also for a client agent that has ACLs disabled.
async fn check_servers_have_no_acls(consul: &Consul) -> Result<()> {
    let (members, _) = consul.get::<Vec<Value>>("/v1/agent/members").await?;
    let has_acls = |member: &Value| {
        field(member, "/Tags/role") == "consul" && field(member, "/Tags/acls") == "1"
    };
    ensure!(
        !members.iter().any(has_acls),
        "Consul's servers have ACLs, and this agent has not: use a server for --from"
    );
    Ok(())
}

/// Returns the rules of the policies of the token that reads Consul.
async fn own_rules(consul: &Consul) -> Result<Vec<Rules>> {
    let token = Side::Consul(consul).own_token().await?;
    let token = token.ok_or_else(|| anyhow!("Consul does not know the token: {USE_MANAGEMENT}"))?;
    let items = Side::Consul(consul).read(&[Kind::Policy, Kind::Role]).await?;
    let mut all = Vec::new();
    for policy in token.linked(&items).into_iter().filter(|item| item.kind == Kind::Policy) {
        let rules = parse_rules(policy.text("Rules"))?;
        // A policy for some datacenters may not apply here: only its denials count.
        if policy.list("Datacenters").is_empty() || FILTERED.iter().any(|of| denies(&rules, *of)) {
            all.push(rules);
        }
    }
    Ok(all)
}

/// Returns true if the anonymous token among `items` has rules to read all services and nodes.
pub(super) fn allows_anonymous_lookups(items: &[Item]) -> bool {
    let index = Policies::new(items);
    let texts = items.iter().filter(|item| item.is_anonymous()).flat_map(|token| index.of(token));
    let policies: Vec<_> = texts.filter_map(|text| parse_rules(&text).ok()).collect();
    [Resource::Node, Resource::Service].into_iter().all(|resource| {
        // As in `missing_permission`, only the empty prefix matches this name.
        let levels: Vec<_> =
            policies.iter().filter_map(|it| level(it, resource, b"\xff")).collect();
        !levels.is_empty() && !levels.contains(&Level::Deny)
    })
}

fn level(rules: &Rules, resource: Resource, name: &[u8]) -> Option<Level> {
    rules.find(resource, name).map(|(_, level)| level)
}

fn denies(rules: &Rules, resource: Resource) -> bool {
    rules.edges(resource).any(|name| level(rules, resource, &name) == Some(Level::Deny))
}

/// Returns a permission without which Consul would filter a list or hide a secret.
fn missing_permission(policies: &[Rules], allows_by_default: bool) -> Option<String> {
    if !policies.iter().any(|rules| level(rules, Resource::Acl, b"") == Some(Level::Write)) {
        return Some("acl:write".to_owned());
    }
    let hidden = FILTERED.into_iter().find(|&resource| {
        // No rule has this name, which is not UTF-8, so only the empty prefix matches it.
        let is_covered = policies.iter().any(|rules| level(rules, resource, b"\xff").is_some());
        !(is_covered || allows_by_default) || policies.iter().any(|rules| denies(rules, resource))
    })?;
    Some(format!("read access to every {}", hidden.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_must_read_everything() {
        let read = |resource| format!("{resource}_prefix \"\" {{ policy = \"read\" }}\n");
        let catalog = ["node", "service", "session"].map(read).concat();
        let acl = "acl = \"write\"";
        let keys = read("key");
        let some_keys = "key_prefix \"a\" { policy = \"write\" }";
        let denial = "key \"a/b\" { policy = \"deny\" }";
        let every_key = Some("read access to every key");
        for (texts, allows, missing) in [
            (vec![acl, &catalog, &keys], false, None),
            (vec![acl], true, None),
            (vec!["acl = \"read\"", &catalog, &keys], true, Some("acl:write")),
            (vec![acl, &catalog, some_keys], false, every_key),
            (vec![acl, &catalog, &keys, denial], true, every_key),
            (vec![acl, &keys], false, Some("read access to every node")),
        ] {
            let rules: Vec<_> = texts.iter().map(|text| parse_rules(text).unwrap()).collect();
            assert_eq!(missing_permission(&rules, allows).as_deref(), missing, "{texts:?}");
        }
    }
}
