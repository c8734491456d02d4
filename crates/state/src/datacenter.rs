//! The name of the cluster's own datacenter, which agents without that setting inherit.

use remora_model::Feature;
use std::sync::{Arc, OnceLock};

use crate::State;

pub const DEFAULT_DATACENTER: &str = "dc1";

/// The name that one agent uses. Once it is known, it stays until the agent stops, because caches
/// and open connections depend on it. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct OwnDatacenter(Arc<OnceLock<Arc<str>>>);

impl OwnDatacenter {
    pub fn named(name: &str) -> OwnDatacenter {
        OwnDatacenter(Arc::new(OnceLock::from(Arc::from(name))))
    }

    pub fn known(&self) -> Option<&str> {
        self.0.get().map(|name| &**name)
    }

    pub fn get(&self, state: &State) -> &str {
        if let Some(name) = &state.datacenter {
            return self.0.get_or_init(|| name.clone());
        }
        if state.is_bootstrapped() && !state.supports(Feature::Datacenter) {
            return self.0.get_or_init(|| DEFAULT_DATACENTER.into());
        }
        self.known().unwrap_or(DEFAULT_DATACENTER)
    }
}

impl State {
    /// Returns the name of the cluster's datacenter, once a server has logged it.
    pub fn datacenter(&self) -> Option<&str> {
        self.datacenter.as_deref()
    }
}
