//! Detects whether the probes of a node have run since its agent started.

use remora_model::{CheckKind, Folded, Health, UNCHECKED_SINCE_RETURN};
use remora_state::{CheckRow, State};

use super::sync::NOT_CHECKED_YET;

/// Returns false while a probe on `node` has not run since its agent started. Until its first
/// result, a probe is critical.
pub fn have_probes_run(node: &Folded, state: &State) -> bool {
    let is_open = |row: &CheckRow| {
        let has_run = !matches!(&*row.output, "" | NOT_CHECKED_YET | UNCHECKED_SINCE_RETURN);
        let is_probe = matches!(row.def.kind, CheckKind::Probe { .. });
        is_probe && row.status == Health::Critical && !has_run
    };
    !state.checks_on_node(node).any(|row| is_open(row))
}
