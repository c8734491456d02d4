//! `/v1/health`: instances with their checks, and checks by service, node or state.

use std::sync::Arc;

use remora_access::Resource;
use remora_go::strconv::parse_bool;
use remora_model::{Folded, Health};
use remora_state::{CheckRow, State, Topic};

use super::service_query::{ServiceSelector, matches_meta};
use crate::blocking::cached_query::{self, CacheableQuery, CachedBody, QueryIndex};
use crate::filter::rows::{Check, Instance};
use crate::filter::{Filter, schema};
use crate::http::acl_filter::AclFilter;
use crate::http::error::{ConsulError, Result};
use crate::http::go_json::Rows;
use crate::http::params;
use crate::request::{ConsulRequest, HttpResult};
use crate::row_json::{CheckJson, HealthJson, state_filter};

/// Handles `health/service/:name`. `tag`, `node-meta`, `passing`, `filter` and `near` select or
/// order the rows, and do not change the index.
pub async fn service(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        let wanted = ServiceSelector::of(call)?;
        let passing = passing(call)?;
        let filter = Filter::of(&call.params, schema::HEALTH)?;
        Ok(Box::new(ServiceHealthQuery { wanted, passing, filter }))
    })
    .await
}

/// The query of `health/service/:name`.
pub struct ServiceHealthQuery {
    pub wanted: ServiceSelector,
    pub passing: bool,
    pub filter: Filter,
}

impl CacheableQuery for ServiceHealthQuery {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Service(self.wanted.folded.clone())]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        let name = &self.wanted.name;
        QueryIndex { index: state.service_health_index(name), found: state.has_service(name) }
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
        instances.retain(|view| !self.passing || view.health() == Health::Passing);
        self.filter.apply(|filter| {
            instances.retain(|view| filter.keeps(&Instance { view, datacenter }))
        })?;
        Ok(self.wanted.content(instances, |view| HealthJson { view, datacenter }))
    }
}

/// Parses a boolean in Go's spellings. The parameter without a value is true.
fn passing(call: &ConsulRequest<'_>) -> Result<bool> {
    match call.params.get("passing") {
        None => Ok(false),
        Some("") => Ok(true),
        Some(text) => parse_bool(text).map_err(|_| ConsulError::bad("Invalid value for ?passing")),
    }
}

/// Handles `health/checks/:service`: returns the checks of the instances, not those of their nodes.
pub async fn checks(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        let wanted = ServiceSelector::of(call)?;
        Ok(Box::new(ServiceChecksQuery { wanted, which: CheckSelector::of(call)? }))
    })
    .await
}

/// The parameters that select checks.
struct CheckSelector {
    filter: Filter,
    meta: Vec<(String, String)>,
    pretty: bool,
}

impl CheckSelector {
    fn of(call: &ConsulRequest<'_>) -> Result<CheckSelector> {
        Ok(CheckSelector {
            filter: Filter::of(&call.params, schema::CHECK)?,
            meta: params::node_meta(&call.params),
            pretty: call.pretty(),
        })
    }

    /// Encodes the selected checks. Looks up the node and the instance of each.
    fn content<'a>(
        &self,
        acl_filter: &'a AclFilter<'_>,
        checks: impl Iterator<Item = &'a Arc<CheckRow>>,
    ) -> Result<CachedBody> {
        let state = acl_filter.state;
        let checks: Vec<&Arc<CheckRow>> = self.filter.apply(|filter| {
            let kept = |row: &&Arc<CheckRow>| {
                acl_filter.check(row) && filter.keeps(&Check::of(state, row))
            };
            checks.filter(kept).collect()
        })?;
        let rows =
            Rows(|| checks.iter().map(|row| CheckJson::of(state, row).for_caller(acl_filter)));
        Ok(CachedBody::json(&rows, self.pretty))
    }
}

struct ServiceChecksQuery {
    wanted: ServiceSelector,
    which: CheckSelector,
}

impl CacheableQuery for ServiceChecksQuery {
    fn topics(&self) -> Vec<Topic> {
        let service = self.wanted.folded.clone();
        match self.which.meta.is_empty() {
            true => vec![Topic::ServiceChecks(service)],
            false => vec![Topic::ServiceChecks(service.clone()), Topic::ServiceCatalog(service)],
        }
    }

    fn mark(&self, state: &State) -> QueryIndex {
        let [checks, catalog] = self.stamp(state);
        let index = if self.which.meta.is_empty() { checks } else { checks.max(catalog) };
        QueryIndex { index, found: state.has_service(&self.wanted.name) }
    }

