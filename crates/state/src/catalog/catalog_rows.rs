//! Finds the instances and checks of a node that changed between two states.

use std::sync::Arc;

use remora_model::Folded;

use super::Catalog;
use crate::State;

/// One version of the catalog. It keeps every row that changes later in memory, on any node, so it
/// should be held only briefly.
///
/// The time of each comparison depends on the changes between the versions, not on their size.
#[derive(Clone)]
pub struct CatalogRows(Catalog);

impl State {
    /// Returns the catalog, in constant time.
    pub fn catalog_rows(&self) -> CatalogRows {
        CatalogRows(self.catalog.clone())
    }

    /// Returns the node and id of each instance whose row or checks differ from `old`. An empty id
    /// stands for the node itself.
    pub fn catalog_changes(&self, old: &State) -> Vec<(Folded, Arc<str>)> {
        let (old, new) = (&old.catalog, &self.catalog);
        let nodes = new.nodes.changed_since(&old.nodes).filter(|(name, entry)| {
            let before = old.nodes.get(*name).map(|it| (&it.row, &it.checks));
            before != entry.map(|it| (&it.row, &it.checks))
        });
        let instances = new.instances.changed_since(&old.instances);
        let instances = instances.map(|(node, id)| (node.clone(), id.clone()));
        nodes.map(|(name, _)| (name.clone(), Arc::default())).chain(instances).collect()
    }

    /// Returns the ids of the node's instances that were added, changed or removed since `old`.
    pub fn instances_changed_since(&self, old: &CatalogRows, node: &Folded) -> Vec<Arc<str>> {
        let keys = self.catalog.instances.changed_since(&old.0.instances);
        keys.filter(|(on, _)| *on == node).map(|(_, id)| id.clone()).collect()
    }

    /// Returns the ids of the node's checks that were added, changed or removed since `old`.
    pub fn checks_changed_since(&self, old: &CatalogRows, node: &Folded) -> Vec<Arc<str>> {
        let keys = self.catalog.checks.changed_since(&old.0.checks);
        keys.filter(|(on, _)| *on == node).map(|(_, id)| id.clone()).collect()
    }
}
