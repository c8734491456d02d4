//! Removes Consul's checks from what an agent takes over, in the same command. Left in place, they
//! would fail the agent's instances when the host's Consul agent stops.

use remora_model::{Folded, Health, Source};

use super::catalog;
use super::change_set::ChangeSet;

/// Prepares a mirrored node for its agent. The mirrored instances stay until the agent registers
/// them, unless the node's checks kept them out of service.
pub(super) fn node(change_set: &mut ChangeSet<'_>, node: &Folded) {
    let state = change_set.state();
    if state.checks_of(node, "").iter().any(|check| check.status == Health::Critical) {
        let mirrored = state.instances_on_node(node).filter(|row| state.is_mirrored_instance(row));
        let ids: Vec<_> = mirrored.map(|row| row.def.id.clone()).collect();
        for id in ids {
            catalog::remove_instance(change_set, node, &id);
        }
    }
    remove_checks(change_set, node, "");
}

/// Removes the copied checks of an instance, or those of the node if `instance` is empty.
pub(super) fn remove_checks(change_set: &mut ChangeSet<'_>, node: &Folded, instance: &str) {
    let checks = change_set.state().checks_of(node, instance).iter();
    let copied = checks.filter(|row| row.source == Source::Catalog);
    let ids: Vec<_> = copied.map(|row| row.def.id.clone()).collect();
    for id in ids {
        catalog::remove_check(change_set, node, &id);
    }
}
