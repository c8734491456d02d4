//! Debounces check results by counting consecutive ones.

use remora_model::{Flaps, Health};

/// Derives the status of a check from its results. Passing and warning are good results, critical
/// is a bad one.
#[derive(Debug, Clone)]
pub struct FlapFilter {
    flaps: Flaps,
    /// None before the first result.
    status: Option<Health>,
    /// The status was caused by bad results, even if it is only a warning.
    is_failing: bool,
    /// Consecutive results of the last kind.
    good: u32,
    bad: u32,
}

/// The effect of one result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlapOutcome {
    /// The status has changed to this.
    Changed(Health),
    /// The result agrees with the status.
    Confirmed,
    /// The result contradicts the status, but hasn't occurred often enough yet.
    BelowThreshold,
}

impl FlapFilter {
    /// Creates a filter. The first result becomes the status whatever the thresholds are (as in
    /// Consul).
    pub fn new(flaps: Flaps) -> FlapFilter {
        FlapFilter { flaps, status: None, is_failing: false, good: 0, bad: 0 }
    }

    pub fn observe(&mut self, result: Health) -> FlapOutcome {
        let Some(status) = self.status else {
            return self.set_status(result, result == Health::Critical);
        };
        if result == Health::Critical {
            self.good = 0;
            self.bad = self.bad.saturating_add(1);
            self.observe_bad(status)
        } else {
            self.bad = 0;
            self.good = self.good.saturating_add(1);
            if self.is_failing && self.good < self.flaps.rise {
                FlapOutcome::BelowThreshold
            } else {
                self.set_status(result, false)
            }
        }
    }

    /// Handles one more bad result, which never improves the status.
    fn observe_bad(&mut self, status: Health) -> FlapOutcome {
        if status == Health::Critical || self.bad >= self.flaps.fall {
            self.set_status(Health::Critical, true)
        } else if self.flaps.warn.is_some_and(|warn| self.bad >= warn) {
            self.set_status(Health::Warning, true)
        } else {
            FlapOutcome::BelowThreshold
        }
    }

    fn set_status(&mut self, status: Health, is_failing: bool) -> FlapOutcome {
        self.is_failing = is_failing;
        let was = self.status.replace(status);
        if was == Some(status) { FlapOutcome::Confirmed } else { FlapOutcome::Changed(status) }
    }
}
