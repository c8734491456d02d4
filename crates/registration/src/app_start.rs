//! Keeps the configured instances out of service until the agent has started its app.
//!
//! Each instance has a check of its own. A check of the node would also hide what the app may need in
//! order to start, such as a database that another process has registered here.

use remora_model::{CheckDef, CheckKind, Folded, Health, Source};
use remora_state::State;

use super::local_state::{Check, Edit, LocalState, Service};

fn check_id(instance: &str) -> String {
    format!("agentStarting:{instance}")
}

/// Returns whether an instance of the service on this node is out of service until its app starts.
pub fn awaits_app(state: &State, node: &Folded, service: &Folded) -> bool {
    let mut own =
        state.instances_on_node(node).filter(|row| Folded::new(&row.def.name) == *service);
    own.any(|row| state.check(node, &check_id(&row.def.id)).is_some())
}

/// Returns the edits that take all instances out of service.
pub(super) fn hold(local: &LocalState) -> Vec<Edit> {
    local.services().map(|service| Edit::PutCheck(starting_check(service))).collect()
}

fn starting_check(service: &Service) -> Check {
    let mut def = CheckDef::new(&check_id(&service.def.id), "Starting", CheckKind::Static);
    def.service_id = Some(service.def.id.clone());
    Check::new(def, Source::System).with_result(Health::Critical, "The app has not started yet")
}

/// Returns the edits that undo [`hold`] for the instances of one service, or else of all.
pub(super) fn release(local: &LocalState, name: Option<&Folded>) -> Vec<Edit> {
    local
        .services()
        .filter(|service| name.is_none_or(|name| *name == Folded::new(&service.def.name)))
        .filter_map(|service| local.check(&check_id(&service.def.id)))
        .filter(|check| check.source == Source::System)
        .map(|check| Edit::RemoveCheck(check.def.id.clone()))
        .collect()
}
