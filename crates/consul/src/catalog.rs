//! `/v1/catalog`: nodes, services and their instances, read and written directly.

pub mod dump;
pub mod health;
pub mod register;
pub mod service_query;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use serde::Serialize;

use remora_access::Resource;
use remora_model::Folded;
use remora_state::{Command, InstanceRow, InstanceView, NodeRow, State, Topic};

use crate::blocking::cached_query::{self, CacheableQuery, CachedBody, QueryIndex};
use crate::filter::rows::{Node, Service, ServiceNode};
use crate::filter::{Filter, schema};
use crate::http::acl_filter::AclFilter;
use crate::http::error::Result;
use crate::http::go_json::Rows;
use crate::http::params;
use crate::request::{ConsulRequest, HttpResult, read_body};
use crate::row_json::{NodeJson, ServiceJson, ServiceNodeJson};
use service_query::{ServiceSelector, matches_meta, move_to_front, near};

/// Returns the own datacenter, then the linked ones.
pub fn datacenters(call: &ConsulRequest<'_>) -> HttpResult {
    params::consistency(&call.params)?;
    let state = call.frontend.cluster.snapshot();
    let mut names = vec![call.datacenter()];
    names.extend(state.links().into_iter().map(|(name, _)| &**name));
    call.json(&names)
}

pub async fn nodes(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        Ok(Box::new(Nodes {
            filter: Filter::of(&call.params, schema::NODE)?,
            meta: params::node_meta(&call.params),
            near: near(call),
            datacenter: call.datacenter().to_owned(),
            pretty: call.pretty(),
        }))
    })
    .await
}

struct Nodes {
    filter: Filter,
    meta: Vec<(String, String)>,
    near: Option<Folded>,
    datacenter: String,
    pretty: bool,
}

impl CacheableQuery for Nodes {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Nodes]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        QueryIndex { index: state.nodes_index(), found: true }
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_catalog()?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let datacenter = &*self.datacenter;
        let rows = acl_filter.state.nodes().filter(|(name, _)| acl_filter.node(name.as_str()));
        let mut rows: Vec<(&Folded, &Arc<NodeRow>)> = self.filter.apply(|filter| {
            let kept = |row: &Arc<NodeRow>| {
                matches_meta(row, &self.meta) && filter.keeps(&Node { row, datacenter })
            };
            rows.filter(|(_, row)| kept(row)).collect()
        })?;
        if let Some(near) = &self.near {
            move_to_front(&mut rows, |(name, _)| *name == near);
        }
        let rows = Rows(|| rows.iter().map(|(_, row)| NodeJson::new(row, datacenter)));
        Ok(CachedBody::json(&rows, self.pretty))
    }
}

/// Returns the names of all services, each with the tags of all its instances. As in Consul, the
/// index advances whenever an instance changes: gateways read the instances again only then.
pub async fn services(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        Ok(Box::new(Services {
            filter: Filter::of(&call.params, schema::SERVICE_NODE)?,
            meta: params::node_meta(&call.params),
            datacenter: call.datacenter().to_owned(),
            pretty: call.pretty(),
        }))
    })
    .await
}

struct Services {
    filter: Filter,
    meta: Vec<(String, String)>,
    datacenter: String,
    pretty: bool,
}

impl Services {
    /// Returns whether all instances are selected, so that only their tags are read.
    fn is_unrestricted(&self) -> bool {
        self.meta.is_empty() && !self.filter.is_any()
    }

    /// Returns the instances that the parameters select and the caller may read.
    fn select<'a>(&self, acl_filter: &'a AclFilter<'_>) -> Result<Vec<&'a InstanceRow>> {
        let state = acl_filter.state;
        let datacenter = &*self.datacenter;
        self.filter.apply(|filter| {
            let mut selected: Vec<&InstanceRow> = Vec::new();
            for (name, node) in state.nodes() {
                for instance in state.instances_on_node(name) {
                    // A match would reveal the fields of a hidden instance or node.
                    if acl_filter.instance(instance)
                        && matches_meta(node, &self.meta)
                        && filter.keeps(&ServiceNode { instance, node, datacenter })
                    {
                        selected.push(instance);
                    }
                }
            }
            selected
        })
    }
}

