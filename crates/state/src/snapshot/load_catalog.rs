//! Loads the catalog from a snapshot. A state that is being loaded has no subscribers, so no topic
//! is woken and no index moves.

use std::sync::Arc;

use remora_model::{Folded, Index};

use crate::catalog::{Catalog, InstanceEntry, NodeEntry};
use crate::links::LinkChange;
use crate::rows::{CheckKey, CheckRow, InstanceRow, NodeRow};

impl Catalog {
    /// Adds a node. Nodes must be loaded before instances, and these before checks.
    pub fn load_node(&mut self, name: Folded, mut row: Arc<NodeRow>) {
        if let Some(row) = Arc::get_mut(&mut row) {
            self.share_node(&name, row);
        }
        self.agents.replace(None, Some(&row));
        self.tally.replace(None, Some(&row));
        self.address_index.move_node(&name, None, Some(&row));
        let entry = NodeEntry { row, checks: Default::default(), catalog_index: 0, index: 0 };
        self.nodes.insert(name, entry);
    }

    pub fn load_instance(&mut self, mut row: Arc<InstanceRow>) {
        if let Some(row) = Arc::get_mut(&mut row) {
            self.share_instance(row);
        }
        self.tally.replace(None, Some(&row));
        self.address_index.move_instance(None, Some(&row));
        self.summaries.move_instance(None, Some(&row));
        self.link_instance(InstanceEntry { row, checks: Default::default() });
    }

    pub fn load_check(&mut self, mut row: Arc<CheckRow>) {
        if let Some(row) = Arc::get_mut(&mut row) {
            self.share_check(row);
        }
        let key = CheckKey { node: row.node.clone(), id: row.def.id.clone() };
        self.attach_check(&key, row.def.service_id.as_ref(), Some(&row));
        let old = self.checks.insert(row.clone());
        self.tally.replace(old.as_ref(), Some(&row));
        self.summaries.move_check(&key, old.as_deref(), Some(&row));
    }

    /// Adds the row of a linked catalog, if the change has one.
    pub fn load_linked(&mut self, change: LinkChange) {
        match change {
            LinkChange::Node(name, Some(row)) => self.load_node(name, row),
            LinkChange::Instance(_, Some(row)) => self.load_instance(row),
            LinkChange::Check(_, Some(row)) => self.load_check(row),
            _ => {}
        }
    }

    pub fn load_node_indexes(&mut self, name: &Folded, indexes: [Index; 2]) {
        self.nodes.update(name, |entry| [entry.catalog_index, entry.index] = indexes);
    }

    pub fn load_service_indexes(&mut self, name: &Folded, indexes: [Index; 3]) {
        if let Some(entry) = self.services.get_mut(name) {
            [entry.catalog_index, entry.health_index, entry.checks_index] = indexes;
        }
    }
}
