//! Executes a prepared query.

use remora_model::{Folded, Health, NodeName};

use super::QueryTarget;
use crate::State;
use crate::catalog::health_view::InstanceView;

impl State {
    /// Returns the instances that match the query, ordered by node and id. The API frontend
    /// shuffles them, sorts them by proximity and applies the limit.
    pub fn execute<'a>(&'a self, target: &QueryTarget) -> Vec<InstanceView<'a>> {
        if target.connect {
            return Vec::new();
        }
        let all = self.instances(&target.service);
        all.filter(|view| target.matches_health(view) && target.matches_filters(view)).collect()
    }
}

/// Returns the node whose instances are returned first, according to the `Near` option of a query
/// or request. `agent` is the agent that responds.
pub fn near(wanted: &str, agent: &NodeName) -> Option<Folded> {
    match wanted {
        "" => None,
        _ if is_near_agent(wanted) => Some(agent.folded()),
        node => Some(Folded::new(node)),
    }
}

/// Returns whether a `Near` option means the responding agent, and not a node of that name.
pub fn is_near_agent(wanted: &str) -> bool {
    matches!(wanted, "_agent" | "_ip")
}

impl QueryTarget {
    fn matches_health(&self, view: &InstanceView<'_>) -> bool {
        let ignored = |id: &str| self.ignored_checks.iter().flatten().any(|other| other == id);
        let counted = view.all_checks().filter(|check| !ignored(&check.def.id));
        match Health::worst(counted.map(|check| check.status)) {
            Health::Passing => true,
            Health::Warning => !self.only_passing,
            Health::Critical => false,
        }
    }

    fn matches_filters(&self, view: &InstanceView<'_>) -> bool {
        let def = &view.instance.def;
        let tags = self.tags.iter().flatten().all(|tag| match tag.strip_prefix('!') {
            Some(unwanted) => !def.has_tag(unwanted),
            None => def.has_tag(tag),
        });
        let node = &view.node.def.meta;
        tags && self.node_meta.iter().flatten().all(|(key, value)| node.get(key) == Some(value))
            && self.service_meta.iter().flatten().all(|(k, value)| def.meta.get(k) == Some(value))
    }
}
