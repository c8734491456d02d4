//! Instances that this agent has run before.
//!
//! Apps have the same ids on many hosts, and deregister late or twice. A request to deregister an
//! instance that ran here does not mean one of that id on another host.

use std::collections::VecDeque;
use std::sync::Arc;

use remora_model::limits;

/// The ids of the latest former instances since the start of this agent.
#[derive(Debug, Clone, Default)]
pub(super) struct FormerInstances(VecDeque<Arc<str>>);

impl FormerInstances {
    pub(super) fn note(&mut self, id: &Arc<str>) {
        self.0.retain(|noted| noted != id);
        if self.0.len() >= limits::FORMER_INSTANCES {
            self.0.pop_front();
        }
        self.0.push_back(id.clone());
    }

    pub(super) fn has(&self, id: &str) -> bool {
        self.0.iter().any(|noted| **noted == *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_instances_are_remembered() {
        let mut former_instances = FormerInstances::default();
        let id = |nth: usize| Arc::from(nth.to_string());
        for nth in 0..=limits::FORMER_INSTANCES {
            former_instances.note(&id(0));
            former_instances.note(&id(nth));
        }
        assert!(
            former_instances.has("0") && !former_instances.has("1") && former_instances.has("2")
        );
        assert_eq!(former_instances.0.len(), limits::FORMER_INSTANCES);
    }
}
