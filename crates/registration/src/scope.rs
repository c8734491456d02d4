//! Limits a comparison with the catalog to the rows that may differ. Pure.
//!
//! A row that was equal in the last comparison, and has changed on neither side since, is still
//! equal. The local state records its own changes. Those of the catalog follow from two of its
//! versions. An old version keeps the replaced rows of all nodes in memory, so one is held only
//! from a command of this agent until the next comparison. Others rarely write to this node: if
//! they do at another time, everything is compared.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{Folded, Index};
use remora_state::{CatalogOp, CatalogRows, CheckRow, InstanceRow, State};

use super::local_state::{Check, Edit, LocalState, Service};

/// The ids of some instances and checks of this agent's node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RowIds {
    pub(super) services: BTreeSet<Arc<str>>,
    pub(super) checks: BTreeSet<Arc<str>>,
}

impl RowIds {
    /// Adds the row that an edit puts or removes.
    pub(super) fn note(&mut self, edit: &Edit) {
        match edit {
            Edit::PutService(service) => self.services.insert(service.def.id.clone()),
            Edit::RemoveService(id) => self.services.insert(id.clone()),
            Edit::PutCheck(check) => self.checks.insert(check.def.id.clone()),
            Edit::RemoveCheck(id) => self.checks.insert(id.clone()),
        };
    }
}

/// The rows that a comparison looks at, on both sides. Each method returns them ordered by id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Scope {
    Everything,
    Only(RowIds),
}

impl Scope {
    pub(super) fn services<'a>(&self, local: &'a LocalState) -> Vec<&'a Service> {
        match self {
            Scope::Everything => local.services().collect(),
            Scope::Only(ids) => ids.services.iter().filter_map(|id| local.service(id)).collect(),
        }
    }

    pub(super) fn checks<'a>(&self, local: &'a LocalState) -> Vec<&'a Check> {
        match self {
            Scope::Everything => local.checks().collect(),
            Scope::Only(ids) => ids.checks.iter().filter_map(|id| local.check(id)).collect(),
        }
    }

    pub(super) fn instance_rows<'a>(
        &self,
        state: &'a State,
        node: &'a Folded,
    ) -> Vec<&'a Arc<InstanceRow>> {
        match self {
            Scope::Everything => state.instances_on_node(node).collect(),
            Scope::Only(ids) => {
                ids.services.iter().filter_map(|id| state.instance(node, id)).collect()
            }
        }
    }

    pub(super) fn check_rows<'a>(
        &self,
        state: &'a State,
        node: &'a Folded,
    ) -> Vec<&'a Arc<CheckRow>> {
        match self {
            Scope::Everything => state.checks_on_node(node).collect(),
            Scope::Only(ids) => ids.checks.iter().filter_map(|id| state.check(node, id)).collect(),
        }
    }
}

/// Identifies a version of a node with everything on it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NodeVersion {
    lineage: u64,
    /// The index at which the node's own row was written.
    modified: Index,
    index: Index,
}

impl NodeVersion {
    fn of(state: &State, node: &Folded) -> Option<NodeVersion> {
        let modified = state.node(node.as_str())?.modified;
        let index = state.node_index(node.as_str());
        Some(NodeVersion { lineage: state.identity().lineage, modified, index })
    }
}

/// What the last comparison leaves for the next.
#[derive(Default)]
pub(super) struct LastComparison {
    /// The node as it was compared. None if the next comparison must look at everything.
    version: Option<NodeVersion>,
    /// A catalog that has this version of the node.
    rows: Option<CatalogRows>,
    /// The rows that differed.
    differences: RowIds,
}

impl LastComparison {
    /// Records a comparison with this state, and the operations that it found necessary.
    pub(super) fn new(state: &State, node: &Folded, ops: &[CatalogOp]) -> LastComparison {
        let mut differences = RowIds::default();
        for op in ops {
            match op {
                CatalogOp::PutInstance { def, .. } => differences.services.insert(def.id.clone()),
                CatalogOp::RemoveInstance { id, .. } => differences.services.insert(id.clone()),
                CatalogOp::PutCheck { def, .. } => differences.checks.insert(def.id.clone()),
                CatalogOp::Report { check: id, .. } | CatalogOp::RemoveCheck { id, .. } => {
                    differences.checks.insert(id.clone())
                }
                CatalogOp::PutNode(_) | CatalogOp::RemoveNode(_) => continue,
            };
        }
        LastComparison { version: NodeVersion::of(state, node), rows: None, differences }
    }

    /// Holds the catalog before a command changes it. A comparison must follow, which releases it.
    pub(super) fn hold_catalog(&mut self, state: &State, node: &Folded) {
        if self.version.is_some() && self.version == NodeVersion::of(state, node) {
            self.rows = Some(state.catalog_rows());
        }
    }

    /// Returns the rows that may differ now, and takes the changes of the local state.
    pub(super) fn into_scope(self, local: &mut LocalState, state: &State) -> Scope {
        let mut ids = std::mem::take(&mut local.changed);
        let node = &local.folded;
        let (Some(old), Some(new)) = (self.version, NodeVersion::of(state, node)) else {
            return Scope::Everything;
        };
        // What a missing row means depends on the node's row.
        if (old.lineage, old.modified) != (new.lineage, new.modified) {
            return Scope::Everything;
        }
        if old.index != new.index {
            let Some(rows) = self.rows else { return Scope::Everything };
            ids.services.extend(state.instances_changed_since(&rows, node));
            ids.checks.extend(state.checks_changed_since(&rows, node));
        }
        ids.services.extend(self.differences.services);
        ids.checks.extend(self.differences.checks);
        // A check is adopted and dropped with its instance.
        for service in &ids.services {
            ids.checks.extend(local.checks_of(service).cloned());
            ids.checks.extend(state.checks_of(node, service).iter().map(|row| row.def.id.clone()));
        }
        Scope::Only(ids)
    }
}
