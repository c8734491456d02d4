//! Enforces the [`ServiceLimit`] of agents.

use std::sync::Arc;

use remora_model::{AclId, CheckDef, Feature, Folded, Member, NodeId, Role};

use super::change_set::ChangeSet;
use super::{catalog, join_tokens, txn_consul};
use crate::State;
use crate::authorize_catalog::has_foreign_id;
use crate::change::Change;
use crate::claims::{NameChange, ServiceNames};
use crate::command::{Admission, CatalogOp, Command, CommandRejected, Outcome, TokenPut};
use crate::rows::NodeDef;
use crate::service_limit::ServiceLimit;

/// Creates a join token with a limit.
pub(super) fn put_token(
    change_set: &mut ChangeSet<'_>,
    token: &TokenPut,
    policies: Option<&Arc<[AclId]>>,
    services: &ServiceNames,
) -> Result<Outcome, CommandRejected> {
    // Servers and relays write for other agents, so no limit would hold for them.
    if token.def.role != Role::Edge {
        return Err(CommandRejected::TokenRole { token: Role::Edge, asked: token.def.role });
    }
    let outcome = match policies {
        Some(policies) => join_tokens::put_for(change_set, token, policies)?,
        None => join_tokens::put(change_set, token)?,
    };
    change_set.push(Change::Name(NameChange::TokenServices(token.def.id, Some(services.clone()))));
    Ok(outcome)
}

/// Gives a joining member its list of services, after it has got its policies. Removes the instances
/// of other services that an earlier agent has left on the node: the new one would control them.
pub(super) fn give(change_set: &mut ChangeSet<'_>, id: NodeId, services: Option<&ServiceNames>) {
    let base = change_set.base();
    if base.member_services(id) != services {
        change_set.push(Change::Name(NameChange::MemberServices(id, services.cloned())));
    }
    remove_denied(change_set, id);
}

/// Removes the instances that their agents' policies no longer allow. An agent that has lost the
/// right cannot be trusted to withdraw them.
pub(super) fn remove_unwritable(change_set: &mut ChangeSet<'_>) {
    for id in change_set.base().names.members_by_policy.keys() {
        remove_denied(change_set, *id);
    }
}

fn remove_denied(change_set: &mut ChangeSet<'_>, agent: NodeId) {
    let state = change_set.state();
    let Some(node) = state.member(agent).map(|member| member.name.folded()) else { return };
    let limit = state.limit_of_member(agent);
    let denied = state.instances_on_node(&node).filter(|row| !limit.allows(&row.def.name));
    let ids: Vec<Arc<str>> = denied.map(|row| row.def.id.clone()).collect();
    for id in ids {
        catalog::remove_instance(change_set, &node, &id);
    }
}

/// Fails if replacing the holder of a name would remove instances that the join token does not allow.
/// The holder may only be rebooting. It may narrow its own token, though.
pub(super) fn check_replacement(
    state: &State,
    holder: &Member,
    admission: &Admission,
    limit: ServiceLimit<'_>,
) -> Result<(), CommandRejected> {
    let node = holder.name.folded();
    if state.supports(Feature::NodeGuard)
        && holder.nonce != admission.nonce
        && state.instances_on_node(&node).any(|row| !limit.allows(&row.def.name))
    {
        return Err(CommandRejected::NodeHasOtherServices(holder.name.clone()));
    }
    Ok(())
}

/// Removes the limit of an agent that is no longer known.
pub(super) fn forget(change_set: &mut ChangeSet<'_>, id: NodeId) {
    if change_set.state().member_services(id).is_some() {
        change_set.push(Change::Name(NameChange::MemberServices(id, None)));
    }
}

impl State {
    /// Checks that an instance of the service may be on the node, whoever registers it.
    pub fn check_service_on(&self, node: &Folded, service: &str) -> Result<(), CommandRejected> {
        if self.names.member_services.is_empty() && self.names.members_by_policy.is_empty() {
            return Ok(());
        }
        let Some(agent) = self.member_named(node.as_str()) else { return Ok(()) };
        self.limit_of_member(agent.id).check(&agent.name, service)
    }

    /// Checks that a command which an agent passes on for a client changes only services on the
    /// agent's list, on any node. Policies need no such check: with ACLs, the client's token decides.
    pub fn check_service_limit(
        &self,
        agent: NodeId,
        command: &Command,
    ) -> Result<(), CommandRejected> {
        let (Some(names), Some(member)) = (self.member_services(agent), self.agent(agent)) else {
            return Ok(());
        };
        let limit = ServiceLimit::of_names(names);
        let check = |op: &CatalogOp| {
            self.services_changed_by(op).iter().try_for_each(|name| limit.check(&member.name, name))
        };
        match command {
            Command::OnBehalfOf(inner) => self.check_service_limit(agent, &inner.command),
            Command::Catalog(ops) => ops.iter().try_for_each(check),
            Command::ConsulTxn(ops) => {
                ops.iter().filter_map(txn_consul::change).try_for_each(|op| check(&op))
            }
            _ => Ok(()),
        }
    }

    /// A definition without an agent keeps the node's.
    fn is_node_unchanged_by(&self, def: &NodeDef) -> bool {
        self.node(&def.name).is_some_and(|row| match def.agent {
            Some(_) => row.def == *def,
            None => row.def.eq_ignoring_agent(def),
        })
    }

    /// Returns the services whose instances, addresses or health an operation changes.
    fn services_changed_by(&self, op: &CatalogOp) -> Vec<Arc<str>> {
        let node = op.node();
        // What belongs to no instance affects all instances on the node.
        let of = |instance: Option<&Arc<str>>| -> Vec<Arc<str>> {
            match instance {
                Some(id) => {
                    self.instance(&node, id).iter().map(|row| row.def.name.clone()).collect()
                }
                None => self.instances_on_node(&node).map(|row| row.def.name.clone()).collect(),
            }
        };
        let of_def = |def: &CheckDef| of(def.service_id.as_ref().filter(|_| !has_foreign_id(def)));
        let of_check = |id: &str| match self.check(&node, id) {
            Some(row) => of_def(&row.def),
            None => Vec::new(),
        };
        match op {
            CatalogOp::PutNode(def) if self.is_node_unchanged_by(def) => Vec::new(),
            CatalogOp::PutNode(_) | CatalogOp::RemoveNode(_) => of(None),
            CatalogOp::PutInstance { def, .. } => {
                [vec![def.name.clone()], of(Some(&def.id))].concat()
            }
            CatalogOp::RemoveInstance { id, .. } => of(Some(id)),
            CatalogOp::PutCheck { def, .. } => [of_def(def), of_check(&def.id)].concat(),
            CatalogOp::Report { check: id, .. } | CatalogOp::RemoveCheck { id, .. } => of_check(id),
        }
    }
}
