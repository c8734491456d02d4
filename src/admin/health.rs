//! `/status/services` and `/status/changes`: the health of all services, and how it changed.

mod changes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::routing::get;
use http::{HeaderMap, Response};
use serde::Serialize;

use remora_access::Visibility;
use remora_model::Folded;

use super::credentials::TokenParam;
use super::{AdminParts, json};

pub(super) use changes::HealthChanges;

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
        .with_state(Arc::new(HealthState { parts: parts.clone(), changes }))
        .merge(problems)
}

/// A service with the number of its instances in each status.
#[derive(Debug, Default, Serialize)]
struct ServiceSummary {
    name: Arc<str>,
    passing: usize,
    warning: usize,
    critical: usize,
    maintenance: usize,
    nodes: usize,
    tags: BTreeSet<Arc<str>>,
    /// When the health of an instance last changed. None: not since the start of this agent.
    changed: Option<Arc<str>>,
}

/// Responds from the agent's own state, also without a leader.
async fn list_services(
    State(pages): State<Arc<HealthState>>,
    Query(token_param): Query<TokenParam>,
    headers: HeaderMap,
) -> Response<Body> {
    let state = pages.parts.cluster.snapshot();
    let visibility = visibility(&pages.parts, &state, &token_param, &headers).await;
    let changed = pages.changes.of_services();
    let names = state.service_names().filter(|name| visibility.service(name.as_str()));
    let summaries = names.filter_map(|name| {
        let summary = summary(&state, name, &visibility)?;
        Some(ServiceSummary { changed: changed.get(name).cloned(), ..summary })
    });
    json(&pages.parts, &summaries.collect::<Vec<_>>())
}

fn summary(
    state: &remora_state::State,
    name: &Folded,
    sees: &Visibility,
) -> Option<ServiceSummary> {
    let mut summary = ServiceSummary::default();
    let mut nodes = BTreeSet::new();
    for view in state.instances(name.as_str()).filter(|view| sees.node(&view.node.def.name)) {
        // It is kept for its agent's next start, and has not failed.
        let agent = view.node.def.agent.and_then(|id| state.member(id));
        if agent.is_some_and(|agent| state.has_left(agent)) {
            continue;
        }
        let count = match changes::status(view) {
            "passing" => &mut summary.passing,
            "warning" => &mut summary.warning,
            changes::MAINTENANCE => &mut summary.maintenance,
            _ => &mut summary.critical,
        };
        *count += 1;
        summary.name = view.instance.def.name.clone();
        summary.tags.extend(view.instance.def.tags.iter().cloned());
        nodes.insert(&view.instance.node);
    }
    summary.nodes = nodes.len();
    (summary.nodes > 0).then_some(summary)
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
    let caller = parts.caller(&token_param.credential(headers)).await;
    state.visibility(&caller, &Visibility::default()).unwrap_or_default()
}
