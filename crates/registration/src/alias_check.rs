//! Alias checks: the worst status of an instance's or node's checks. Pure.
//!
//! An alias copies the output of other checks, so it reads them with the rights of whoever registered
//! it. It does so at each evaluation, because rights change, and an id can pass to another service.

use remora_access::{Caller, Denied, RequiredPermission, Resource};
use remora_model::{CheckDef, CheckKind, Digest, Feature, Folded, Health};
use remora_state::{NotHeld, State};

use super::local_state::Check;

/// It is the same for a missing target and a hidden one.
const OR_HIDDEN: &str = ", or the token that registered this check may not read it";

/// Recorded in place of the agent's default token, whichever that is at an evaluation. The app has
/// never seen that token, so it cannot know when to register again. No secret has this digest, so
/// an earlier release takes it for an invalid token.
const DEFAULT_TOKEN: Digest = Digest([0; 32]);

/// Returns the node and the instance that an alias names; none if the check is no alias.
pub(super) fn target(def: &CheckDef) -> Option<[Option<&str>; 2]> {
    match &def.kind {
        CheckKind::Alias { node, service } | CheckKind::RestrictedAlias { node, service, .. } => {
            Some([node.as_deref(), service.as_deref()])
        }
        _ => None,
    }
}

/// Returns the node that an alias refers to; none if the check is no alias.
pub(super) fn subject(def: &CheckDef, own: &Folded) -> Option<Folded> {
    target(def).map(|[node, _]| node.map_or_else(|| own.clone(), Folded::new))
}

/// Limits an alias to the rights of the caller who registers it. Other checks stay as they are.
pub fn restrict_alias(
    def: &mut CheckDef,
    caller: &Caller,
    is_default_token: bool,
    own: &Folded,
    state: &State,
) -> Result<(), Denied> {
    let CheckKind::Alias { node, service } = &def.kind else { return Ok(()) };
    let rights = state.authorizer_or_anonymous(caller)?;
    // These callers can give themselves lasting rights.
    if !state.acl().enabled() || rights.may(RequiredPermission::Root).is_ok() {
        return Ok(());
    }
    if !state.supports(Feature::Rights) {
        // Older agents cannot decode the token, so it is checked only now.
        let node = node.as_deref().map_or_else(|| own.clone(), Folded::new);
        // A sidecar may register before its app. See `evaluate` for what it can then read.
        let unknown = service.as_ref().filter(|_| node != *own);
        let instance = service.as_ref().and_then(|id| state.instance(&node, id));
        let name = instance.map(|it| &it.def.name).or(unknown);
        let sees_node =
            rights.sees(Resource::Node, node.as_str()) || (node == *own && service.is_some());
        let sees_service = name.is_none_or(|name| rights.sees(Resource::Service, name));
        return if sees_node && sees_service { Ok(()) } else { Err(Denied::Permission) };
    }
    let token = match caller {
        Caller::Host(_) => return Ok(()),
        _ if is_default_token => Some(Box::new(DEFAULT_TOKEN)),
        Caller::TokenHash(digest) => Some(Box::new(*digest)),
        _ => None,
    };
    def.kind = CheckKind::RestrictedAlias { node: node.clone(), service: service.clone(), token };
    Ok(())
}

