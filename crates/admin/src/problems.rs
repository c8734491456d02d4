//! `/status/problems`: the diagnosis of what the caller may see. It responds from the agent's own
//! state, also without a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use axum::Extension;
use axum::response::Response;

use remora_access::{Resource, Visibility};
use remora_admin_api::check_title;
use remora_model::{Folded, Health, NAMESPACE_META};
use remora_state::{CheckRow, InstanceView, State};

use super::agent_access::AgentAccess;
use super::credentials::Reader;
use super::diagnosis::{self, Catalog, FailingInstance, Failure, Service};
use super::error::Result;
use super::health::{HealthChanges, has_left};
use super::json::json;
use super::parts::AdminState;
use super::problem_reports;
use super::status;

pub async fn show(
    parts: AdminState,
    Extension(changes): Extension<HealthChanges>,
    reader: Reader,
) -> Result<Response> {
    let caller = reader.caller_of_diagnosis(&parts).await?;
    // Reading the page itself keeps one place that decides what of it a caller may see.
    let status = status::read(&parts, &caller).await;
    let state = parts.frontends.with_latest(parts.cluster.snapshot());
    let visibility = state.visibility(&caller, &Visibility::default()).unwrap_or_default();
    let mut catalog = read_catalog(&state, &visibility, &changes);
    if let Ok(access) = AgentAccess::new(&state, &caller)
        && parts.cluster.require_server().is_ok()
    {
        let reported = problem_reports::read(&parts.cluster, access.rights.sees_all(Resource::Key));
        let reported = reported.into_iter().map(|(member, all)| (member.name.to_string(), all));
        catalog.reported = reported.filter(|(node, _)| access.may_read(node)).collect();
        catalog.shared_services = shared_services(&state, &visibility);
        catalog.is_filtered |= state.members().any(|it| !access.may_read(it.name.as_str()));
    }
    Ok(json(&diagnosis::diagnose(&status, &catalog, SystemTime::now())))
}

/// Collects what does not pass, from the nodes and the services that have a failing check.
fn read_catalog(state: &State, visibility: &Visibility, changes: &HealthChanges) -> Catalog {
    let mut catalog = Catalog { node_changes: node_changes(changes), ..Catalog::default() };
    for (key, node) in state.nodes() {
        let checks = state.checks_of(key, "");
        if !visibility.node(&node.def.name) {
            catalog.is_filtered = true;
        } else if !has_left(state, node) && !checks.iter().any(|check| check.def.is_maintenance()) {
            catalog.nodes.extend(worst_failure(checks).map(|it| (node.def.name.to_string(), it)));
        }
    }
    let changed = changes.of_services();
    let failing = failing_services(state);
    for name in state.service_names() {
        if !visibility.service(name.as_str()) {
            catalog.is_filtered = true;
        } else if failing.contains(name)
            && let Some(service) = read_service(state, name, visibility)
        {
            let changed = changed.get(name).map(ToString::to_string);
            catalog.services.push(Service { changed, ..service });
        }
    }
    catalog
}

/// Returns the services whose instances are in several Kubernetes namespaces, with those.
fn shared_services(state: &State, visibility: &Visibility) -> BTreeMap<String, BTreeSet<String>> {
    let mut shared = BTreeMap::new();
    for name in state.service_names().filter(|name| visibility.service(name.as_str())) {
        let visible =
            state.instances(name.as_str()).filter(|it| visibility.node(&it.node.def.name));
        let namespaces: BTreeSet<&str> =
            visible.filter_map(|it| namespace_of(state, &it)).collect();
        if namespaces.len() > 1 {
            shared.insert(name.to_string(), namespaces.into_iter().map(str::to_owned).collect());
        }
    }
    shared
}

/// Returns the namespace of an instance that a sync or a sidecar has registered.
fn namespace_of<'a>(state: &State, view: &InstanceView<'a>) -> Option<&'a str> {
    let node = &view.node.def;
    if let Some(namespace) = view.instance.def.meta.get(NAMESPACE_META) {
        return Some(namespace);
    }
    if node.agent.is_some_and(|agent| state.has_joined_by_login(agent)) {
        return node.name.rsplit_once('.').map(|(_pod, namespace)| namespace);
    }
    node.meta.get(NAMESPACE_META).map(String::as_str)
}

/// Returns the services with an instance whose own check, or whose node's, does not pass.
fn failing_services(state: &State) -> BTreeSet<Folded> {
    let mut services = BTreeSet::new();
    let mut nodes = BTreeSet::new();
    let statuses = [Health::Warning, Health::Critical].into_iter();
    for check in statuses.flat_map(|status| state.checks_with_status(status)) {
        match &check.def.service_id {
            Some(id) => {
                let instance = state.instance(&check.node, id);
                services.extend(instance.map(|row| Folded::of(&row.def.name)));
            }
            None => _ = nodes.insert(&check.node),
        }
    }
    let on_nodes = nodes.into_iter().flat_map(|node| state.instances_on_node(node));
    services.extend(on_nodes.map(|row| Folded::of(&row.def.name)));
    services
}

/// Returns none if every visible instance passes.
fn read_service(state: &State, name: &Folded, visibility: &Visibility) -> Option<Service> {
    let mut service = Service::default();
    for view in state.instances(name.as_str()) {
        if !visibility.node(&view.node.def.name) || has_left(state, view.node) {
            continue;
        }
        if view.health() == Health::Passing {
            service.passing += 1;
            continue;
        }
        service.name = view.instance.def.name.to_string();
        if let Some(check) = view.all_checks().find(|check| check.def.is_maintenance()) {
            service.maintenance += 1;
            service.maintenance_reason = check.def.notes.to_string();
            continue;
        }
        if view.health() == Health::Warning {
            service.warning += 1;
        } else {
            service.critical += 1;
        }
        let node = view.node.def.name.to_string();
        service.failing.push(FailingInstance { node, own_failure: worst_failure(view.checks) });
    }
    (!service.name.is_empty()).then_some(service)
}

fn worst_failure(checks: &[Arc<CheckRow>]) -> Option<Failure> {
    let failing = checks.iter().filter(|check| check.status != Health::Passing);
    // A missing heartbeat makes the results of the node's other checks stale.
    let worst = failing
        .max_by_key(|check| (check.status, &*check.def.id == remora_state::PRESENCE_CHECK))?;
    Some(Failure {
        status: worst.status,
        check: check_title(&worst.def.id, &worst.def.name).to_owned(),
        output: worst.output.to_string(),
    })
}

fn node_changes(changes: &HealthChanges) -> BTreeMap<String, String> {
    let oldest_first = changes.last().into_iter().rev();
    let of_nodes = oldest_first.filter(|change| change.service.is_empty());
    of_nodes.map(|change| (change.node.to_string(), change.at.to_string())).collect()
}
