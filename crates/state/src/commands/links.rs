//! Changes the catalog of a linked datacenter, by the commands of the local one.

use std::slice;

use remora_model::Applied;

use super::catalog;
use super::change_set::ChangeSet;
use crate::State;
use crate::change::Change;
use crate::command::{CatalogOp, CommandRejected, LinkUpdate, Outcome};
use crate::links::LinkChange;

pub(super) fn update(
    change_set: &mut ChangeSet<'_>,
    at: Applied,
    update: &LinkUpdate,
) -> Result<Outcome, CommandRejected> {
    let LinkUpdate { name, ops, row, .. } = update;
    let base = change_set.base();
    if base.link(name) != row.as_ref() {
        change_set.push(Change::Link(name.clone(), LinkChange::Row(row.clone())));
    }
    if row.is_none() {
        return Ok(Outcome::Done);
    }
    // This state has no local row that an operation could change.
    let remote = State { index: base.index, ..base.link_catalog(name) };
    let mut changes = ChangeSet::new(&remote, at, change_set.stamp());
    for op in ops {
        match op {
            // The other datacenter has decided who may have a name or an id.
            CatalogOp::PutNode(def) => catalog::store_node(&mut changes, def.clone()),
            op => _ = catalog::apply_op(&mut changes, slice::from_ref(op))?,
        }
    }
    change_set.extend(changes.finish().rows.into_iter().filter_map(|change| change.in_link(name)));
    Ok(Outcome::Done)
}
