//! Anti-entropy: computes the difference between the catalog and the local state.
//!
//! The catalog is the authority for instances that were registered by API: one that was removed
//! there stays removed. Rows of the config file and of the agent itself are restored. Other rows on
//! this node are never changed. The catalog gives way to the local state only for pending rows, and
//! after a recovery, when it may be as old as a backup.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{CheckDef, CheckKind, Health, Source, UNCHECKED_SINCE_RETURN};
use remora_state::{CatalogOp, CheckRow, CommandRejected, State};

use super::local_state::{Check, Edit, LocalState, Service};
use super::moved_instances::endpoint;
use super::plan::{has_dependent_session, runs_program};
use super::published_checks::{publish, restore};
use super::scope::Scope;

/// The output of a check without a result since the agent started.
pub(super) const NOT_CHECKED_YET: &str = "Not checked yet since the agent started";

/// The output of a check that the catalog assigns to this agent, but that the agent does not run.
pub(super) const NOT_APPROVED: &str =
    "Not checked: this agent was not asked for it, or may not run it. Register it again";

/// Returns the edits of the local state that follow from the catalog. Instances that were
/// registered by API in an earlier run are adopted, those that were removed from the catalog are
/// dropped, and overridden tags are adopted.
pub(super) fn adopt_catalog(local: &LocalState, state: &State, scope: &Scope) -> Vec<Edit> {
    let node = &local.folded;
    let mut edits = Vec::new();
    if is_outdated(local, state) {
        return edits;
    }
    let mut forgotten = BTreeSet::new();
    // If the whole node was removed, its instances were lost, not deregistered.
    let lost = match state.node(node.as_str()) {
        None => true,
        Some(row) => local.node_create.is_some_and(|known| known != row.create),
    };
    for service in scope.services(local) {
        match state.instance(node, &service.def.id) {
            None if service.source == Source::Api && !lost => {
                forgotten.insert(service.def.id.clone());
                edits.push(Edit::RemoveService(service.def.id.clone()));
            }
            Some(row) if service.def.enable_tag_override && row.def.tags != service.def.tags => {
                let mut service = service.clone();
                service.def.tags = row.def.tags.clone();
                edits.push(Edit::PutService(service));
            }
            _ => {}
        }
    }
    for check in
        scope.checks(local).into_iter().filter(|check| check.source == Source::Api && !lost)
    {
        let gone_with = check.def.service_id.as_ref().is_some_and(|id| forgotten.contains(id));
        if !gone_with && state.check(node, &check.def.id).is_none() {
            edits.push(Edit::RemoveCheck(check.def.id.clone()));
        }
    }
    adopt(local, state, scope, &mut edits);
    edits.retain(|edit| !local.pending.has_edit(edit, local));
    edits
}

/// Returns edits that restore the last status of checks that have no result yet, if it still holds
/// or if they replace checks that were mirrored from Consul. Others get a mark if only their agent
/// was lost.
pub(super) fn restore_statuses(local: &LocalState, state: &State) -> Vec<Edit> {
    let node = &local.folded;
    let fresh =
        local.checks().filter(|check| check.status == check.def.initial && check.output.is_empty());
    let fresh = fresh.filter(|check| !local.pending.has_result(&check.def.id));
    let resumed = fresh.filter_map(|check| {
        if let Some(status) = check.mirrored_status(node, state) {
            return Some(Check { status, ..check.clone() });
        }
        let row = state.check(node, &check.def.id)?;
        // It was restored from the disk alone, before the first sync.
        if (check.source, row.source) == (Source::Api, Source::Api) {
            return Some(adopted_check(local, check.def.clone(), row, state));
        }
        if still_holds(local, row, state) {
            return Some(check.clone().with_result(row.status, &row.output));
        }
        (check.status == Health::Critical && was_only_agent_lost(local, row, state))
            .then(|| check.clone().with_result(Health::Critical, UNCHECKED_SINCE_RETURN))
    });
    resumed.map(Edit::PutCheck).collect()
}

