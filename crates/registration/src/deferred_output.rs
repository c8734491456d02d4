//! Check output that the catalog does not have yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Holds at most one output per check, with the usual limit of its length.
#[derive(Debug, Clone, Default)]
pub(super) struct DeferredOutput {
    outputs: Arc<Mutex<BTreeMap<Arc<str>, String>>>,
}

impl DeferredOutput {
    pub(super) fn put(&self, check: Arc<str>, output: String) {
        self.outputs.lock().insert(check, output);
    }

    pub(super) fn take(&self, check: &str) -> Option<String> {
        self.outputs.lock().remove(check)
    }

    pub(super) fn newest(&self, check: &str) -> Option<String> {
        self.outputs.lock().get(check).cloned()
    }
}
