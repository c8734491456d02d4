//! The delays of a run: distance between hosts, and speed of their disks.

use std::time::Duration;

use rand::RngExt;

use remora_lifecycle::rng::Rng;
use remora_raft::SimDisk;

/// The network and disk delays that hold for a whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delays {
    /// Delay between two hosts, apart from temporary faults.
    pub latency: Duration,
    /// Duration of each sync.
    pub sync: Duration,
}

impl Delays {
    /// Hosts at one switch, with fast disks.
    pub const FAST: Delays = Delays { latency: Duration::ZERO, sync: SimDisk::QUICK };

    /// Draws the delays of a run. Odd seeds are fast. The others have hosts on different
    /// continents, or worn or shared disks. Any 20 consecutive seeds combine each kind with each
    /// opening.
    pub fn draw(seed: u64) -> Delays {
        let latency = Duration::from_millis(Rng.random_range(5..=150));
        let sync = Duration::from_millis(Rng.random_range(20..=1000));
        match seed % 4 {
            2 => Delays { latency, ..Delays::FAST },
            0 => Delays { sync, ..Delays::FAST },
            _ => Delays::FAST,
        }
    }

    pub fn is_fast(self) -> bool {
        self == Delays::FAST
    }

    /// Returns the factor by which a healthy cluster may be slower than in a fast run. A bootstrap
    /// is a sequence of writes and round trips.
    pub fn slowdown(self) -> u32 {
        if self.is_fast() { 1 } else { 4 }
    }
}
