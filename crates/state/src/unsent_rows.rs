//! Shows an agent's own changes that the catalog does not have yet, in a reader's copy of the state.

use std::sync::Arc;

use super::State;
use super::command::CatalogOp;
use super::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow};
use super::topic::Touch;

impl State {
    /// Puts or removes an instance or a check in a reader's own copy. Other operations are ignored,
    /// and so are those on a node that the catalog lacks.
    pub fn override_row(state: &mut Arc<State>, op: &CatalogOp) {
        if state.node(op.node().as_str()).is_none() {
            return;
        }
        let index = state.index;
        let touch = &mut Touch::at(index);
        let catalog = &mut Arc::make_mut(state).catalog;
        match op.clone() {
            CatalogOp::PutInstance { node, def, source } => {
                let key = InstanceKey::new(&node, &def.id);
                let def = Arc::new(def);
                let row = InstanceRow { node, def, source, create: index, modified: index };
                catalog.apply_instance(&key, Some(&Arc::new(row)), touch);
            }
            CatalogOp::PutCheck { node, def, status, output, source } => {
                let key = CheckKey::new(&node, &def.id);
                let (def, output, create, modified) = (Arc::new(def), output.into(), index, index);
                let row = CheckRow { node, def, status, output, source, create, modified };
                catalog.apply_check(&key, Some(&Arc::new(row)), touch);
            }
            CatalogOp::RemoveInstance { node, id } => {
                catalog.apply_instance(&InstanceKey::new(&node, &id), None, touch);
            }
            CatalogOp::RemoveCheck { node, id } => {
                catalog.apply_check(&CheckKey::new(&node, &id), None, touch);
            }
            CatalogOp::PutNode(_) | CatalogOp::RemoveNode(_) | CatalogOp::Report { .. } => {}
        }
    }
}
