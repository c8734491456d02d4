//! Commands on nodes, instances and checks, and the expiry of agents.

use std::sync::Arc;

use remora_model::{CheckDef, Feature, Folded, Health, NodeId, ServiceDef, Source, limits};

use super::change_set::ChangeSet;
use super::{capacity, members, names, node_ids, take_over, taken_address};
use crate::State;
use crate::catalog::agent_health::{ABSENT, LEFT, PRESENCE_CHECK, STOPPED_CHECK, presence_check};
use crate::change::Change;
use crate::command::{CatalogOp, CommandRejected, Outcome};
use crate::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeDef, NodeRow};

pub(super) fn apply_op(
    change_set: &mut ChangeSet<'_>,
    ops: &[CatalogOp],
) -> Result<Outcome, CommandRejected> {
    for op in ops {
        let returning = taken_address::may_return(change_set, op);
        match op {
            CatalogOp::PutNode(def) => put_node(change_set, def)?,
            CatalogOp::PutInstance { node, def, source } => {
                put_instance(change_set, node, def, *source)?;
            }
            CatalogOp::PutCheck { node, def, status, output, source } => {
                put_check(change_set, node, def, *status, output, *source)?;
            }
            CatalogOp::Report { node, check, status, output } => {
                report(change_set, node, check, *status, output);
            }
            CatalogOp::RemoveNode(node) => remove_node(change_set, node),
            CatalogOp::RemoveInstance { node, id } => remove_instance(change_set, node, id),
            CatalogOp::RemoveCheck { node, id } => remove_check(change_set, node, id),
        }
        if let Some(node) = returning {
            taken_address::review_return(change_set, node);
        }
    }
    Ok(Outcome::Done)
}

fn put_node(change_set: &mut ChangeSet<'_>, def: &NodeDef) -> Result<(), CommandRejected> {
    check_not_removed(change_set.state(), def)?;
    node_ids::claim(change_set, def)?;
    let name = Folded::new(&def.name);
    let state = change_set.state();
    let old = state.catalog.nodes.get(&name).map(|entry| entry.row.clone());
    let mut def = def.clone();
    match (old.as_ref().and_then(|old| old.def.agent), def.agent) {
        // An agent that has been replaced must not take the node back from its successor.
        (Some(owner), Some(agent)) if agent < owner && state.members.contains_key(&owner) => {
            return Err(CommandRejected::NodeOwned { name, owner });
        }
        // A client that registers the node through the catalog API doesn't know the node's agent,
        // so keep the agent.
        (Some(owner), None) => {
            def.agent = Some(owner);
            def.presence_ttl = old.as_ref().map_or(def.presence_ttl, |old| old.def.presence_ttl);
        }
        _ => {}
    }
    if old.as_ref().is_some_and(|old| old.def == def) {
        return Ok(());
    }
    if def.agent.is_some() && old.as_ref().is_some_and(|old| state.is_mirrored_node(old)) {
        take_over::node(change_set, &name);
    }
    if old.is_none_or(|old| old.def.address != def.address) {
        taken_address::review_address(change_set, &name, &def.address);
    }
    store_node(change_set, def);
    Ok(())
}

pub(super) fn store_node(change_set: &mut ChangeSet<'_>, def: NodeDef) {
    let index = change_set.index();
    let create = change_set.state().node(&def.name).map_or(index, |old| old.create);
    let name = Folded::new(&def.name);
    change_set.push(Change::Node(name, Some(Arc::new(NodeRow { def, create, modified: index }))));
}

/// A server's write that was authorized before its removal may be applied after it. No agent would
/// keep that node up to date.
fn check_not_removed(state: &State, def: &NodeDef) -> Result<(), CommandRejected> {
    let Some(id) = def.agent else { return Ok(()) };
    let is_removed = id.0 < state.identity.next_node && state.agent(id).is_none();
    // The node of a replaced edge stays until its successor takes it. A client's update names that
    // edge if its agent has not seen this feature level yet.
    if is_removed
        && state.supports(Feature::FinalRemoval)
        && state.nodes_of_agent(id).next().is_none()
    {
        return Err(CommandRejected::NoMember(id));
    }
    Ok(())
}

