//! `/v1/internal/ui/nodes`: all nodes with their instances and checks, at one index. Links read it.
//! With `?cursor`, which Consul ignores, they get only the changes since their last response.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use serde::Serialize;

use remora_link::{CLUSTER_HEADER, CURSOR_HEADER};
use remora_model::{Folded, limits};
use remora_state::{InstanceRow, State, Topic};

use crate::blocking::cached_query::{self, CacheableQuery, CachedBody, QueryIndex};
use crate::blocking::{self, Class, View};
use crate::context::cursors::{Cursor, TOPICS};
use crate::http::acl_filter::AclFilter;
use crate::http::error::{ConsulError, Result};
use crate::http::go_json::Rows;
use crate::request::{ConsulRequest, HttpResult};
use crate::row_json::{CheckJson, NodeJson, ServiceJson};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeDumpJson<'a> {
    #[serde(flatten)]
    node: NodeJson<'a>,
    services: Vec<ServiceJson<'a>>,
    checks: Vec<CheckJson<'a>>,
}

/// What is in `changed`, but not in `nodes`, was removed.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChangesJson<'a> {
    changed: &'a [(Folded, Arc<str>)],
    nodes: Vec<NodeDumpJson<'a>>,
}

impl<'a> NodeDumpJson<'a> {
    fn new(
        state: &'a State,
        name: &Folded,
        instances: impl Iterator<Item = &'a Arc<InstanceRow>>,
        datacenter: &'a str,
    ) -> Option<Self> {
        let services: Vec<_> = instances.map(|row| ServiceJson(row)).collect();
        let ids = services.iter().map(|it| &*it.0.def.id).chain([""]);
        let mut checks: Vec<_> = ids.flat_map(|id| state.checks_of(name, id)).collect();
        checks.sort_unstable_by_key(|row| &row.def.id);
        let checks = checks.into_iter().map(|row| CheckJson::of(state, row)).collect();
        let node = NodeJson::new(state.node(name.as_str())?, datacenter);
        Some(NodeDumpJson { node, services, checks })
    }
}

struct Dump {
    datacenter: String,
    pretty: bool,
}

pub async fn answer(call: &ConsulRequest<'_>) -> HttpResult {
    if let Some(cursor) = call.params.number("cursor")? {
        return if cursor == 0 { begin(call).await } else { resume(call, cursor).await };
    }
    cached_query::of_catalog(call, "", || {
        if call.params.get("filter").is_some_and(|filter| !filter.is_empty()) {
            return Err(ConsulError::bad("this route has no filter"));
        }
        Ok(Box::new(Dump { datacenter: call.datacenter().to_owned(), pretty: call.pretty() }))
    })
    .await
}

/// Responds with the selected services of the whole catalog.
async fn begin(call: &ConsulRequest<'_>) -> HttpResult {
    let view =
        blocking::read(call.frontend, Class::Catalog, &call.options()?, || TOPICS.into(), mark)
            .await?;
    let state = &*view.state;
    state.require_catalog()?;
    let acl_filter = call.acl_filter(state)?;
    let services: BTreeSet<_> = call.params.all("service").map(Folded::new).collect();
    if call.uri.query().is_some_and(|query| query.len() > limits::LINK_QUERY) {
        return Err(ConsulError::bad("the list of services is too long"));
    }
    let cursor = Cursor::new(state, &call.requester.caller, services);
    let nodes = state.nodes().filter(|(name, _)| acl_filter.node(name.as_str()));
    let nodes = nodes.filter_map(|(name, _)| {
        let instances = state.instances_on_node(name).filter(|row| cursor.shares_instance(row));
        NodeDumpJson::new(state, name, instances, call.datacenter())
    });
    let nodes: Vec<_> = nodes.collect();
    // A caller without rights must not make the agent maintain a cursor.
    if nodes.is_empty() {
        Ok(view.respond(call, &nodes))
    } else {
        respond(call, &view, &nodes, cursor)
    }
}

/// Waits for changes since the last response. 410 tells the link to begin again.
async fn resume(call: &ConsulRequest<'_>, id: u64) -> HttpResult {
    let gone = || ConsulError::new(StatusCode::GONE, "the cursor is unknown or outdated");
    let options = call.options()?;
    let cursor = Mutex::new(call.frontend.cursors.take(id).ok_or_else(gone)?);
    blocking::until(call, &options, TOPICS.into(), |it| cursor.lock().advance(it) > 0).await?;
    let view =
        blocking::read_now(call.frontend, Class::Catalog, &options, |it| mark(it).index).await?;
    let (state, mut cursor) = (&*view.state, cursor.into_inner());
    state.require_catalog()?;
    cursor.advance(state);
    if !cursor.renew_rights(state, &call.requester.caller) {
        return Err(gone());
    }
    let changed = Vec::from_iter(std::mem::take(&mut cursor.changed));
    let nodes = changed.chunk_by(|a, b| a.0 == b.0).filter_map(|on_node| {
        let (name, _) = on_node.first().filter(|(name, _)| cursor.shares(state, name, ""))?;
        let instances = on_node.iter().filter_map(|(_, id)| state.instance(name, id));
        let instances = instances.filter(|row| cursor.shares_instance(row));
        NodeDumpJson::new(state, name, instances, call.datacenter())
    });
    respond(call, &view, &ChangesJson { changed: &changed, nodes: nodes.collect() }, cursor)
}

fn respond(call: &ConsulRequest<'_>, view: &View, body: &impl Serialize, at: Cursor) -> HttpResult {
    let mut response = view.respond(call, body);
    response.headers_mut().insert(CURSOR_HEADER, call.frontend.cursors.put(at).into());
    response.headers_mut().insert(CLUSTER_HEADER, (view.state.identity().cluster as u64).into());
    Ok(response)
}

fn mark(state: &State) -> QueryIndex {
    let index = state.nodes_index().max(state.instances_index()).max(state.checks_index());
    QueryIndex { index, found: true }
}

impl CacheableQuery for Dump {
    fn topics(&self) -> Vec<Topic> {
        TOPICS.into()
    }

    fn mark(&self, state: &State) -> QueryIndex {
        mark(state)
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_catalog()?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let state = acl_filter.state;
        let nodes = || state.nodes().filter(|(name, _)| acl_filter.node(name.as_str()));
        let rows = Rows(|| {
            nodes().filter_map(|(name, _)| {
                let instances =
                    state.instances_on_node(name).filter(|row| acl_filter.instance(row));
                NodeDumpJson::new(state, name, instances, &self.datacenter)
            })
        });
        Ok(CachedBody::json(&rows, self.pretty))
    }
}
