//! Loads the catalog from a snapshot. A state that is being loaded has no subscribers, so no topic
//! is woken and no index moves. Rows share strings that are equal.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use remora_model::{Folded, Index};

use crate::catalog::{Catalog, InstanceEntry, NodeEntry};
use crate::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeRow};

/// The maximum number of strings to deduplicate. Otherwise lookups would become slow when names,
/// tags and addresses differ in every row.
const MAX_INTERNED: usize = 4096;

/// Deduplicates equal strings, so that they share memory.
#[derive(Default)]
pub struct StringInterner {
    known: BTreeSet<Arc<str>>,
    /// The node of the last row, because rows of the same node are adjacent.
    node: Option<Folded>,
}

impl StringInterner {
    fn share(&mut self, text: &mut Arc<str>) {
        match self.known.get(text.as_ref()) {
            Some(known) => *text = known.clone(),
            None if self.known.len() < MAX_INTERNED => _ = self.known.insert(text.clone()),
            None => {}
        }
    }

    /// Uses the key of the node's own row, if the node exists.
    fn share_node(&mut self, name: &mut Folded, nodes: &OrdMap<Folded, NodeEntry>) {
        match &self.node {
            Some(last) if last == name => *name = last.clone(),
            _ => {
                if let Some((known, _)) = nodes.get_key_value(name) {
                    *name = known.clone();
                }
                self.node = Some(name.clone());
            }
        }
    }
}

impl Catalog {
    /// Adds a node. Nodes must be loaded before their instances and checks, and each table in key
    /// order.
    pub fn load_node(&mut self, name: Folded, row: Arc<NodeRow>) {
        if let Some(agent) = row.def.agent {
            self.agents.insert((agent, name.clone()));
        }
        self.address_index.move_node(&name, None, Some(&row));
        let entry = NodeEntry { row, checks: Default::default(), catalog_index: 0, index: 0 };
        self.nodes.insert(name, entry);
    }

    pub fn load_instance(
        &mut self,
        mut key: InstanceKey,
        mut row: Arc<InstanceRow>,
        strings: &mut StringInterner,
    ) {
        strings.share_node(&mut key.node, &self.nodes);
        if let Some(InstanceRow { node, def, .. }) = Arc::get_mut(&mut row) {
            share_equal(node, &key.node);
            share_equal(&mut def.id, &key.id);
            strings.share(&mut def.name);
            strings.share(&mut def.address);
            def.tags.iter_mut().for_each(|tag| strings.share(tag));
        }
        let service = Folded::of(&row.def.name);
        self.services.entry(service).or_default().instances.insert(key.clone());
        self.address_index.move_instance(&key, None, Some(&row));
        self.summaries.move_instance(None, Some(&row));
        self.instances.insert(key, InstanceEntry { row, checks: Default::default() });
    }

    pub fn load_check(
        &mut self,
        mut key: CheckKey,
        mut row: Arc<CheckRow>,
        strings: &mut StringInterner,
    ) {
        strings.share_node(&mut key.node, &self.nodes);
        if let Some(CheckRow { node, def, .. }) = Arc::get_mut(&mut row) {
            share_equal(node, &key.node);
            share_equal(&mut def.id, &key.id);
            strings.share(&mut def.name);
        }
        let subject = row.def.service_id.as_ref();
        let checks = match subject {
            Some(id) => {
                let subject = InstanceKey { node: key.node.clone(), id: id.clone() };
                self.instances.get_mut(&subject).map(|entry| &mut entry.checks)
            }
            None => self.nodes.get_mut(&key.node).map(|entry| &mut entry.checks),
        };
        if let Some(checks) = checks {
            // Checks are loaded in order of their ids, which is the order of this list.
            Arc::make_mut(checks).push(row.clone());
        }
        self.summaries.move_check(&key, None, Some(&row));
        self.checks.insert(key, row);
    }

    pub fn load_node_indexes(&mut self, name: &Folded, indexes: [Index; 2]) {
        if let Some(entry) = self.nodes.get_mut(name) {
            [entry.catalog_index, entry.index] = indexes;
        }
    }

    pub fn load_service_indexes(&mut self, name: &Folded, indexes: [Index; 3]) {
        if let Some(entry) = self.services.get_mut(name) {
            [entry.catalog_index, entry.health_index, entry.checks_index] = indexes;
        }
    }
}

fn share_equal<T: PartialEq + Clone>(one: &mut T, other: &T) {
    if one == other {
        *one = other.clone();
    }
}
