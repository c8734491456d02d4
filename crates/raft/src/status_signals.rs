//! Signals from the log to the leader's tasks, such as renewed leases.
//!
//! Some commands are valid only in the term that they carry. With term 0, in which no server leads,
//! such a command changes nothing. It only tells every server what it names, such as renewed
//! leases.

use parking_lot::Mutex;

use remora_model::limits;
use remora_state::Command;

/// One signal, in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StatusSignal {
    /// The first entry of a term was applied.
    Term(u64),
    Void(Box<Command>),
    /// Signals are missing: a snapshot replaced their entries, or too many signals were queued.
    Skipped,
}

/// Signals from applied entries that were not taken yet.
#[derive(Debug, Default)]
pub(super) struct StatusSignals {
    signals: Mutex<Vec<StatusSignal>>,
}

impl StatusSignals {
    pub(super) fn note(&self, signal: StatusSignal) {
        let mut signals = self.signals.lock();
        if signals.len() >= limits::STATUS_SIGNALS {
            signals.clear();
            signals.push(StatusSignal::Skipped);
        }
        signals.push(signal);
    }

    pub(super) fn take(&self) -> Vec<StatusSignal> {
        std::mem::take(&mut *self.signals.lock())
    }
}