/// Returns the status and output of an alias in this state, in Consul's words. The alias itself
/// does not count. `default_caller` stands for the agent's current default token.
pub(super) fn evaluate(
    check: &Check,
    own: &Folded,
    default_caller: &Caller,
    state: &State,
) -> (Health, String) {
    let def = &check.def;
    let (Some(node), Some([named, service])) = (subject(def, own), target(def)) else {
        return (def.initial, String::new());
    };
    let named = named.unwrap_or_default();
    let (caller, or_hidden) = match &def.kind {
        CheckKind::RestrictedAlias { token: Some(token), .. } if **token == DEFAULT_TOKEN => {
            (default_caller.clone(), OR_HIDDEN)
        }
        CheckKind::RestrictedAlias { token, .. } => {
            (token.as_deref().copied().map_or(Caller::Nobody, Caller::TokenHash), OR_HIDDEN)
        }
        _ => (Caller::Host(own.as_str().into()), ""),
    };
    let Ok(rights) = state.authorizer_or_anonymous(&caller) else {
        let output = if caller == *default_caller {
            "The agent's default token, with which this check reads, is no longer valid"
        } else {
            "The token that registered this check is no longer valid. Register it again"
        };
        return (Health::Critical, output.to_owned());
    };
    let sees_node = rights.sees(Resource::Node, node.as_str());
    // Without the catalog, a view still has the nodes of servers and relays, but not their instances.
    let held = if node != *own && !state.has_catalog() {
        state.require_node(node.as_str()).and_then(|()| state.require_catalog())
    } else {
        state.require_node(node.as_str())
    };
    if sees_node && let Err(why) = held {
        // This agent's lack of memory says nothing about the other node, so the last result holds.
        let status =
            if matches!(why, NotHeld::NoMemory(_)) { check.status } else { Health::Critical };
        return (status, why.to_string());
    }
    // As in `/v1/agent`, the right to a service is enough for its instances on this node.
    let is_local_instance = node == *own && service.is_some();
    if !(sees_node || is_local_instance) || state.node(node.as_str()).is_none() {
        return (Health::Critical, format!("Node {named} could not be found{or_hidden}"));
    }
    if let Some(id) = service
        && !state
            .instance(&node, id)
            .is_some_and(|row| rights.sees(Resource::Service, &row.def.name))
    {
        let mut output = format!("Service {id} could not be found on node {named}");
        if node != *own && !state.holds_catalog() {
            output.push_str(" among the services that this agent's policies let it read");
        }
        return (Health::Critical, output + or_hidden);
    }
    let of_service = service.map_or(&[][..], |id| state.checks_of(&node, id));
    // The heartbeat check of this agent's own node is skipped: the agent is evidently alive.
    // Aliases are skipped, too: two on one node that counted each other would stay critical
    // forever.
    let of_node = state.checks_of(&node, "").iter().filter(|row| {
        let is_own_heartbeat = row.def.kind == CheckKind::Presence && named.is_empty();
        sees_node && !is_own_heartbeat && target(&row.def).is_none()
    });
    let of_service = of_service.iter().filter(|row| node != *own || row.def.id != def.id);
    // Without a recorded token, the rights of whoever reads this alias are unknown.
    let hides_output = is_local_instance
        && matches!(caller, Caller::Host(_))
        && !check.is_configured
        && state.acl().enabled();
    match of_node.chain(of_service).max_by_key(|row| row.status) {
        None => (Health::Passing, "No checks found.".to_owned()),
        Some(worst) if worst.status == Health::Passing => {
            (Health::Passing, "All checks passing.".to_owned())
        }
        Some(worst) if hides_output => (worst.status, "An aliased check is failing.".to_owned()),
        Some(worst) => (
            worst.status,
            format!("Aliased check {:?} failing: {}", &*worst.def.name, worst.output),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use remora_access::{AclCommand, DefaultPolicy};
    use remora_cluster::Cluster;
    use remora_model::{Applied, ClusterTime, NodeName, Source};
    use remora_state::{Change, Command, Extent, Proposal};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn below_the_rights_level_only_a_local_alias_may_precede_its_target() {
        let mut state = State::clone(&Cluster::solo(NodeName::new("own").unwrap()).snapshot());
        let command = Command::Acl(AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 });
        let at = Applied { term: 1, index: state.applied().index + 1 };
        let (_, mut changes) = state.apply(at, &Proposal { stamp: ClusterTime(at.index), command });
        let mut identity = state.identity().clone();
        identity.level = Feature::Rights.level() - 1;
        changes.rows.push(Change::Identity(identity));
        state.apply_changes(&changes);
        let own = Folded::new("own");
        for node in [None, Some("other")] {
            let kind = CheckKind::Alias { node: node.map(Arc::from), service: Some("db".into()) };
            let mut def = CheckDef::new("alias", "alias", kind.clone());
            let result = restrict_alias(&mut def, &Caller::Nobody, false, &own, &state);
            assert_eq!((result.is_ok(), &def.kind), (node.is_none(), &kind));
            assert_eq!(
                evaluate(&Check::new(def, Source::Api), &own, &Caller::Nobody, &state).0,
                Health::Critical
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_alias_keeps_its_result_while_the_agent_has_no_memory_for_the_other_node() {
        let cluster = Cluster::solo(NodeName::new("server").unwrap());
        let state = State::clone(&cluster.snapshot());
        let state = state.into_view(cluster.cluster_status().id, Extent::OwnNode).unwrap();
        for node in ["other", "server"] {
            let kind = CheckKind::Alias { node: Some(node.into()), service: Some("web".into()) };
            for status in [Health::Passing, Health::Critical] {
                let def = CheckDef::new("alias", "alias", kind.clone());
                let check = Check::new(def, Source::Api).with_result(status, "");
                let (result, _) = evaluate(&check, &Folded::new("own"), &Caller::Nobody, &state);
                assert_eq!(result, status, "{node}");
            }
        }
    }
}
