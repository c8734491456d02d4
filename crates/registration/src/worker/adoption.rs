//! Takes over what the catalog and the data directory have of this agent's node.

use tokio::time::Instant;

use remora_model::Index;
use remora_state::State;

use super::Worker;
use crate::local_state::UnsentResult;
use crate::scope::Scope;
use crate::sync::{adopt_catalog, restore_statuses, still_holds};

impl Worker {
    /// Updates the local state from the catalog. Returns what was compared, and the node's create index.
    pub(super) fn adopt(&mut self, state: &State) -> (Scope, Option<Index>) {
        let node_create = state.node(self.local.folded.as_str()).map(|row| row.create);
        self.find_credentials(state);
        let results = self.persisted.previous_results();
        if let Some(kept) = self.persisted.take_previous(node_create, state) {
            self.local.history = kept.history;
            self.local.node_create = kept.node_create;
            for edit in kept.edits(&self.local, state) {
                self.edit(edit);
            }
        }
        if !self.sync.compared {
            for edit in restore_statuses(&self.local, state) {
                self.edit(edit);
            }
        }
        let scope = std::mem::take(&mut self.sync.last).into_scope(&mut self.local, state);
        #[cfg(test)]
        crate::tests::scale::count_compared(&scope, &self.local);
        for edit in adopt_catalog(&self.local, state, &scope) {
            self.edit(edit);
        }
        for UnsentResult { check, status, output, after } in results {
            let row = state.check(&self.local.folded, &check).filter(|row| row.modified <= after);
            if row.is_some() && !self.unsent.checks.contains(&check) && !self.local.supervises_app {
                self.record_result(check, status, output, Instant::now());
            }
        }
        if !std::mem::replace(&mut self.sync.compared, true) {
            self.resume_thresholds(state);
        }
        self.update_aliases();
        (scope, node_create)
    }

    /// A probe's first result would become the status, however many its check requires.
    fn resume_thresholds(&mut self, state: &State) {
        for row in state.checks_on_node(&self.local.folded.clone()) {
            if row.def.flaps.fall.max(row.def.flaps.rise) > 1
                && still_holds(&self.local, row, state)
                && self.runner.resume(&row.def.id, row.status)
            {
                self.record_result(
                    row.def.id.clone(),
                    row.status,
                    row.output.clone(),
                    Instant::now(),
                );
            }
        }
    }
}
