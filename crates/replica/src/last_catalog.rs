//! The catalog for DNS and upstreams while the state has none: until the first sync after a
//! restart, or while the catalog does not fit into memory.
//!
//! Templates do not use it. Their files may be newer, and stay as they are.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use remora_access::WallClock;
use remora_model::Revision;
use remora_state::State;

use super::{Replica, wall_time};

/// A state that is kept beside the current one.
pub(super) struct AgingState {
    pub state: Arc<State>,
    kept_at: Instant,
    /// How old it was then.
    age: Duration,
}

impl AgingState {
    pub fn new(state: Arc<State>, age: Duration) -> Arc<AgingState> {
        Arc::new(AgingState { state, kept_at: Instant::now(), age })
    }

    pub fn age(&self) -> Duration {
        self.age.saturating_add(self.kept_at.elapsed())
    }
}

impl Replica {
    /// Returns the state that DNS and upstreams follow.
    pub fn lookup_snapshot(&self) -> Arc<State> {
        let newer = self.shared.newer_view.load();
        let state = self.shared.frozen.load_full().unwrap_or_else(|| self.snapshot());
        if state.has_catalog() && !self.is_catching_up() {
            return match &*newer {
                // Not the overlay: the cache of DNS answers needs the index of the catalog.
                Some(newer) if newer.state.supersedes_catalog_of(&state) => newer.state.clone(),
                Some(_) => self.template_snapshot(),
                None => state,
            };
        }
        match &*self.shared.last_catalog.load() {
            Some(last) => last.state.clone(),
            None if self.is_catching_up() => Arc::default(),
            // A state with a catalog may just have replaced both.
            None => self.template_snapshot(),
        }
    }

    /// Marks the first state as not yet usable, until [`Replica::end_catch_up`]. A source shares its
    /// snapshots among receivers, so one may be older than what this agent served before it restarted.
    pub fn begin_catch_up(&self) {
        self.shared.is_catching_up.store(true, Ordering::SeqCst);
    }

    pub fn end_catch_up(&self) {
        if self.shared.is_catching_up.swap(false, Ordering::SeqCst) {
            if self.snapshot().has_catalog() {
                self.shared.last_catalog.store(None);
            }
            // Wakes those that wait for the first sync.
            self.shared.applied.send_modify(|_| {});
            self.shared.topics.notify_all(Revision::MAX);
        }
    }

    pub fn is_catching_up(&self) -> bool {
        self.shared.is_catching_up.load(Ordering::SeqCst)
    }

    /// Marks the first state as one that serves lookups, but lacks keys that are still to come.
    pub fn begin_awaiting_keys(&self) {
        self.shared.awaits_keys.store(true, Ordering::SeqCst);
    }

    pub fn end_awaiting_keys(&self) {
        if self.shared.awaits_keys.swap(false, Ordering::SeqCst) {
            // Wakes those that wait for the first sync.
            self.shared.applied.send_modify(|_| {});
        }
    }

    pub fn awaits_keys(&self) -> bool {
        self.shared.awaits_keys.load(Ordering::SeqCst)
    }

    /// Gives DNS and upstreams a catalog of that age, until a state with a catalog is installed.
    pub fn keep_last_catalog(&self, state: State, age: Duration) {
        let state = Arc::new(state.with_wall_clock(WallClock(Some(wall_time))));
        self.shared.last_catalog.store(Some(AgingState::new(state, age)));
        self.shared.topics.notify_all(Revision::MAX);
    }

    /// Returns the age of the last catalog, if DNS and upstreams are using it.
    pub fn last_catalog_age(&self) -> Option<Duration> {
        let last = self.shared.last_catalog.load_full()?;
        let is_used = self.is_catching_up() || !self.template_snapshot().has_catalog();
        is_used.then(|| last.age())
    }
}