/// Returns whether the catalog has everything that apps registered here. Only then does a row that
/// is missing later mean that it was deregistered.
pub(super) fn has_all_api_rows(local: &LocalState, state: &State, scope: &Scope) -> bool {
    let node = &local.folded;
    let mut services =
        scope.services(local).into_iter().filter(|service| service.source == Source::Api);
    let mut checks = scope.checks(local).into_iter().filter(|check| check.source == Source::Api);
    services.all(|service| state.instance(node, &service.def.id).is_some())
        && checks.all(|check| state.check(node, &check.def.id).is_some())
}

fn adopt(local: &LocalState, state: &State, scope: &Scope, edits: &mut Vec<Edit>) {
    let node = &local.folded;
    let mut adopted: BTreeSet<Arc<str>> = BTreeSet::new();
    for row in scope.instance_rows(state, node).into_iter().filter(|row| row.source == Source::Api)
    {
        if local.service(&row.def.id).is_none() {
            adopted.insert(row.def.id.clone());
            edits.push(Edit::PutService(Service { def: (*row.def).clone(), source: Source::Api }));
        }
    }
    for row in scope.check_rows(state, node).into_iter().filter(|row| row.source == Source::Api) {
        let subject = row.def.service_id.as_ref();
        let ours = subject.is_none_or(|id| adopted.contains(id) || local.service(id).is_some());
        if ours
            && local.check(&row.def.id).is_none()
            && let Some(def) = runnable_def(local, row)
        {
            edits.push(Edit::PutCheck(adopted_check(local, def, row, state)));
        }
    }
}

/// Returns the whole definition of a row, if this agent may run it.
fn runnable_def(local: &LocalState, row: &CheckRow) -> Option<CheckDef> {
    restore(local, &row.def).filter(|def| {
        (local.exec_checks || !runs_program(def)) && local.approved_checks.allows(def)
    })
}

/// Returns a check of an earlier run. It is critical until its first result. It keeps its status if
/// no agent runs it, if that status still holds, or if it has a TTL, which then starts anew.
pub(super) fn adopted_check(
    local: &LocalState,
    def: CheckDef,
    row: &CheckRow,
    state: &State,
) -> Check {
    let keeps_status = match def.kind {
        CheckKind::Static | CheckKind::Maintenance | CheckKind::Presence => true,
        CheckKind::Ttl { .. } => {
            state.check(&row.node, CheckDef::DRAINED).is_none() && !has_moved(local, row, state)
        }
        _ => false,
    };
    let check = Check::new(def, row.source);
    if keeps_status || still_holds(local, row, state) {
        return check.with_result(row.status, &row.output);
    }
    if was_only_agent_lost(local, row, state) {
        return check.with_result(Health::Critical, UNCHECKED_SINCE_RETURN);
    }
    check.with_result(Health::Critical, NOT_CHECKED_YET)
}

/// Returns whether a check passed until the agent was lost, and nothing else is known against its
/// instance. Upstreams try such an instance as a last resort, and the agent's return must not end that.
/// The result itself is too old to keep: the host may have rebooted.
fn was_only_agent_lost(local: &LocalState, row: &CheckRow, state: &State) -> bool {
    let of_node = state.checks_of(&row.node, "").iter();
    let mut failing =
        of_node.filter(|check| check.source == Source::System && check.status == Health::Critical);
    matches!(row.def.kind, CheckKind::Probe { .. } | CheckKind::Ttl { .. })
        && (row.status != Health::Critical || &*row.output == UNCHECKED_SINCE_RETURN)
        && is_about_same_app(local, row, state)
        && failing.all(|check| state.is_only_agent_gone(check))
}

/// Returns whether a result of the agent's last run counts until the next one. It does if the apps
/// have stayed in service meanwhile, or if a session would end otherwise.
fn still_holds(local: &LocalState, row: &CheckRow, state: &State) -> bool {
    stayed_in_service(local, row, state) || has_dependent_session(state, &row.node, &row.def.id)
}

pub(super) fn stayed_in_service(local: &LocalState, row: &CheckRow, state: &State) -> bool {
    let mut of_node = state.checks_of(&row.node, "").iter();
    let was_down = of_node.any(|it| it.source == Source::System && it.status == Health::Critical);
    !was_down && is_about_same_app(local, row, state)
}

/// Returns whether a result is this agent's, about an app that may still run at the same address.
fn is_about_same_app(local: &LocalState, row: &CheckRow, state: &State) -> bool {
    !(has_moved(local, row, state) || local.supervises_app)
        && row.source != Source::Catalog
        && row.def.kind != CheckKind::Static
}

