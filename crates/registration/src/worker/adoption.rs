//! Takes over what the catalog and the data directory have of this agent's node.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use remora_cluster::Consistency;
use remora_model::{CheckDef, Health, Index, UNCHECKED_SINCE_RETURN};
use remora_state::{Outcome, State};

use super::{PendingProposal, Reply, Worker};
use crate::local_state::UnsentResult;
use crate::scope::Scope;
use crate::sync::{adopt_catalog, restore_statuses, stayed_in_service};

const LOG_TIMEOUT: Duration = Duration::from_secs(3);

impl Worker {
    /// After a crash, a server's state lacks the last results until a leader commits its log again.
    pub(super) fn await_log(&mut self) -> Option<PendingProposal> {
        let is_first = !std::mem::replace(&mut self.sync.has_awaited_log, true);
        let cluster =
            (is_first && self.cluster.require_server().is_ok()).then(|| self.cluster.clone())?;
        Some(Box::pin(async move {
            let _ = timeout(LOG_TIMEOUT, cluster.read(Consistency::Linearizable)).await;
            Ok(Reply::Outcome(Outcome::Done))
        }))
    }

    /// Updates the local state from the catalog. Returns what was compared, and the node's create index.
    pub(super) fn adopt(&mut self, state: &State) -> (Scope, Option<Index>) {
        let node_create = state.node(self.local.folded.as_str()).map(|row| row.create);
        self.restore_previous_run(node_create, state);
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
        if !std::mem::replace(&mut self.sync.compared, true) {
            self.resume_pending_results(state);
            let results = std::mem::take(&mut self.local.unsent_results);
            self.resume_results(state, &results);
            // This is the only time.
            let _ = self.adopted.set(());
        }
        self.sync.unseen.clear();
        self.publish_pending();
        self.update_aliases();
        (scope, node_create)
    }

    /// Takes the rows of the previous run from the disk alone, because an app needs them before the
    /// first sync. The first comparison then goes as after any outage.
    pub(super) fn resume_offline(&mut self) {
        if self.persisted.has_previous() {
            let state = self.cluster.own_node_snapshot();
            self.restore_previous_run(None, &state);
            self.resume_pending_results(&state);
        }
    }

    /// Restores the pending rows of the previous run, and all its others unless the catalog still has
    /// the node. Does nothing the second time.
    fn restore_previous_run(&mut self, node_create: Option<Index>, state: &State) {
        self.find_credentials(state);
        self.local.unsent_results.extend(self.persisted.previous_results());
        let previous = self.persisted.previous_pending();
        previous.pending.iter().for_each(|row| self.local.pending.insert(row.clone()));
        for (subject, change) in previous.changes() {
            self.local.pending.insert_change(subject, change);
        }
        for edit in previous.edits(&self.local, state) {
            self.edit(edit);
        }
        if let Some(kept) = self.persisted.take_previous(node_create, state) {
            self.local.history = kept.history;
            self.local.node_create = kept.node_create;
            for edit in kept.edits(&self.local, state) {
                self.edit(edit);
            }
        }
    }

    /// Continues with the results that were pending. Of an app that has ended with the agent, only
    /// a failure still holds.
    fn resume_pending_results(&mut self, state: &State) {
        let is_drained = state.check(&self.local.folded, CheckDef::DRAINED).is_some();
        let have_apps_ended = self.local.supervises_app || is_drained;
        for result in std::mem::take(&mut self.local.unsent_results) {
            let holds = result.status == Health::Critical || !have_apps_ended;
            if !self.local.pending.has_result(&result.check) {
                self.local.unsent_results.push(result);
            } else if holds && !self.unsent.checks.contains(&result.check) {
                self.record_result(result.check, result.status, result.output, Instant::now());
            }
        }
    }

    /// Continues with the last results, which the catalog may lack. Each probe starts again from there:
    /// until now it may have failed only because the app could not use this agent yet, and a first
    /// result would bypass its thresholds.
    fn resume_results(&mut self, state: &State, unsent: &[UnsentResult]) {
        for row in state.checks_on_node(&self.local.folded.clone()) {
            let id = &row.def.id;
            let newer = unsent.iter().find(|it| it.check == *id && row.modified <= it.after);
            let (status, output) =
                newer.map_or((row.status, &*row.output), |it| (it.status, &it.output));
            let is_unchecked = output == UNCHECKED_SINCE_RETURN
                || self.local.check(id).is_some_and(|check| check.output == UNCHECKED_SINCE_RETURN);
            if is_unchecked {
                // A probe reports only changes, so a failure without output that it has reported already
                // would never replace the mark. A new probe reports its first result.
                self.runner.remove(id);
                self.update_check(id);
            }
            let is_resumed = !is_unchecked
                && stayed_in_service(&self.local, row, state)
                && self.runner.resume(id, status);
            let is_latest = newer.is_some() && !self.unsent.checks.contains(id);
            if is_resumed || is_latest && !self.local.supervises_app {
                self.record_result(id.clone(), status, output.to_owned(), Instant::now());
            }
        }
    }
}
