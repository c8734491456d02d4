//! `/v1/internal/ui/nodes`: all nodes with their instances and checks, at one index. Links read it.

use serde::Serialize;

use remora_state::{State, Topic};

use super::json::{CheckJson, NodeJson, ServiceJson};
use crate::blocking::cached_query::{self, CacheableQuery, CachedBody, QueryIndex};
use crate::http::auth::AclFilter;
use crate::http::error::{ConsulError, Result};
use crate::http::request::{ConsulRequest, HttpResult};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeDumpJson<'a> {
    #[serde(flatten)]
    node: NodeJson<'a>,
    services: Vec<ServiceJson<'a>>,
    checks: Vec<CheckJson<'a>>,
}

struct Dump {
    datacenter: String,
    pretty: bool,
}

pub async fn answer(call: &ConsulRequest<'_>) -> HttpResult {
    cached_query::of_catalog(call, "", || {
        if call.params.get("filter").is_some_and(|filter| !filter.is_empty()) {
            return Err(ConsulError::bad("this route has no filter"));
        }
        Ok(Box::new(Dump { datacenter: call.datacenter().to_owned(), pretty: call.pretty() }))
    })
    .await
}

impl CacheableQuery for Dump {
    fn topics(&self) -> Vec<Topic> {
        vec![Topic::Nodes, Topic::Instances, Topic::Checks]
    }

    fn mark(&self, state: &State) -> QueryIndex {
        let index = state.nodes_index().max(state.instances_index()).max(state.checks_index());
        QueryIndex { index, found: true }
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        Ok(acl_filter.state.require_catalog()?)
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        let state = acl_filter.state;
        let nodes = state.nodes().filter(|(name, _)| acl_filter.node(name.as_str()));
        let rows = nodes.map(|(name, row)| {
            let instances = state.instances_on_node(name).filter(|row| acl_filter.instance(row));
            let checks = state.checks_on_node(name).filter(|row| acl_filter.check(row));
            NodeDumpJson {
                node: NodeJson::new(row, &self.datacenter),
                services: instances.map(|row| ServiceJson(row)).collect(),
                checks: checks.map(|row| CheckJson::of(state, row)).collect(),
            }
        });
        Ok(CachedBody::json(&rows.collect::<Vec<_>>(), self.pretty))
    }
}
