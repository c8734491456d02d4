//! Marks a lost agent whose address another host may have.
//!
//! An upstream that has nothing better still tries the instances of a lost agent, and must not send
//! their calls to another host. An edge with policies does not see that host's node, so the mark is
//! in a row that it has: the output of the failed check.

use std::net::IpAddr;

use remora_model::{Feature, Folded, Health, Source};

use super::catalog::report;
use super::change_set::ChangeSet;
use crate::State;
use crate::catalog::agent_health::{PRESENCE_CHECK, STOPPED_CHECK};
use crate::command::CatalogOp;
use crate::rows::CheckRow;

pub(crate) const MARK: &str = " (another host may have its address)";
/// The checks that fail if a node's agent is gone.
const AGENT_CHECKS: [&str; 2] = [PRESENCE_CHECK, STOPPED_CHECK];
/// The rows at one address that are examined. Thousands of nodes may share that of a gateway.
const MAX_ROWS: usize = 64;

impl State {
    /// Returns whether a failed check says only that the node's agent is gone, while its apps may
    /// still run at their addresses.
    pub fn is_only_agent_gone(&self, check: &CheckRow) -> bool {
        self.supports(Feature::TakenAddress)
            && AGENT_CHECKS.contains(&&*check.def.id)
            && check.source == Source::System
            && !check.output.ends_with(MARK)
    }

    fn is_lost(&self, node: &Folded) -> bool {
        self.is_failed(node) || self.has_stopped_check(node)
    }

    fn is_address_taken(&self, node: &Folded) -> bool {
        let Some(row) = self.node(node.as_str()) else { return false };
        let is_other = |other: Folded| other != *node && !self.is_lost(&other);
        let is_taken = |ip: IpAddr| {
            self.nodes_at(ip).take(MAX_ROWS).any(|other| is_other(Folded::of(&other.def.name)))
        };
        // Kubernetes gives a pod's address to the next pod, which may have no agent.
        row.def.agent.is_some_and(|agent| self.has_joined_by_login(agent))
            || row.def.address.parse().is_ok_and(is_taken)
    }
}

/// Marks a node whose agent has just been lost, if its address is taken already.
pub(super) fn review_lost(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let state = change_set.state();
    if state.supports(Feature::TakenAddress) && state.is_address_taken(node) {
        mark(change_set, node);
    }
}

/// Marks the lost nodes at the address that `node` has just registered.
pub(super) fn review_address(change_set: &mut ChangeSet<'_>, node: &Folded, address: &str) {
    let state = change_set.state();
    let Some(ip) = address.parse().ok().filter(|_| state.supports(Feature::TakenAddress)) else {
        return;
    };
    let nodes = state.nodes_at(ip).take(MAX_ROWS).map(|row| Folded::of(&row.def.name));
    let lost: Vec<Folded> = nodes.filter(|other| other != node && state.is_lost(other)).collect();
    for other in &lost {
        mark(change_set, other);
    }
}

/// Returns the node that `op` may bring back: it is lost, and `op` changes a check that says so.
pub(super) fn may_return<'a>(
    change_set: &mut ChangeSet<'_>,
    op: &'a CatalogOp,
) -> Option<&'a Folded> {
    let (node, check): (_, &str) = match op {
        CatalogOp::PutCheck { node, def, .. } => (node, &def.id),
        CatalogOp::Report { node, check, .. } => (node, check),
        CatalogOp::RemoveCheck { node, id } => (node, id),
        _ => return None,
    };
    (AGENT_CHECKS.contains(&check) && change_set.state().is_lost(node)).then_some(node)
}

/// Marks the lost nodes at the address of `node`, if that is back. They had the address meanwhile.
pub(super) fn review_return(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let state = change_set.state();
    if let Some(row) = state.node(node.as_str()).filter(|_| !state.is_lost(node)) {
        let address = row.def.address.clone();
        review_address(change_set, node, &address);
    }
}

fn mark(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let state = change_set.state();
    if state.instances_on_node(node).next().is_none() {
        return;
    }
    let checks = AGENT_CHECKS.into_iter().filter_map(|id| state.check(node, id));
    let unmarked =
        checks.filter(|row| row.status == Health::Critical && state.is_only_agent_gone(row));
    let unmarked: Vec<_> = unmarked.cloned().collect();
    for row in unmarked {
        report(change_set, node, &row.def.id, Health::Critical, &format!("{}{MARK}", row.output));
    }
}
