//! Removes Consul's checks from what an agent takes over, in the same command. Left in place, they
//! would fail the agent's instances when the host's Consul agent stops. Maintenance mode is an
//! operator's decision, not a result, so it stays until an operator ends it.

use remora_model::{Folded, Health};

use super::catalog;
use super::change_set::ChangeSet;
use crate::mirror::is_copied_result;

/// Prepares a mirrored node for its agent. The mirrored instances stay until the agent registers
/// them, unless the node's checks kept them out of service and nothing else would.
pub(super) fn node(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let state = change_set.state();
    let mut results = state.checks_of(node, "").iter().filter(|row| is_copied_result(row));
    if results.any(|check| check.status == Health::Critical) {
        let in_maintenance =
            |id: &str| state.checks_of(node, id).iter().any(|row| row.def.is_maintenance());
        let mirrored = state.instances_on_node(node).filter(|row| state.is_mirrored_instance(row));
        let ids: Vec<_> =
            mirrored.map(|row| row.def.id.clone()).filter(|id| !in_maintenance(id)).collect();
        for id in ids {
            catalog::remove_instance(change_set, node, &id);
        }
    }
    remove_checks(change_set, node, "");
}

/// Removes the copied checks of an instance, or those of the node if `instance` is empty.
pub(super) fn remove_checks(change_set: &mut ChangeSet<'_>, node: &Folded, instance: &str) {
    let checks = change_set.state().checks_of(node, instance).iter();
    let copied = checks.filter(|row| is_copied_result(row));
    let ids: Vec<_> = copied.map(|row| row.def.id.clone()).collect();
    for id in ids {
        catalog::remove_check(change_set, node, &id);
    }
}
