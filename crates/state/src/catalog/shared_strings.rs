//! Lets a new row share the strings that it has in common with the rows around it. In a large
//! catalog, copies of names and tags would take a quarter of the memory.

use remora_model::fold;

use super::Catalog;
use crate::rows::{CheckRow, InstanceRow};

impl Catalog {
    pub(crate) fn share_instance_strings(&self, InstanceRow { node, def, .. }: &mut InstanceRow) {
        if let Some((name, entry)) = self.nodes.get_key_value(node) {
            *node = name.clone();
            share(&mut def.address, &entry.row.def.address);
        }
        let service = self.services.get(&*fold(&def.name));
        if let Some(sibling) = service.and_then(|service| service.instances.iter().next()) {
            let sibling = &sibling.row.def;
            share(&mut def.name, &sibling.name);
            share(&mut def.id, &sibling.id);
            share(&mut def.address, &sibling.address);
            def.tags.iter_mut().zip(&sibling.tags).for_each(|(tag, known)| share(tag, known));
        }
    }

    pub(crate) fn share_check_strings(&self, CheckRow { node, def, .. }: &mut CheckRow) {
        if let Some((name, _)) = self.nodes.get_key_value(node) {
            *node = name.clone();
        }
        if let Some(id) = &mut def.service_id
            && let Some(instance) = self.instances.get(node, id)
        {
            *id = instance.row.def.id.clone();
        }
        share(&mut def.name, &def.id);
        if let Some(neighbor) = self.checks.at_or_before(node, &def.id) {
            share(&mut def.id, &neighbor.def.id);
            share(&mut def.name, &neighbor.def.name);
        }
    }
}

fn share<T: PartialEq + Clone>(own: &mut T, known: &T) {
    if own == known {
        *own = known.clone();
    }
}
