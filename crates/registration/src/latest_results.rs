//! What this agent knows better than its copy of the catalog: the latest result of each check, and
//! the registrations that have not reached the catalog yet.
//!
//! The agent is the source of truth for its own apps. Schedulers kill an app according to what the
//! local agent reports about it, but the catalog gets a changed output only after a delay, and
//! does not change at all without a leader. So reports about this agent's own services and checks
//! read a copy of the state with these results and registrations laid over it.
//!
//! Service lookups do not use the overlay. They read the catalog alone, so that a given index
//! stands for the same rows on every agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use remora_model::{Folded, Health};
use remora_state::{CatalogOp, State};

type Results = BTreeMap<Arc<str>, (Health, String)>;

#[derive(Debug, Clone, Default)]
pub(super) struct LatestResults {
    /// At most one result per check, with the usual limit of its output.
    results: Arc<Mutex<Results>>,
    unseen_rows: Arc<Mutex<Arc<[CatalogOp]>>>,
    /// Some changes were accepted without the cluster, and have not been sent since.
    pub(super) has_pending: Arc<AtomicBool>,
}

impl LatestResults {
    pub(super) fn put(&self, check: &Arc<str>, status: Health, output: &str) {
        self.results.lock().insert(check.clone(), (status, output.to_owned()));
    }

    pub(super) fn remove(&self, check: &str) {
        self.results.lock().remove(check);
    }

    pub(super) fn output(&self, check: &str) -> Option<String> {
        self.results.lock().get(check).map(|(_, output)| output.clone())
    }

    /// Replaces the changes of rows that this agent's copy of the catalog does not show yet.
    pub(super) fn set_unseen_rows(&self, ops: Arc<[CatalogOp]>) {
        *self.unseen_rows.lock() = ops;
    }

    /// Returns the state with those changes.
    pub(super) fn overlay_rows(&self, mut state: Arc<State>) -> Arc<State> {
        let ops = self.unseen_rows.lock().clone();
        ops.iter().for_each(|op| State::override_row(&mut state, op));
        state
    }

    /// Returns the state with those changes, and with the results in the checks of `node`.
    pub(super) fn overlay(&self, node: &Folded, state: Arc<State>) -> Arc<State> {
        let mut state = self.overlay_rows(state);
        for (check, (status, output)) in &*self.results.lock() {
            State::override_result(&mut state, node, check, *status, output);
        }
        state
    }
}
