//! Reports readiness once every template and prefix was written.

use remora_lifecycle::{Gate, TaskContext};

/// Shared by the templates and prefixes that have not succeeded yet. Each drops its reference once
/// it succeeds, or is removed from the configuration. Dropping the last one opens the gate.
pub(super) struct Readiness(pub(super) TaskContext);

impl Drop for Readiness {
    fn drop(&mut self) {
        // Jobs that end because of the agent's shutdown do not open the gate.
        if !self.0.shutdown.has_begun() {
            self.0.readiness_gates.open(Gate::Rendered);
        }
    }
}