fn put_instance(
    change_set: &mut ChangeSet<'_>,
    node: &Folded,
    def: &ServiceDef,
    source: Source,
) -> Result<(), CommandRejected> {
    let index = change_set.index();
    let state = change_set.state();
    if !state.catalog.nodes.contains_key(node) {
        return Err(CommandRejected::NoNode(node.clone()));
    }
    state.check_service_on(node, &def.name)?;
    let old = state.instance(node, &def.id).cloned();
    if old.as_ref().is_some_and(|old| *old.def == *def && old.source == source) {
        return Ok(());
    }
    if source != Source::Catalog && old.as_ref().is_some_and(|old| state.is_mirrored_instance(old))
    {
        take_over::remove_checks(change_set, node, &def.id);
    }
    let create = old.map_or(index, |old| old.create);
    let (node, def) = (node.clone(), Arc::new(def.clone()));
    let row = InstanceRow { node, def, source, create, modified: index };
    let key = InstanceKey { node: row.node.clone(), id: row.def.id.clone() };
    change_set.push(Change::Instance(key, Some(Arc::new(row))));
    Ok(())
}

fn put_check(
    change_set: &mut ChangeSet<'_>,
    node: &Folded,
    def: &CheckDef,
    status: Health,
    output: &str,
    source: Source,
) -> Result<(), CommandRejected> {
    let index = change_set.index();
    let state = change_set.state();
    if !state.catalog.nodes.contains_key(node) {
        return Err(CommandRejected::NoNode(node.clone()));
    }
    if let Some(id) = &def.service_id
        && state.instance(node, id).is_none()
    {
        let (node, id, check) = (node.clone(), id.clone(), def.id.clone());
        return Err(CommandRejected::NoInstanceForCheck { node, id, check });
    }
    let old = state.check(node, &def.id).cloned();
    let output = match &old {
        Some(old) if source == Source::Catalog => capacity::fitting_output(state, old, output),
        _ => output,
    };
    let same = old.as_ref().is_some_and(|old| {
        *old.def == *def && old.status == status && *old.output == *output && old.source == source
    });
    if same {
        return Ok(());
    }
    let create = old.map_or(index, |old| old.create);
    let (node, def, output) = (node.clone(), Arc::new(def.clone()), output.into());
    let row = CheckRow { node, def, status, output, source, create, modified: index };
    let key = CheckKey { node: row.node.clone(), id: row.def.id.clone() };
    change_set.push(Change::Check(key, Some(Arc::new(row))));
    Ok(())
}

pub(super) fn report(
    change_set: &mut ChangeSet<'_>,
    node: &Folded,
    check: &str,
    status: Health,
    output: &str,
) {
    let index = change_set.index();
    let key = CheckKey::new(node, check);
    let Some(old) = change_set.state().check(node, check).cloned() else { return };
    if old.status == status && *old.output == *output {
        return;
    }
    let row = CheckRow { status, output: output.into(), modified: index, ..CheckRow::clone(&old) };
    change_set.push(Change::Check(key, Some(Arc::new(row))));
}

pub(super) fn remove_node(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let catalog = &change_set.state().catalog;
    let (checks, instances) = (catalog.checks_on(node), catalog.instances_on(node));
    let exists = catalog.nodes.contains_key(node);
    change_set.extend(checks.into_iter().map(|key| Change::Check(key, None)));
    change_set.extend(instances.into_iter().map(|key| Change::Instance(key, None)));
    if exists {
        change_set.push(Change::Node(node.clone(), None));
    }
}

