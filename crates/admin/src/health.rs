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

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::routing::get;
use http::{HeaderMap, Response};
use serde::Deserialize;

use remora_access::Visibility;
use remora_model::fold;

use super::credentials::TokenParam;
use super::{AdminParts, json};

pub(super) use changes::HealthChanges;
use instances::{Instance, instances_on};
use listing::Selection;
use nodes::NodeSources;

/// State shared by the handlers of the health endpoints.
struct HealthState {
    parts: Arc<AdminParts>,
    changes: HealthChanges,
}

/// Returns the routes, and starts to record health changes.
pub fn routes(parts: &Arc<AdminParts>) -> Router<Arc<AdminParts>> {
    let changes = HealthChanges::default();
    let (recording, stop) =
        (changes.clone().follow(parts.cluster.clone()), parts.context.shutdown.clone());
    parts.context.tasks.spawn("health changes", async move {
        stop.or(recording).await;
    });
    let problems = super::problems::routes(parts, &changes);
    Router::new()
        .route("/status/services", get(list_services))
        .route("/status/changes", get(list_changes))
        .route("/status/catalog/services", get(page_services))
        .route("/status/catalog/instances", get(page_instances))
        .route("/status/catalog/nodes", get(page_nodes))
        .with_state(Arc::new(HealthState { parts: parts.clone(), changes }))
        .merge(problems)
}

async fn list_services(
    State(pages): State<Arc<HealthState>>,
    Query(token_param): Query<TokenParam>,
    headers: HeaderMap,
) -> Response<Body> {
    let state = pages.parts.cluster.snapshot();
    let visibility = visibility(&pages.parts, &state, &token_param, &headers).await;
    json(&pages.parts, &services::summaries(&state, &visibility, &pages.changes.of_services()))
}

async fn page_services(
    State(pages): State<Arc<HealthState>>,
    Query(token_param): Query<TokenParam>,
    Query(selection): Query<Selection>,
    headers: HeaderMap,
) -> Response<Body> {
    let state = pages.parts.cluster.snapshot();
    let visibility = visibility(&pages.parts, &state, &token_param, &headers).await;
    let rows = services::summaries(&state, &visibility, &pages.changes.of_services());
    json(&pages.parts, &selection.page(rows))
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
    State(pages): State<Arc<HealthState>>,
    Query(token_param): Query<TokenParam>,
    Query(owner): Query<InstanceOwner>,
    Query(selection): Query<Selection>,
    headers: HeaderMap,
) -> Response<Body> {
    let unreachable = pages.parts.cluster.silent().await;
    let state = pages.parts.cluster.snapshot();
    let visibility = visibility(&pages.parts, &state, &token_param, &headers).await;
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
    let rows = views.into_iter().map(|view| Instance::new(&state, view, &unreachable));
    json(&pages.parts, &selection.page(rows.collect()))
}

/// Restricts the list of nodes, including its totals.
#[derive(Deserialize)]
struct NodeScope {
    name: Option<String>,
    role: Option<String>,
}

async fn page_nodes(
    State(pages): State<Arc<HealthState>>,
    Query(token_param): Query<TokenParam>,
    Query(scope): Query<NodeScope>,
    Query(selection): Query<Selection>,
    headers: HeaderMap,
) -> Response<Body> {
    let cluster = &pages.parts.cluster;
    let unreachable = cluster.silent().await;
    let state = cluster.snapshot();
    let visibility = visibility(&pages.parts, &state, &token_param, &headers).await;
    let sources = NodeSources {
        state: &state,
        visibility: &visibility,
        cluster_status: &cluster.cluster_status(),
        unreachable: &unreachable,
    };
    let selected = scope.name.as_deref().map(fold);
    let mut rows = sources.nodes(|name| selected.as_ref().is_none_or(|only| *only == fold(name)));
    rows.retain(|node| scope.role.as_deref().is_none_or(|role| role == node.role));
    json(&pages.parts, &selection.page(rows))
}

async fn list_changes(
    State(pages): State<Arc<HealthState>>,
    Query(token_param): Query<TokenParam>,
    headers: HeaderMap,
) -> Response<Body> {
    let state = pages.parts.cluster.snapshot();
    let visibility = visibility(&pages.parts, &state, &token_param, &headers).await;
    let mut changes = pages.changes.last();
    changes.retain(|change| {
        let is_node = change.service.is_empty();
        visibility.node(&change.node) && (is_node || visibility.service(&change.service))
    });
    json(&pages.parts, &changes)
}

async fn visibility(
    parts: &AdminParts,
    state: &remora_state::State,
    token_param: &TokenParam,
    headers: &HeaderMap,
) -> Visibility {
    let caller = parts.caller(&token_param.or_default(headers, &parts.cluster)).await;
    state.visibility(&caller, &Visibility::default()).unwrap_or_default()
}