    /// The rows contain the names of nodes.
    fn stamp(&self, state: &State) -> [u64; 2] {
        let name = &self.wanted.name;
        [state.service_checks_index(name), state.service_catalog_index(name)]
    }

    fn service(&self) -> Option<&str> {
        Some(&self.wanted.name)
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_service(&self.wanted.name)?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let mut rows: Vec<CheckJson<'_>> = Vec::new();
        self.which.filter.apply(|filter| {
            for instance in self.wanted.chosen(acl_filter) {
                let (node, def) = (&instance.node.def.name, &instance.instance.def);
                let kept = |row: &&Arc<CheckRow>| filter.keeps(&Check::new(row, node, Some(def)));
                let checks = instance.checks.iter().filter(kept);
                let checks = checks.map(|row| CheckJson::new(row, node, Some(def)));
                rows.extend(checks.map(|check| check.for_caller(acl_filter)));
            }
        })?;
        Ok(CachedBody::json(&rows, self.which.pretty))
    }
}

/// Handles `health/node/:node`: returns all checks on the node.
pub async fn node(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        let name = call.required("Missing node name")?;
        let node = Folded::new(&name);
        Ok(Box::new(NodeChecksQuery {
            is_own: node == call.node() && call.linked().is_none(),
            node,
            which: CheckSelector::of(call)?,
        }))
    })
    .await
}

struct NodeChecksQuery {
    node: Folded,
    /// Every agent holds all rows of its own node.
    is_own: bool,
    which: CheckSelector,
}

impl CacheableQuery for NodeChecksQuery {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Node(self.node.clone())]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        QueryIndex {
            index: state.node_index(self.node.as_str()),
            found: state.checks_on_node(&self.node).next().is_some(),
        }
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        if self.is_own { Ok(()) } else { Ok(acl_filter.state.require_catalog()?) }
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        self.which.content(acl_filter, acl_filter.state.checks_on_node(&self.node))
    }
}

/// Handles `health/state/:state`: returns all checks in that state. An unknown state matches none.
/// The index also advances when an instance changes, because Consul's agents then write its checks.
pub async fn state(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        call.required("Missing check state")?;
        Ok(Box::new(StateChecksQuery {
            wanted: state_filter(&call.rest),
            which: CheckSelector::of(call)?,
        }))
    })
    .await
}

struct StateChecksQuery {
    /// `None` matches no check, and `Some(None)` matches any state.
    wanted: Option<Option<Health>>,
    which: CheckSelector,
}

impl CacheableQuery for StateChecksQuery {
    fn topics(&self) -> Vec<Topic> {
        match self.which.meta.is_empty() {
            true => vec![Topic::Checks, Topic::Instances],
            false => vec![Topic::Checks, Topic::Instances, Topic::Nodes],
        }
    }

    fn mark(&self, state: &State) -> QueryIndex {
        let [checks, nodes] = self.stamp(state);
        let index = if self.which.meta.is_empty() { checks } else { checks.max(nodes) };
        QueryIndex { index, found: true }
    }

    /// The rows contain the names of nodes.
    fn stamp(&self, state: &State) -> [u64; 2] {
        [state.checks_index().max(state.registrations_index()), state.nodes_index()]
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_catalog()?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let of_node = |row: &CheckRow| {
            let node = acl_filter.state.node(row.node.as_str());
            self.which.meta.is_empty()
                || node.is_some_and(|node| matches_meta(node, &self.which.meta))
        };
        // Records hidden checks, whatever their status and their node's metadata.
        if ![Resource::Node, Resource::Service].iter().all(|it| acl_filter.authorizer.sees_all(*it))
        {
            let _ = acl_filter.state.checks().all(|row| acl_filter.check(row));
        }
        let checks = match self.wanted {
            None => Vec::new(),
            Some(None) => acl_filter.state.checks().collect(),
            Some(Some(status)) => acl_filter.state.checks_with_status(status),
        };
        self.which.content(acl_filter, checks.into_iter().filter(|row| of_node(row)))
    }

    fn signal(&self, acl_filter: &AclFilter<'_>) -> Result<u64> {
        let is_unrestricted =
            self.wanted == Some(None) && self.which.meta.is_empty() && !self.which.filter.is_any();
        Ok(if is_unrestricted { acl_filter.state.registrations_index() } else { 0 })
    }
}
