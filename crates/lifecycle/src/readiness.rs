//! Readiness gates.

use std::sync::Arc;

use tokio::sync::watch;

/// A stage of the agent's startup or shutdown that tasks can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gate {
    /// All listeners are bound and served.
    Listening,
    /// The state has been received once, so responses are correct.
    Synced,
    /// The agent's node and configured services are in the catalog.
    Registered,
    /// Every template and file has been written once.
    Rendered,
    /// The agent removes its own instances from the catalog, although their apps may keep running.
    /// Its files ignore that removal. This gate closes again if the agent stays.
    Withdrawing,
    /// The agent's app is out of service for a restart. Files that list its instances wait, or each
    /// restart would cause the next one.
    Restarting,
}

impl Gate {
    /// The gates that are open on an agent that is ready.
    pub const ALL: [Gate; 4] = [Gate::Listening, Gate::Synced, Gate::Registered, Gate::Rendered];

    pub fn name(self) -> &'static str {
        match self {
            Gate::Listening => "listening",
            Gate::Synced => "synced",
            Gate::Registered => "registered",
            Gate::Rendered => "rendered",
            Gate::Withdrawing => "withdrawing",
            Gate::Restarting => "restarting",
        }
    }

    fn bit(self) -> u8 {
        1 << (self as u8)
    }
}

/// The set of open gates. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ReadinessGates {
    open: Arc<watch::Sender<u8>>,
}

impl ReadinessGates {
    pub fn open(&self, gate: Gate) {
        self.open.send_if_modified(|open| {
            let was = *open;
            *open |= gate.bit();
            *open != was
        });
    }

    pub fn close(&self, gate: Gate) {
        self.open.send_modify(|open| *open &= !gate.bit());
    }

    pub fn is_open(&self, gate: Gate) -> bool {
        *self.open.borrow() & gate.bit() != 0
    }

    pub async fn wait(&self, gate: Gate) {
        // The sender lives as long as `self`.
        let _ = self.open.subscribe().wait_for(|open| open & gate.bit() != 0).await;
    }

    pub async fn wait_closed(&self, gate: Gate) {
        // The sender lives as long as `self`.
        let _ = self.open.subscribe().wait_for(|open| open & gate.bit() == 0).await;
    }

    /// Returns the gates that are still closed.
    pub fn closed(&self) -> Vec<Gate> {
        Gate::ALL.into_iter().filter(|gate| !self.is_open(*gate)).collect()
    }
}
