//! Lets a new row share what it has in common with the rows around it. The pods of a workload differ
//! in little more than their names and addresses, and every sidecar holds all of them.
//!
//! Only adjacent rows are compared, so there is no table of shared values to maintain. The names of
//! similar nodes are similar too, which makes their rows adjacent.

use std::sync::Arc;

use remora_model::{CheckDef, Folded, ServiceDef, fold};

use super::{Catalog, InstanceEntry};
use crate::rows::{CheckRow, InstanceRow, NodeRow};

/// Returns a copy of a row, edited by `share`. The original belongs to a change, which is dropped later.
pub(super) fn copy<R: Clone>(row: &Arc<R>, share: impl FnOnce(&mut R)) -> Arc<R> {
    let mut row = R::clone(row);
    share(&mut row);
    Arc::new(row)
}

impl Catalog {
    pub(crate) fn share_node(&self, name: &Folded, NodeRow { def, .. }: &mut NodeRow) {
        share(&mut def.name, name.as_shared());
        def.tagged_addresses.values_mut().for_each(|tagged| share(tagged, &def.address));
        if let Some(neighbor) = self.nodes.around(name).next() {
            def.tagged_addresses.share_keys(&neighbor.row.def.tagged_addresses);
            def.meta.share_keys(&neighbor.row.def.meta);
        }
    }

    pub(crate) fn share_instance(&self, InstanceRow { node, def, .. }: &mut InstanceRow) {
        let node_entry = self.nodes.get_key_value(node);
        if let Some((name, _)) = node_entry {
            *node = name.clone();
        }
        let mut siblings = self.siblings(node, def).map(|it| &it.row.def).peekable();
        let sibling = siblings.peek().copied();
        if let Some(same) = siblings.find(|known| **known == *def) {
            *def = same.clone();
            return;
        }
        let def = Arc::make_mut(def);
        if let Some((_, entry)) = node_entry {
            share(&mut def.address, &entry.row.def.address);
        }
        if let Some(sibling) = sibling {
            share(&mut def.name, &sibling.name);
            share(&mut def.id, &sibling.id);
            share(&mut def.address, &sibling.address);
            def.tags.iter_mut().zip(&sibling.tags).for_each(|(tag, known)| share(tag, known));
            def.tagged_addresses.share_keys(&sibling.tagged_addresses);
            def.meta.share_keys(&sibling.meta);
        }
    }

    pub(crate) fn share_check(&self, CheckRow { node, def, output, .. }: &mut CheckRow) {
        if let Some((name, _)) = self.nodes.get_key_value(node) {
            *node = name.clone();
        }
        if let Some(same) = self.check_defined_as(node, def) {
            *def = same.def.clone();
            return share(output, &same.output);
        }
        let def = Arc::make_mut(def);
        if let Some(id) = &mut def.service_id
            && let Some(instance) = self.instances.get(node, id)
        {
            *id = instance.row.def.id.clone();
        }
        if let Some(neighbor) = self.checks.around(node, &def.id).next() {
            share(&mut def.id, &neighbor.def.id);
            share(&mut def.name, &neighbor.def.name);
            share(output, &neighbor.output);
        }
        share(&mut def.name, &def.id);
    }

    /// Returns an instance's current version, and its neighbors among those of its service.
    fn siblings(
        &self,
        node: &Folded,
        def: &ServiceDef,
    ) -> impl Iterator<Item = &InstanceEntry> + use<'_> {
        let service = self.services.get(&*fold(&def.name));
        service.map(|service| service.instances.around(node, &def.id)).into_iter().flatten()
    }

    /// Looks for an equal definition on the check's own instance or node, and on the adjacent ones.
    fn check_defined_as(&self, node: &Folded, def: &CheckDef) -> Option<&Arc<CheckRow>> {
        let Some(id) = &def.service_id else {
            let mut nodes = self.nodes.around(node);
            return nodes.find_map(|it| it.checks.get(&def.id).filter(|it| *it.def == *def));
        };
        let mut instances = self.siblings(node, &self.instances.get(node, id)?.row.def);
        instances.find_map(|it| it.checks.get(&def.id).filter(|it| *it.def == *def))
    }
}

fn share(own: &mut Arc<str>, known: &Arc<str>) {
    if own == known {
        *own = known.clone();
    }
}
