//! Keeps each node ID on one node.
//!
//! Servers of older releases do not know these rules, so commands follow them only from
//! `Feature::Names` on.

use std::sync::Arc;

use remora_model::{Folded, Health};

use super::change_set::ChangeSet;
use crate::State;
use crate::catalog::agent_health::PRESENCE_CHECK;
use crate::change::Change;
use crate::command::CommandRejected;
use crate::rows::{NodeDef, NodeRow};

/// Makes sure that no other node has the ID of a node that is about to be written. An agent that
/// was renamed takes the ID from its former node, once that has failed or if it is the same member.
pub(super) fn claim(change_set: &mut ChangeSet<'_>, def: &NodeDef) -> Result<(), CommandRejected> {
    let index = change_set.index();
    let state = change_set.state();
    // Nodes that share an ID since an older release keep working.
    let is_unchanged =
        state.node(&def.name).is_some_and(|row| row.def.uuid.eq_ignore_ascii_case(&def.uuid));
    if !state.has_claims() || is_unchanged {
        return Ok(());
    }
    if def.agent.is_none() {
        state.check_node_name(def)?;
    }
    let holders = state.nodes_with_id(&def.uuid);
    for (name, row) in &holders {
        let is_renamed = match (row.def.agent, def.agent) {
            (Some(holder), Some(agent)) => holder == agent || state.is_failed(name),
            _ => false,
        };
        if !is_renamed {
            let id = def.uuid.as_ref().into();
            return Err(CommandRejected::NodeIdTaken { id, holder: row.def.name.clone() });
        }
    }
    // The former node stays until it expires, because an agent may not remove other nodes.
    for (name, row) in holders {
        let row = NodeRow { modified: index, ..without_id(&row) };
        change_set.push(Change::Node(name, Some(Arc::new(row))));
    }
    Ok(())
}

/// Returns a backup's node as it is restored: without its ID if a node that stays has it.
pub(super) fn restored(
    base: &State,
    row: &Arc<NodeRow>,
    stays: impl Fn(&Folded) -> bool,
) -> Arc<NodeRow> {
    if base.has_claims() && base.nodes_with_id(&row.def.uuid).iter().any(|(name, _)| stays(name)) {
        Arc::new(without_id(row))
    } else {
        row.clone()
    }
}

fn without_id(row: &NodeRow) -> NodeRow {
    let mut row = row.clone();
    row.def.uuid = Box::default();
    row
}

impl State {
    /// Checks that a client does not take the name of a node which is alive under another ID.
    pub fn check_node_name(&self, def: &NodeDef) -> Result<(), CommandRejected> {
        let Some(holder) = self.node(&def.name) else { return Ok(()) };
        let check = self.check(&Folded::new(&def.name), PRESENCE_CHECK);
        let is_alive = check.is_some_and(|check| check.status != Health::Critical);
        let has_ids = !def.uuid.is_empty() && !holder.def.uuid.is_empty();
        if !is_alive || !has_ids || holder.def.uuid.eq_ignore_ascii_case(&def.uuid) {
            return Ok(());
        }
        Err(CommandRejected::NodeNameReserved {
            id: def.uuid.as_ref().into(),
            name: def.name.clone(),
            holder: holder.clone(),
        })
    }
}
