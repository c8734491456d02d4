//! A small view that is ahead of the state, and overlays it for clients until it has caught up.
//!
//! A server that is behind replicates its own node with the ACLs, or it would honor tokens whose
//! deletion it knows of. An edge whose link is congested by keys replicates the catalog too, or its
//! apps would call instances that have left.

use std::sync::Arc;
use std::time::Duration;

use remora_model::Revision;
use remora_state::State;

use super::Replica;
use super::last_catalog::AgingState;

impl Replica {
    /// Returns the current state, with the newest ACLs, users and catalog that this agent has.
    /// It may be the state of no single log index, so it must not be stored or sent.
    pub fn client_snapshot(&self) -> Arc<State> {
        // In this order, because the view is dropped once the state has caught up.
        let (newer, state) = (self.shared.newer_view.load(), self.snapshot());
        match &*newer {
            Some(newer) if newer.state.applied().index > state.applied().index => {
                Arc::new(state.overlaid_with(&newer.state))
            }
            _ => state,
        }
    }

    /// Overlays the state with a view of that age, for as long as the state is behind it.
    /// `has_changed` is false if no subscriber needs to read again.
    pub fn follow_newer_view(&self, view: Arc<State>, age: Duration, has_changed: bool) {
        self.shared.newer_view.store(Some(AgingState::new(view, age)));
        if has_changed {
            self.shared.topics.notify_all(Revision::MAX);
        }
    }

    /// Frees that view. Call this once the state has caught up with it.
    pub fn drop_newer_view(&self) {
        self.shared.newer_view.store(None);
    }

    /// Returns the age of that view, if it has a catalog.
    pub fn newer_catalog_age(&self) -> Option<Duration> {
        let newer = self.shared.newer_view.load();
        newer.as_ref().filter(|newer| newer.state.has_catalog()).map(|newer| newer.age())
    }
}