/// Returns whether the instance of a check has another address than the one in the catalog, for which
/// its result was made.
fn has_moved(local: &LocalState, row: &CheckRow, state: &State) -> bool {
    let id = row.def.service_id.as_deref().unwrap_or_default();
    let (Some(node), Some(old)) = (state.node(row.node.as_str()), state.instance(&row.node, id))
    else {
        return false;
    };
    let new = local.service(id).map_or(&*old.def, |service| &service.def);
    endpoint(new, &local.node) != endpoint(&old.def, &node.def)
}

/// Returns the operations that make the catalog match the local state; none if it does.
pub(super) fn diff(local: &LocalState, state: &State, scope: &Scope) -> Vec<CatalogOp> {
    let node = &local.folded;
    let mut ops = Vec::new();
    if state.node(node.as_str()).is_none_or(|row| row.def != local.node) {
        ops.push(CatalogOp::PutNode(local.node.clone()));
    }
    for service in scope.services(local) {
        let row = state.instance(node, &service.def.id);
        if row.is_none_or(|row| *row.def != service.def || row.source != service.source) {
            ops.push(Edit::PutService(service.clone()).op(local));
        }
    }
    ops.extend(scope.checks(local).into_iter().filter_map(|check| check_op(local, check, state)));
    let is_outdated = is_outdated(local, state);
    for row in scope.instance_rows(state, node) {
        if is_left_over(row.source, is_outdated) && local.service(&row.def.id).is_none() {
            ops.push(Edit::RemoveService(row.def.id.clone()).op(local));
        }
    }
    for row in scope.check_rows(state, node) {
        if is_left_over(row.source, is_outdated && &*row.output != NOT_APPROVED)
            && local.check(&row.def.id).is_none()
        {
            ops.push(Edit::RemoveCheck(row.def.id.clone()).op(local));
        }
    }
    // No agent runs these checks. They must neither pass for ever nor keep an outdated reason of
    // failure.
    let left = scope.check_rows(state, node).into_iter().filter(|row| {
        let is_reported = row.status == Health::Critical && &*row.output == NOT_APPROVED;
        row.source == Source::Api
            && !is_reported
            && !is_outdated
            && local.check(&row.def.id).is_none()
    });
    ops.extend(left.filter(|row| runnable_def(local, row).is_none()).map(|row| {
        let (node, check) = (node.clone(), row.def.id.clone());
        CatalogOp::Report { node, check, status: Health::Critical, output: NOT_APPROVED.to_owned() }
    }));
    ops
}

/// Removes the operations for services that the agent's join token does not allow, because the
/// servers would reject the others with them. Returns why the first such service is denied.
pub(super) fn drop_denied(
    ops: &mut Vec<CatalogOp>,
    local: &LocalState,
    state: &State,
) -> Option<CommandRejected> {
    let mut first = None;
    ops.retain(|op| {
        let id = match op {
            CatalogOp::PutInstance { def, .. } => Some(&def.id),
            CatalogOp::PutCheck { def, .. } => def.service_id.as_ref(),
            _ => None,
        };
        let Some(service) = id.and_then(|id| local.service(id)) else { return true };
        let Err(denied) = state.check_service_on(&local.folded, &service.def.name) else {
            return true;
        };
        first.get_or_insert(denied);
        false
    });
    first
}

/// Returns the operation that updates the row of a check; none if it is up to date.
pub(super) fn check_op(local: &LocalState, check: &Check, state: &State) -> Option<CatalogOp> {
    let node = &local.folded;
    match state.check(node, &check.def.id) {
        Some(row) if *row.def == publish(local, check) && row.source == check.source => {
            let same = row.status == check.status && *row.output == *check.output;
            (!same).then(|| check.report(node))
        }
        _ => Some(check.put(local)),
    }
}

/// Returns whether a row that the local state lacks is from an earlier config, or was deregistered.
fn is_left_over(source: Source, is_outdated: bool) -> bool {
    matches!(source, Source::Config | Source::System) || source == Source::Api && is_outdated
}

/// Returns whether the catalog was recovered since it last matched the local state.
fn is_outdated(local: &LocalState, state: &State) -> bool {
    local.history.is_some_and(|known| state.is_recovered_since(known))
}