impl CacheableQuery for Services {
    fn topics(&self) -> Vec<Topic> {
        match self.is_unrestricted() {
            true => vec![Topic::Services, Topic::Instances],
            false => vec![Topic::Instances, Topic::Nodes],
        }
    }

    fn mark(&self, state: &State) -> QueryIndex {
        let index = match self.is_unrestricted() {
            true => state.registrations_index(),
            false => state.instances_index().max(state.nodes_index()),
        };
        QueryIndex { index, found: true }
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_catalog()?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let mut services = match self.is_unrestricted() {
            true => acl_filter.state.services(),
            false => services_of(&self.select(acl_filter)?),
        };
        services.retain(|(name, _)| acl_filter.service(name));
        Ok(CachedBody::json(&BTreeMap::from_iter(services), self.pretty))
    }

    fn signal(&self, acl_filter: &AclFilter<'_>) -> Result<u64> {
        if self.is_unrestricted() {
            return Ok(acl_filter.state.registrations_index());
        }
        // The sum changes when a selected instance is added, changed or removed.
        Ok(self.select(acl_filter)?.iter().map(|row| row.modified).fold(0, u64::wrapping_add))
    }
}

/// Returns the services of the selected instances, with the tags of only those.
fn services_of(instances: &[&InstanceRow]) -> Vec<(Arc<str>, Vec<Arc<str>>)> {
    let mut services: BTreeMap<Arc<str>, BTreeSet<Arc<str>>> = BTreeMap::new();
    for row in instances {
        let tags = services.entry(row.def.name.clone()).or_default();
        tags.extend(row.def.tags.iter().cloned());
    }
    services.into_iter().map(|(name, tags)| (name, tags.into_iter().collect())).collect()
}

/// Returns all instances of a service, regardless of their health.
pub async fn service(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        let wanted = ServiceSelector::of(call)?;
        let filter = Filter::of(&call.params, schema::SERVICE_NODE)?;
        Ok(Box::new(ServiceInstancesQuery { wanted, filter }))
    })
    .await
}

struct ServiceInstancesQuery {
    wanted: ServiceSelector,
    filter: Filter,
}

impl CacheableQuery for ServiceInstancesQuery {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::ServiceCatalog(self.wanted.folded.clone())]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        let name = &self.wanted.name;
        QueryIndex { index: state.service_catalog_index(name), found: state.has_service(name) }
    }

    fn service(&self) -> Option<&str> {
        Some(&self.wanted.name)
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_service(&self.wanted.name)?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let datacenter = &*self.wanted.datacenter;
        let mut instances: Vec<_> = self.wanted.chosen(acl_filter).collect();
        self.filter.apply(|filter| {
            instances.retain(|view| {
                let InstanceView { instance, node, .. } = *view;
                filter.keeps(&ServiceNode { instance, node, datacenter })
            })
        })?;
        Ok(self.wanted.content(instances, |view| ServiceNodeJson::new(&view, datacenter)))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServicesJson<'a, S> {
    node: Option<NodeJson<'a>>,
    services: S,
}

/// The minimum length of a prefix that identifies a node by its id, as in Consul.
const MIN_ID_PREFIX: usize = 2;

/// Returns a node with its instances by id, or `null` if the node does not exist.
pub async fn node(call: &ConsulRequest<'_>) -> HttpResult {
    of_node(call, false).await
}

/// Like [`node`], with the instances as a list.
pub async fn node_services(call: &ConsulRequest<'_>) -> HttpResult {
    of_node(call, true).await
}

