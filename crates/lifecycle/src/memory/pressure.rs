//! What an agent does as its resident memory approaches the limit. Pure.
//!
//! The budget counts estimates, which know nothing of fragmentation or of connections to edges. So
//! the agent also samples what it really uses. Each [`Pressure`] includes the steps of those below.

use super::shares;

/// The most that is copied between two samples, which delays one write by a few milliseconds.
const MAX_STEP: usize = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Normal,
    /// Caches and history shrink, and the status warns. Further edges are refused, and a backup is
    /// aborted if it keeps replaced data in memory.
    High,
    /// Each kind of request gets only its minimum. A server reports a fault, and refuses writes that
    /// add data.
    Full,
    /// Transfers of snapshots are aborted. A server that is too small for its data stays behind.
    Critical,
}

impl Pressure {
    pub(super) fn of(resident: usize, limit: usize) -> Pressure {
        if resident >= shares::PRESSURE_CRITICAL.of(limit) {
            Pressure::Critical
        } else if resident >= shares::PRESSURE_FULL.of(limit) {
            Pressure::Full
        } else if resident >= shares::PRESSURE_HIGH.of(limit) {
            Pressure::High
        } else {
            Pressure::Normal
        }
    }
}

/// Decides when the values of the state are copied together, in passes of several steps.
#[derive(Debug, Default)]
pub(super) struct Defragmentation {
    /// The lowest resident memory beyond the state since the last pass began.
    baseline: usize,
    /// What the current pass has yet to copy.
    remaining: usize,
}

impl Defragmentation {
    /// Returns the bytes to copy next. Call it only once the previous step is done.
    pub(super) fn next_step(&mut self, resident: usize, state: usize, limit: usize) -> usize {
        // New data is no fragmentation. Copying it gains nothing, and while a snapshot is being
        // written and keeps the originals, that doubles the speed at which the memory fills.
        let overhead = resident.saturating_sub(state);
        self.baseline = self.baseline.min(overhead);
        let growth = shares::GROWTH.of(limit);
        if overhead >= self.baseline + growth && resident >= shares::SAFE_STATE.of(limit) {
            self.baseline = overhead;
            // Growth ends a pass. While a backup keeps the old values, copies only add to them.
            self.remaining = if self.remaining == 0 { state } else { 0 };
        }
        let step = self.remaining.min(MAX_STEP).min(growth / 4);
        self.remaining -= step;
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns the step after each sample, in MiB, for a state of 10 MiB under a limit of 256 MiB.
    fn steps<const N: usize>(samples: [usize; N]) -> [usize; N] {
        let mut plan = Defragmentation::default();
        samples.map(|resident| plan.next_step(resident * MIB, 10 * MIB, 256 * MIB) / MIB)
    }

    #[test]
    fn a_pass_covers_the_state_once_for_each_growth() {
        assert_eq!(steps([20, 127, 128, 120, 110, 110, 125, 128]), [0, 0, 4, 4, 2, 0, 0, 4]);
        assert_eq!(steps([200, 200, 200, 200, 215, 216]), [4, 4, 2, 0, 0, 4]);
    }

    #[test]
    fn a_pass_that_frees_nothing_stops() {
        assert_eq!(steps([130, 146, 146, 146]), [4, 0, 0, 0]);
    }

    #[test]
    fn new_data_starts_no_pass() {
        let mut plan = Defragmentation { baseline: 30 * MIB, remaining: 0 };
        for state in (100..200).map(|mebibytes| mebibytes * MIB) {
            assert_eq!(plan.next_step(state + 30 * MIB, state, 256 * MIB), 0);
        }
    }

    #[test]
    fn pressure_rises_with_the_resident_memory() {
        use Pressure::*;
        let levels = [204, 205, 224, 240].map(|resident| Pressure::of(resident * MIB, 256 * MIB));
        assert_eq!(levels, [Normal, High, Full, Critical]);
    }
}
