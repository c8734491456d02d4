//! Restarts of an agent's app, in an order that leaves each service a healthy instance.
//!
//! All replicas see a changed key at the same moment. Each announces its restart with a passing
//! check on its node, so the indexes of these checks order the restarts. That needs no right to
//! any key.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{CheckDef, CheckKind, Folded, Health, Source};
use remora_state::{CheckRow, InstanceView, PRESENCE_CHECK, State};

use super::local_state::{Check, Edit, LocalState};
use super::plan::{DRAINING, has_dependent_session};

/// The check that announces a restart. It stays until the app is healthy again.
pub(super) const RESTARTING: &str = "agentRestarting";

/// The phases of a restart. The app is drained between the first two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPhase {
    /// The app will be restarted, and still serves.
    Announced,
    /// The new app runs, and its checks decide whether it gets clients.
    Started,
    /// Others need not wait for this app any longer.
    Finished,
}

pub(super) fn edits(phase: RestartPhase) -> Vec<Edit> {
    let remove = |id: &str| Edit::RemoveCheck(id.into());
    match phase {
        RestartPhase::Announced => {
            let def = CheckDef::new(RESTARTING, "Restarting", CheckKind::Static);
            let output = "The app on this node is being restarted";
            vec![Edit::PutCheck(
                Check::new(def, Source::System).with_result(Health::Passing, output),
            )]
        }
        RestartPhase::Started => vec![remove(DRAINING)],
        RestartPhase::Finished => vec![remove(DRAINING), remove(RESTARTING)],
    }
}

/// Returns the checks whose results have to come from the new app. A check with a session stays as
/// it is, or a lock would be lost. So does a TTL check of the API, whose owner may be another
/// process that reports rarely.
pub(super) fn checks_to_reset(local: &LocalState, state: &State) -> Vec<Arc<str>> {
    let of_app = local.checks().filter(|check| {
        let is_measured = match check.def.kind {
            CheckKind::Probe { .. } => true,
            CheckKind::Ttl { .. } => check.source == Source::Config,
            _ => false,
        };
        is_measured && check.def.service_id.is_some()
    });
    let ids = of_app.map(|check| check.def.id.clone());
    ids.filter(|id| !has_dependent_session(state, &local.folded, id)).collect()
}

/// Returns the instances of apps on a node.
pub fn app_instances<'a>(state: &'a State, node: &Folded) -> Vec<InstanceView<'a>> {
    let rows = state.instances_on_node(node).filter(|row| row.source != Source::System);
    let is_own = |view: &InstanceView<'_>| view.instance.node == *node;
    let services: BTreeSet<&str> = rows.map(|row| &*row.def.name).collect();
    services.into_iter().flat_map(|service| state.instances(service).filter(is_own)).collect()
}

/// Returns the services of a node's apps that have an instance on another node that is alive.
pub fn replicated_services(state: &State, node: &Folded) -> BTreeSet<String> {
    let own = app_instances(state, node).into_iter().map(|view| &*view.instance.def.name);
    let is_replica = |view: InstanceView<'_>| view.instance.node != *node && is_alive(&view);
    own.filter(|service| state.instances(service).any(is_replica)).map(str::to_owned).collect()
}

/// Returns one of the services `among` that would have no healthy instance if `node` restarted now.
/// Instances whose restart was announced earlier do not count.
pub fn service_that_needs<'a>(
    state: &State,
    node: &Folded,
    among: &'a BTreeSet<String>,
) -> Option<&'a str> {
    let own = state.check(node, RESTARTING)?.create;
    among.iter().map(String::as_str).find(|service| {
        let (here, others): (Vec<_>, Vec<_>) =
            state.healthy(service, None).partition(|view| view.instance.node == *node);
        let is_earlier = |view| node_check(view, RESTARTING).is_some_and(|it| it.create < own);
        !here.is_empty() && others.iter().all(is_earlier)
    })
}

/// Returns whether the instance's app is being restarted, or waits for its turn.
pub fn is_restarting(view: &InstanceView<'_>) -> bool {
    is_alive(view) && node_check(view, RESTARTING).is_some()
}

fn is_alive(view: &InstanceView<'_>) -> bool {
    node_check(view, PRESENCE_CHECK).is_none_or(|check| check.status != Health::Critical)
}

fn node_check<'a>(view: &InstanceView<'a>, id: &str) -> Option<&'a Arc<CheckRow>> {
    view.node_checks.iter().find(|check| &*check.def.id == id)
}