async fn of_node(call: &ConsulRequest<'_>, listed: bool) -> HttpResult {
    let asked = call.name().into_owned();
    // A node that is requested by its id is still watched by its name.
    let state = call.catalog_of(call.frontend.cluster.snapshot()).ok();
    let known = state.and_then(|state| look_up(&state, &asked).map(|(folded, _)| folded.clone()));
    let folded = known.unwrap_or_else(|| Folded::new(&asked));
    cached_query::of_catalog(call, folded.clone().as_str(), || {
        call.required("Missing node name")?;
        Ok(Box::new(NodeServicesQuery {
            asked,
            folded,
            listed,
            filter: Filter::of(&call.params, schema::SERVICE)?,
            datacenter: call.datacenter().to_owned(),
            pretty: call.pretty(),
        }))
    })
    .await
}

struct NodeServicesQuery {
    /// A name, an id, or the prefix of an id.
    asked: String,
    folded: Folded,
    listed: bool,
    filter: Filter,
    datacenter: String,
    pretty: bool,
}

impl CacheableQuery for NodeServicesQuery {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::NodeCatalog(self.folded.clone())]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        QueryIndex {
            index: state.node_catalog_index(self.folded.as_str()),
            found: state.node(self.folded.as_str()).is_some(),
        }
    }

    /// A change of any node can affect which one an id prefix matches.
    fn stamp(&self, state: &State) -> [u64; 2] {
        [state.node_catalog_index(self.folded.as_str()), state.nodes_index()]
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_catalog()?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        // Only a node's name sets the header for hidden rows, which would confirm a guess of its id.
        let is_named = acl_filter.state.node(&self.asked).is_some() && acl_filter.node(&self.asked);
        let is_visible = |name: &str| is_named || acl_filter.authorizer.sees(Resource::Node, name);
        let seen = look_up(acl_filter.state, &self.asked).filter(|it| is_visible(it.0.as_str()));
        let Some((folded, row)) = seen else {
            return Ok(match self.listed {
                true => {
                    CachedBody::json(&NodeServicesJson { node: None, services: () }, self.pretty)
                }
                false => CachedBody::json(&(), self.pretty),
            });
        };
        let instances: Vec<&Arc<InstanceRow>> = self.filter.apply(|filter| {
            let kept =
                |row: &&Arc<InstanceRow>| acl_filter.instance(row) && filter.keeps(&Service(row));
            acl_filter.state.instances_on_node(folded).filter(kept).collect()
        })?;
        let instances = instances.into_iter();
        let node = Some(NodeJson::new(row, &self.datacenter));
        Ok(if self.listed {
            let services: Vec<ServiceJson<'_>> = instances.map(|row| ServiceJson(row)).collect();
            CachedBody::json(&NodeServicesJson { node, services }, self.pretty)
        } else {
            let services: BTreeMap<&str, ServiceJson<'_>> =
                instances.map(|row| (&*row.def.id, ServiceJson(row))).collect();
            CachedBody::json(&NodeServicesJson { node, services }, self.pretty)
        })
    }
}

/// Finds a node by its name, its id, or the prefix of an id that only one node has.
fn look_up<'a>(state: &'a State, asked: &str) -> Option<(&'a Folded, &'a Arc<NodeRow>)> {
    if let Some(found) = state.node_named(&Folded::new(asked)) {
        return Some(found);
    }
    if asked.len() < MIN_ID_PREFIX {
        return None;
    }
    only(state.nodes_with_id_prefix(asked))
}

pub async fn register(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let datacenter = call.frontend.cluster.datacenter();
    let ops = register::register(&body, datacenter, &call.frontend.cluster.snapshot())?;
    call.propose(Command::Catalog(ops)).await?;
    call.json(&true)
}

pub async fn deregister(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let op = register::deregister(&body, call.frontend.cluster.datacenter())?;
    call.propose(Command::Catalog(vec![op])).await?;
    call.json(&true)
}

/// Returns the item if there is exactly one.
pub fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    items.next().is_none().then_some(first)
}
