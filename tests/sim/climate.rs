//! The delays of a run: distance between hosts, and speed of their disks.

use std::time::Duration;

use rand::RngExt;
use remora::lifecycle::rng::Rng;

use super::disk::QUICK;

/// The network and disk delays that hold for a whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Climate {
    /// Delay between two hosts, apart from temporary faults.
    pub latency: Duration,
    /// Duration of each sync.
    pub sync: Duration,
}

impl Climate {
    /// Hosts at one switch, with fast disks.
    pub const MILD: Climate = Climate { latency: Duration::ZERO, sync: QUICK };

    /// Draws the delays of a run. Half of the runs are mild. The others have hosts on different
    /// continents, or worn or shared disks.
    pub fn draw() -> Climate {
        let latency = Duration::from_millis(Rng.random_range(5..=150));
        let sync = Duration::from_millis(Rng.random_range(20..=1000));
        match Rng.random_range(0..4) {
            0 => Climate { latency, ..Climate::MILD },
            1 => Climate { sync, ..Climate::MILD },
            _ => Climate::MILD,
        }
    }

    pub fn is_mild(self) -> bool {
        self == Climate::MILD
    }

    /// Returns the factor by which a healthy cluster may be slower than in a mild run. A bootstrap
    /// is a sequence of writes and round trips.
    pub fn slowdown(self) -> u32 {
        if self.is_mild() { 1 } else { 4 }
    }
}
