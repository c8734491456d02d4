//! Nodes and instances that `remora import consul` has copied, and what they mean to an agent.
//!
//! A *mirrored* node stands for a host that still runs Consul's agent. Unlike other nodes without
//! an agent, it waits for one: the host's new agent takes it over. The mark is in the node's
//! metadata, so it takes the same permission as removing the node.
//!
//! The import writes these nodes only by compare-and-set. So DNS has no gap during the takeover,
//! and other external nodes stay protected.

use remora_model::{CheckDef, Folded, Health, Meta, Source};

use super::State;
use super::rows::{CheckRow, InstanceRow, NodeRow};
use super::service_limit::ServiceLimit;

/// The key in the metadata of a node or an instance that an import has written.
pub use remora_model::catalog_limits::IMPORT_MARK;
/// The value of [`IMPORT_MARK`] on what belongs to a Consul agent.
pub const MIRRORED: &str = "mirror";
/// Begins the id of the check by which a mirrored instance on an agent's node fails with its node in Consul.
pub const MIRRORED_NODE_CHECK: &str = "consul-node:";

fn has_mark(meta: &Meta) -> bool {
    meta.get(IMPORT_MARK).is_some_and(|value| value == MIRRORED)
}

/// Returns true for a check that the checks of the host's new agent replace.
pub(crate) fn is_copied_result(row: &CheckRow) -> bool {
    row.source == Source::Catalog && !row.def.is_maintenance()
}

// Servers of older releases apply the same log, and do not know the mark: hence `has_claims`.
impl State {
    pub(crate) fn is_mirrored_node(&self, row: &NodeRow) -> bool {
        self.has_claims() && row.def.agent.is_none() && has_mark(&row.def.meta)
    }

    pub(crate) fn is_mirrored_instance(&self, row: &InstanceRow) -> bool {
        self.has_claims() && row.source == Source::Catalog && has_mark(&row.def.meta)
    }

    /// Returns true if an agent with this limit may take the node over. It decides the
    /// address, so its join token must allow every service there.
    pub(crate) fn may_take_over(&self, row: &NodeRow, limit: ServiceLimit<'_>) -> bool {
        let node = Folded::new(&row.def.name);
        self.is_mirrored_node(row)
            && self.instances_on_node(&node).all(|instance| limit.allows(&instance.def.name))
    }

    /// Returns Consul's verdict on what an agent's new check is about, if that is mirrored. The
    /// check starts with it: as critical, it would take a healthy instance out of DNS.
    pub fn mirrored_health(&self, node: &Folded, check: &CheckDef) -> Option<Health> {
        let Some(id) = &check.service_id else {
            self.node(node.as_str()).filter(|row| self.is_mirrored_node(row))?;
            return self.check(node, &check.id).map(|row| row.status);
        };
        self.instance(node, id).filter(|row| self.is_mirrored_instance(row))?;
        // Consul's agent may be gone, and then has no verdict.
        if self.check(node, &format!("{MIRRORED_NODE_CHECK}{id}")).is_some() {
            return None;
        }
        let checks = self.checks_of(node, id).iter().chain(self.checks_of(node, ""));
        let mirrored = checks.filter(|row| is_copied_result(row));
        Some(mirrored.map(|row| row.status).max().unwrap_or(Health::Passing))
    }
}
