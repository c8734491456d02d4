//! Reports readiness once every template and prefix was written.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use remora_lifecycle::{Gate, ReadinessGates, Shutdown};

/// Counts the templates and prefixes that have not succeeded yet.
#[derive(Clone)]
pub(super) struct Readiness {
    unwritten: Arc<AtomicUsize>,
    readiness_gates: ReadinessGates,
    /// The agent's shutdown. Jobs that end because of it do not open the gate.
    shutdown: Shutdown,
}

/// A template or prefix that has not succeeded yet. Dropped once its job succeeds, or is removed
/// from the configuration. Dropping the last one opens the gate.
pub(super) struct ReadinessGuard(Readiness);

impl Readiness {
    pub(super) fn new(readiness_gates: &ReadinessGates, shutdown: &Shutdown) -> Readiness {
        let (readiness_gates, shutdown) = (readiness_gates.clone(), shutdown.clone());
        Readiness { unwritten: Arc::default(), readiness_gates, shutdown }
    }

    pub(super) fn guard_entry(&self) -> ReadinessGuard {
        self.unwritten.fetch_add(1, Ordering::Relaxed);
        ReadinessGuard(self.clone())
    }
}

impl Drop for ReadinessGuard {
    fn drop(&mut self) {
        let ReadinessGuard(readiness) = self;
        let last = readiness.unwritten.fetch_sub(1, Ordering::Relaxed) == 1;
        if last && !readiness.shutdown.has_begun() {
            readiness.readiness_gates.open(Gate::Rendered);
        }
    }
}
