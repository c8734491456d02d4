//! The latest result of each check. The catalog gets an output late, and nothing without a leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use remora_model::{Folded, Health};
use remora_state::State;

type Results = BTreeMap<Arc<str>, (Health, String)>;

/// Holds at most one result per check, with the usual limit of its output.
#[derive(Debug, Clone, Default)]
pub(super) struct LatestResults(Arc<Mutex<Results>>);

impl LatestResults {
    pub(super) fn put(&self, check: &Arc<str>, status: Health, output: &str) {
        self.0.lock().insert(check.clone(), (status, output.to_owned()));
    }

    pub(super) fn remove(&self, check: &str) {
        self.0.lock().remove(check);
    }

    pub(super) fn output(&self, check: &str) -> Option<String> {
        self.0.lock().get(check).map(|(_, output)| output.clone())
    }

    /// Returns the state with these results in the checks of `node`.
    pub(super) fn overlay(&self, node: &Folded, mut state: Arc<State>) -> Arc<State> {
        for (check, (status, output)) in &*self.0.lock() {
            State::override_result(&mut state, node, check, *status, output);
        }
        state
    }
}
