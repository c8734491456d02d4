//! A result of a check holds only for the address that it was made for. Pure.

use std::collections::BTreeSet;

use remora_model::{CheckKind, ServiceDef};
use remora_state::{NodeDef, State};

use super::local_state::{Check, Edit, LocalState};
use super::plan::has_dependent_session;

/// Returns where clients find an instance: its host, its port and its unix socket.
pub(super) fn endpoint<'a>(def: &'a ServiceDef, node: &'a NodeDef) -> (&'a str, i32, &'a str) {
    let host = if def.address.is_empty() { &node.address } else { &def.address };
    (host, def.port, def.socket_path())
}

/// Adds edits that replace the checks of the instances which `edits` move by new ones. A check keeps
/// its result if a session depends on it, or a lock would be lost.
pub(super) fn renew_checks(local: &LocalState, state: &State, edits: &mut Vec<Edit>) {
    let moved = edits.iter().filter_map(|edit| {
        let Edit::PutService(new) = edit else { return None };
        let old = local.service(&new.def.id)?;
        (endpoint(&new.def, &local.node) != endpoint(&old.def, &local.node)).then_some(&old.def.id)
    });
    let checks = moved.flat_map(|id| local.checks_of(id)).filter_map(|id| local.check(id));
    let mut outdated: BTreeSet<_> = checks
        .filter(|check| matches!(check.def.kind, CheckKind::Probe { .. } | CheckKind::Ttl { .. }))
        .map(|check| check.def.id.clone())
        .filter(|id| !has_dependent_session(state, &local.folded, id))
        .collect();
    // Without the removal, the new check would inherit the result of the old one.
    let renew = |check: Check| {
        let (id, initial) = (check.def.id.clone(), check.def.initial);
        [Edit::RemoveCheck(id), Edit::PutCheck(check.with_result(initial, ""))]
    };
    for edit in std::mem::take(edits) {
        match edit {
            Edit::PutCheck(check) if outdated.remove(&check.def.id) => edits.extend(renew(check)),
            Edit::RemoveCheck(id) => {
                outdated.remove(&id);
                edits.push(Edit::RemoveCheck(id));
            }
            edit => edits.push(edit),
        }
    }
    edits.extend(outdated.iter().filter_map(|id| local.check(id).cloned()).flat_map(renew));
}
