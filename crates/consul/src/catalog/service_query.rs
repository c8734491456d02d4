//! Selects and sorts the instances of a service for a query.

use remora_model::Folded;
use remora_state::{InstanceView, NodeRow};

use crate::blocking::cached_query::CachedBody;
use crate::http::acl_filter::AclFilter;
use crate::http::error::Result;
use crate::http::go_json::Rows;
use crate::http::params;
use crate::request::ConsulRequest;

/// The parameters that the queries of health and catalog share.
pub struct ServiceSelector {
    pub name: String,
    pub folded: Folded,
    pub datacenter: String,
    tags: Vec<String>,
    meta: Vec<(String, String)>,
    near: Option<Folded>,
    pretty: bool,
}

impl ServiceSelector {
    pub fn of(call: &ConsulRequest<'_>) -> Result<ServiceSelector> {
        let name = call.required("Missing service name")?.into_owned();
        Ok(ServiceSelector {
            folded: Folded::new(&name),
            name,
            datacenter: call.datacenter().to_owned(),
            tags: call.params.all("tag").map(str::to_owned).collect(),
            meta: params::node_meta(&call.params),
            near: near(call),
            pretty: call.pretty(),
        })
    }

    /// Selects all instances of a service.
    pub fn all(name: String, datacenter: String) -> ServiceSelector {
        let folded = Folded::new(&name);
        let (tags, meta) = (Vec::new(), Vec::new());
        ServiceSelector { name, folded, datacenter, tags, meta, near: None, pretty: false }
    }

    /// Returns the instances that match `tag` and `node-meta` and that the caller may see.
    pub fn chosen<'a>(
        &'a self,
        acl_filter: &'a AclFilter<'a>,
    ) -> impl Iterator<Item = InstanceView<'a>> {
        let has_tags =
            |view: &InstanceView<'_>| self.tags.iter().all(|tag| view.instance.def.has_tag(tag));
        let instances = acl_filter.state.instances(&self.name);
        let visible = instances.filter(|view| acl_filter.instance(view.instance));
        visible.filter(has_tags).filter(|view| matches_meta(view.node, &self.meta))
    }

    /// Encodes the instances in Consul's order, by node and id. Clients compare responses, and
    /// shard keys by the position in the list. With `near`, the instances of that node come first.
    pub fn content<'a, R: serde::Serialize>(
        &self,
        mut instances: Vec<InstanceView<'a>>,
        row: impl Fn(InstanceView<'a>) -> R,
    ) -> CachedBody {
        if let Some(near) = &self.near {
            move_to_front(&mut instances, |view| view.instance.node == *near);
        }
        CachedBody::json(&Rows(|| instances.iter().copied().map(&row)), self.pretty)
    }
}

/// Returns the node whose instances come first in the response.
pub fn near(call: &ConsulRequest<'_>) -> Option<Folded> {
    remora_state::near(call.params.get("near").unwrap_or_default(), call.frontend.cluster.name())
}

/// Moves the matching rows before the others. Both groups keep their order.
pub fn move_to_front<T>(rows: &mut Vec<T>, matches: impl Fn(&T) -> bool) {
    let front: Vec<T> = rows.extract_if(.., |row| matches(row)).collect();
    rows.splice(..0, front);
}

pub fn matches_meta(node: &NodeRow, meta: &[(String, String)]) -> bool {
    meta.iter().all(|(key, value)| node.def.meta.get(key).is_some_and(|known| known == value))
}
