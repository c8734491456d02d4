//! Old or encoded copies of the state, which stay in memory while a peer or a client receives them.

use tokio::sync::{Semaphore, SemaphorePermit};

/// A semaphore counts in 32 bits.
const UNIT: u64 = 4096;

/// The memory for one kind of copy. Callers wait for it in order.
pub struct Copies {
    units: u32,
    free: Semaphore,
}

/// The memory of one copy, which is released when this is dropped.
pub struct CopyPermit(Option<SemaphorePermit<'static>>);

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX)
}

impl Copies {
    pub(super) fn new(bytes: u64) -> Copies {
        let units = units(bytes);
        Copies { units, free: Semaphore::new(units as usize) }
    }

    /// Waits until a copy fits, or is the only one. The caller must hold no state meanwhile.
    pub async fn acquire(&'static self, bytes: u64) -> CopyPermit {
        // The semaphore is never closed.
        CopyPermit(self.free.acquire_many(units(bytes).min(self.units)).await.ok())
    }
}

impl CopyPermit {
    pub fn shrink_to(&mut self, bytes: u64) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(units(bytes) as usize)));
        }
    }
}