pub(super) fn remove_instance(change_set: &mut ChangeSet<'_>, node: &Folded, id: &str) {
    let key = InstanceKey::new(node, id);
    let state = change_set.state();
    if state.instance(node, id).is_none() {
        return;
    }
    let checks: Vec<CheckKey> =
        state.checks_of(node, id).iter().map(|row| CheckKey::new(node, &row.def.id)).collect();
    change_set.extend(checks.into_iter().map(|key| Change::Check(key, None)));
    change_set.push(Change::Instance(key, None));
}

pub(super) fn remove_check(change_set: &mut ChangeSet<'_>, node: &Folded, id: &str) {
    let key = CheckKey::new(node, id);
    if change_set.state().check(node, id).is_some() {
        change_set.push(Change::Check(key, None));
    }
}

/// Marks the nodes of failed agents as critical, so that their instances are no longer healthy.
/// Recreates a node's heartbeat check if a client has deleted it.
pub(super) fn mark_failed(
    change_set: &mut ChangeSet<'_>,
    agents: &[NodeId],
) -> Result<Outcome, CommandRejected> {
    for node in nodes_of(change_set, agents) {
        let base = change_set.base();
        // No earlier release has written this check as passing.
        let stopped = base.check(&node, STOPPED_CHECK).filter(|it| it.source == Source::System);
        if stopped.is_some_and(|it| it.status == Health::Passing)
            && let Some(row) = base.node(node.as_str())
        {
            report(change_set, &node, STOPPED_CHECK, Health::Critical, LEFT);
            let def = NodeDef { presence_ttl: limits::AGENT_RESTART_GRACE, ..row.def.clone() };
            store_node(change_set, def);
        } else if has_stopped(change_set.state(), &node) {
            withdraw(change_set, &node);
        } else if change_set.state().check(&node, PRESENCE_CHECK).is_some() {
            report(change_set, &node, PRESENCE_CHECK, Health::Critical, ABSENT);
        } else {
            let def = presence_check();
            put_check(change_set, &node, &def, Health::Critical, ABSENT, Source::System)?;
        }
        taken_address::review_lost(change_set, &node);
    }
    Ok(Outcome::Done)
}

fn has_stopped(state: &State, node: &Folded) -> bool {
    let claim = state.node(node.as_str()).and_then(|row| state.claim(row.def.agent?));
    state.supports(Feature::LateWithdrawal)
        && claim.is_some_and(|claim| claim.released)
        && state.check(node, PRESENCE_CHECK).is_some()
}

/// Withdraws what an agent has left in service at a clean stop, from which it has not returned.
fn withdraw(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let base = change_set.base();
    report(change_set, node, PRESENCE_CHECK, Health::Critical, LEFT);
    for row in base.instances_on_node(node).filter(|row| row.source == Source::Config) {
        remove_instance(change_set, node, &row.def.id);
    }
    for row in base.checks_of(node, "").iter().filter(|row| row.source == Source::Config) {
        remove_check(change_set, node, &row.def.id);
    }
    names::remove_if_empty(change_set, node);
}

/// Removes the nodes of failed agents from the catalog. Edges also leave the members until they
/// rejoin. A node that has recovered since the leader's proposal stays: its check isn't critical
/// any more.
pub(super) fn remove_failed(
    change_set: &mut ChangeSet<'_>,
    agents: &[NodeId],
) -> Result<Outcome, CommandRejected> {
    for node in nodes_of(change_set, agents) {
        if change_set.state().is_failed(&node) {
            remove_node(change_set, &node);
        }
    }
    for agent in agents {
        let state = change_set.state();
        let Some(member) = state.members.get(agent).cloned() else { continue };
        if member.role.follows() && state.nodes_of_agent(*agent).next().is_none() {
            members::mark_lost(change_set, &member);
        }
    }
    Ok(Outcome::Done)
}

fn nodes_of(change_set: &mut ChangeSet<'_>, agents: &[NodeId]) -> Vec<Folded> {
    let state = change_set.state();
    let mut nodes: Vec<Folded> =
        agents.iter().flat_map(|agent| state.nodes_of_agent(*agent)).cloned().collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}
