//! The catalog for DNS and upstreams while the state has none: until the first sync after a
//! restart, or while the catalog does not fit into memory. Also a newer one, while the state lags.
//!
//! Templates use neither. Their files may be newer, and stay as they are.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use remora_access::WallClock;
use remora_model::Revision;
use remora_state::State;

use super::{Replica, wall_time};

pub(super) struct LastCatalog {
    state: Arc<State>,
    kept_at: Instant,
    /// How old it was then.
    age: Duration,
}

impl Replica {
    /// Returns the state that DNS and upstreams follow.
    pub fn lookup_snapshot(&self) -> Arc<State> {
        let state = self.template_snapshot();
        if state.has_catalog() && !self.is_catching_up() {
            return match &*self.shared.newer_catalog.load() {
                // A recovered catalog may lack instances, until their agents have registered again.
                Some(newer)
                    if newer.state.is_ahead_of(&state) && !newer.state.is_recovery_of(&state) =>
                {
                    newer.state.clone()
                }
                _ => state,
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
        let last = LastCatalog { state, kept_at: Instant::now(), age };
        self.shared.last_catalog.store(Some(Arc::new(last)));
        self.shared.topics.notify_all(Revision::MAX);
    }

    /// Gives DNS and upstreams a catalog of that age, for as long as the state is behind it.
    /// `has_changed` is false if only its position has advanced.
    pub fn follow_newer_catalog(&self, state: Arc<State>, age: Duration, has_changed: bool) {
        let newer = LastCatalog { state, kept_at: Instant::now(), age };
        self.shared.newer_catalog.store(Some(Arc::new(newer)));
        if has_changed {
            self.shared.topics.notify_all(Revision::MAX);
        }
    }

    /// Frees that catalog. Call this once the state has caught up with it.
    pub fn drop_newer_catalog(&self) {
        self.shared.newer_catalog.store(None);
    }

    pub fn newer_catalog_age(&self) -> Option<Duration> {
        self.shared
            .newer_catalog
            .load()
            .as_ref()
            .map(|newer| newer.age.saturating_add(newer.kept_at.elapsed()))
    }

    /// Returns the age of the last catalog, if DNS and upstreams are using it.
    pub fn last_catalog_age(&self) -> Option<Duration> {
        let last = self.shared.last_catalog.load_full()?;
        let is_used = self.is_catching_up() || !self.template_snapshot().has_catalog();
        is_used.then(|| last.age.saturating_add(last.kept_at.elapsed()))
    }
}
