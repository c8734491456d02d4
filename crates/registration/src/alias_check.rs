//! Alias checks: the worst status of an instance's or node's checks. Pure.

use std::sync::Arc;

use remora_model::{CheckDef, CheckKind, Folded, Health};
use remora_state::{CheckRow, State};

/// Returns the node that an alias refers to; none if the check is no alias.
pub(super) fn subject(def: &CheckDef, own: &Folded) -> Option<Folded> {
    let CheckKind::Alias { node, .. } = &def.kind else { return None };
    Some(node.as_ref().map_or_else(|| own.clone(), |node| Folded::new(node)))
}

/// Returns the status and output of an alias in this state, in Consul's words. The alias itself
/// does not count.
pub(super) fn evaluate(def: &CheckDef, own: &Folded, state: &State) -> (Health, String) {
    let Some(node) = subject(def, own) else { return (def.initial, String::new()) };
    let CheckKind::Alias { node: named, service } = &def.kind else {
        return (def.initial, String::new());
    };
    let named = named.as_deref().unwrap_or_default();
    if let Err(why) = state.require_node(node.as_str()) {
        return (Health::Critical, why.to_string());
    }
    if state.node(node.as_str()).is_none() {
        return (Health::Critical, format!("Node {named} could not be found"));
    }
    if let Some(id) = service
        && state.instance(&node, id).is_none()
    {
        let mut output = format!("Service {id} could not be found on node {named}");
        if node != *own && !state.holds_catalog() {
            output.push_str(" among the services that this agent's policies let it read");
        }
        return (Health::Critical, output);
    }
    let of_service = service.as_ref().map_or(&[][..], |id| state.checks_of(&node, id));
    // The heartbeat check of this agent's own node is skipped: the agent is evidently alive.
    // Aliases are skipped, too: two on one node that counted each other would stay critical
    // forever.
    let counts = |row: &&Arc<CheckRow>| match row.def.kind {
        CheckKind::Presence => !named.is_empty(),
        CheckKind::Alias { .. } => false,
        _ => true,
    };
    let of_node = state.checks_of(&node, "").iter().filter(counts);
    let itself = |row: &CheckRow| node == *own && row.def.id == def.id;
    let of_service = of_service.iter().filter(|row| !itself(row));
    match of_node.chain(of_service).max_by_key(|row| row.status) {
        None => (Health::Passing, "No checks found.".to_owned()),
        Some(worst) if worst.status == Health::Passing => {
            (Health::Passing, "All checks passing.".to_owned())
        }
        Some(worst) => (worst.status, failing(worst)),
    }
}

fn failing(row: &Arc<CheckRow>) -> String {
    format!("Aliased check {:?} failing: {}", &*row.def.name, row.output)
}
