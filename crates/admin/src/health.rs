//! `/status/services`, `/status/changes` and `/status/catalog/`: the health of services, instances
//! and nodes. All respond from the agent's own state, also without a leader.

mod changes;
mod instances;
mod listing;
mod nodes;
mod services;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::Query;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use serde::Deserialize;

use remora_http::reserve_copies;
use remora_model::fold;

use super::credentials::Reader;
use super::error::Result;
use super::json::json;
use super::parts::{AdminParts, AdminState};

pub(super) use changes::HealthChanges;
pub(super) use instances::has_left;
use instances::{Instance, instances_on};
use listing::Selection;
use nodes::NodeSources;

/// Starts to record the changes of health.
pub fn record_changes(parts: &AdminParts) -> HealthChanges {
    let changes = HealthChanges::default();
    let recording = changes.clone().follow(parts.cluster.clone());
    parts.context.spawn_until_shutdown("health changes", recording);
    changes
}

/// Returns the routes, which need [`HealthChanges`] as an extension.
pub fn routes() -> Router<Arc<AdminParts>> {
    Router::new()
        .route("/status/services", get(list_services))
        .route("/status/changes", get(list_changes))
        .route("/status/catalog/services", get(page_services))
        .route("/status/catalog/instances", get(page_instances))
        .route("/status/catalog/nodes", get(page_nodes))
}

async fn list_services(
    parts: AdminState,
    Extension(changes): Extension<HealthChanges>,
    reader: Reader,
) -> Result<Response> {
    let visibility = reader.visibility(&parts).await?;
    let state = parts.frontends.with_latest(parts.cluster.snapshot());
    let mut rows = services::summaries(&state, &visibility, &changes.of_services());
    // `remora status` must work when tags have filled the catalog.
    let tags: usize = rows.iter().flat_map(|row| &row.tags).map(|tag| tag.len()).sum();
    if tags > remora_http::max_response_size() / 2 {
        rows.iter_mut().for_each(|row| row.tags.clear());
    }
    Ok(json(&rows))
}

async fn page_services(
    parts: AdminState,
    Extension(changes): Extension<HealthChanges>,
    reader: Reader,
    Query(selection): Query<Selection>,
) -> Result<Response> {
    let visibility = reader.visibility(&parts).await?;
    let state = parts.frontends.with_latest(parts.cluster.snapshot());
    let rows = services::summaries(&state, &visibility, &changes.of_services());
    Ok(json(&selection.page(rows)))
}

/// Whose instances are listed. Names are parameters, because a path cannot carry a name like `..`.
#[derive(Deserialize)]
#[serde(untagged, expecting = "specify the parameter service, node or id")]
enum InstanceOwner {
    Service { service: String },
    Node { node: String, id: Option<String> },
    AnyNode { id: String },
}

async fn page_instances(
    parts: AdminState,
    reader: Reader,
    Query(owner): Query<InstanceOwner>,
    Query(selection): Query<Selection>,
) -> Result<Response> {
    let unreachable = parts.cluster.silent().await;
    let visibility = reader.visibility(&parts).await?;
    let state = parts.frontends.with_latest(parts.cluster.snapshot());
    let mut views: Vec<_> = match &owner {
        InstanceOwner::Service { service } => state.instances(service).collect(),
        InstanceOwner::Node { node, id } => {
            let all = state.node(node).map(|row| instances_on(&state, row)).unwrap_or_default();
            let is_selected = |own: &str| id.as_deref().is_none_or(|id| id == own);
            all.into_iter().filter(|view| is_selected(&view.instance.def.id)).collect()
        }
        InstanceOwner::AnyNode { id } => {
            let nodes = state.nodes().filter(|(node, _)| state.instance(node, id).is_some());
            let all = nodes.flat_map(|(_, row)| instances_on(&state, row));
            all.filter(|view| *view.instance.def.id == **id).collect()
        }
    };
    views.retain(|view| {
        visibility.service(&view.instance.def.name) && visibility.node(&view.node.def.name)
    });
    let _memory = reserve_copies(views.len())?;
    let rows = views.into_iter().map(|view| Instance::new(&state, view, &unreachable));
    Ok(json(&selection.page(rows.collect())))
}

/// Restricts the list of nodes, including its totals.
#[derive(Deserialize)]
struct NodeScope {
    name: Option<String>,
    role: Option<String>,
}

async fn page_nodes(
    parts: AdminState,
    reader: Reader,
    Query(scope): Query<NodeScope>,
    Query(selection): Query<Selection>,
) -> Result<Response> {
    let cluster = &parts.cluster;
    let unreachable = cluster.silent().await;
    let visibility = reader.visibility(&parts).await?;
    let state = parts.frontends.with_latest(cluster.snapshot());
    let sources = NodeSources {
        state: &state,
        visibility: &visibility,
        cluster_status: &cluster.cluster_status(),
        unreachable: &unreachable,
    };
    let selected = scope.name.as_deref().map(fold);
    let visible = state.nodes().filter(|(name, _)| visibility.node(name.as_str()));
    let _memory = reserve_copies(if selected.is_some() { 1 } else { visible.count() })?;
    let mut rows = sources.nodes(|name| selected.as_ref().is_none_or(|only| *only == fold(name)));
    rows.retain(|node| scope.role.as_deref().is_none_or(|role| role == node.role));
    Ok(json(&selection.page(rows)))
}

async fn list_changes(
    parts: AdminState,
    Extension(changes): Extension<HealthChanges>,
    reader: Reader,
) -> Result<Response> {
    let visibility = reader.visibility(&parts).await?;
    let mut changes = changes.last();
    changes.retain(|change| {
        let is_node = change.service.is_empty();
        visibility.node(&change.node) && (is_node || visibility.service(&change.service))
    });
    Ok(json(&changes))
}
