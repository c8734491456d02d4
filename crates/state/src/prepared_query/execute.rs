//! Executes a prepared query.

use std::sync::Arc;

use remora_model::{Folded, Health, NodeName};

use super::QueryTarget;
use crate::State;
use crate::catalog::health_view::InstanceView;

/// The outcome of a query's failover.
pub struct Failover<'a> {
    /// The last datacenter that could be read, with its catalog.
    pub last: Option<(&'a Arc<str>, State)>,
    /// The number of datacenters that were tried, also unreadable ones.
    pub attempts: u32,
    /// If none had a result: why one of them could not tell.
    pub error: Option<String>,
}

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

    /// Tries other datacenters until one has a result, unless this one has. One whose link is failing
    /// may be down, so it counts only if no other has a result.
    pub fn fail_over(
        &self,
        target: &QueryTarget,
        has_result: impl Fn(&State) -> bool,
    ) -> Failover<'_> {
        let mut failover = Failover { last: None, attempts: 0, error: None };
        if !target.has_failover() || has_result(self) {
            return failover;
        }
        let mut stale = None;
        for name in self.failover_order(target) {
            failover.attempts += 1;
            match self.catalog_for(name, &target.service) {
                Ok((remote, is_stale)) if has_result(&remote) => {
                    let found = Failover { last: Some((name, remote)), error: None, ..failover };
                    if !is_stale {
                        return found;
                    }
                    stale.get_or_insert(found);
                }
                Ok((remote, _)) => failover.last = Some((name, remote)),
                Err(why) => failover.error = Some(why.to_string()),
            }
        }
        stale.unwrap_or(failover)
    }

    /// Returns the nearest datacenters, then those that the query lists. As in Consul, unknown names
    /// are skipped.
    pub(crate) fn failover_order(&self, target: &QueryTarget) -> Vec<&Arc<str>> {
        let links: Vec<_> = self.links().into_iter().map(|(name, _)| name).collect();
        let nearest = usize::try_from(target.nearest).unwrap_or_default();
        let mut order: Vec<_> = links.iter().copied().take(nearest).collect();
        for listed in target.listed_datacenters() {
            let link = links.iter().copied().find(|name| ***name == **listed);
            order.extend(link.filter(|name| !order.contains(name)));
        }
        order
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
    pub fn has_failover(&self) -> bool {
        self.nearest > 0 || self.listed_datacenters().next().is_some()
    }

    fn listed_datacenters(&self) -> impl Iterator<Item = &String> {
        self.datacenters.iter().chain(&self.elsewhere).flatten()
    }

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
