//! Old or encoded copies of the state, which stay in memory while a peer or a client receives them.

use std::io;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// A semaphore counts in 32 bits.
const UNIT: u64 = 4096;
/// How long a copy may keep another from its memory.
const REVOKE_AFTER: Duration = Duration::from_secs(5);

/// The memory for one kind of copy. Callers wait for it in order.
pub struct Copies {
    units: u32,
    free: Semaphore,
    /// Copies that were acquired before this time are revoked.
    revoked_before: Mutex<Option<Instant>>,
}

/// The memory of one copy, which is released when this is dropped.
pub struct CopyPermit {
    copies: &'static Copies,
    acquired: Instant,
    units: Option<SemaphorePermit<'static>>,
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX)
}

impl Copies {
    pub(super) fn new(bytes: u64) -> Copies {
        let units = units(bytes);
        Copies { units, free: Semaphore::new(units as usize), revoked_before: Mutex::new(None) }
    }

    /// Waits until a copy fits, or is the only one. The caller must hold no state meanwhile.
    pub async fn acquire(&'static self, bytes: u64) -> CopyPermit {
        let mut acquiring = pin!(self.free.acquire_many(units(bytes).min(self.units)));
        loop {
            let waiting_since = Instant::now();
            if let Ok(units) = timeout(REVOKE_AFTER, &mut acquiring).await {
                // The semaphore is never closed.
                return CopyPermit { copies: self, acquired: Instant::now(), units: units.ok() };
            }
            *self.revoked_before.lock() = Some(waiting_since);
        }
    }
}

impl CopyPermit {
    /// Fails once another copy has waited too long for this one's memory.
    pub fn check_revoked(&self) -> io::Result<()> {
        if Some(self.acquired) <= *self.copies.revoked_before.lock() {
            return Err(io::Error::other(
                "the receiver is too slow, and others wait for a snapshot",
            ));
        }
        Ok(())
    }

    pub fn shrink_to(&mut self, bytes: u64) {
        if let Some(permit) = &mut self.units {
            drop(permit.split(permit.num_permits().saturating_sub(units(bytes) as usize)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn every_copy_that_keeps_another_waiting_is_revoked() {
        let copies = &*Box::leak(Box::new(Copies::new(2 * UNIT)));
        let held = [copies.acquire(UNIT).await, copies.acquire(UNIT).await];
        sleep(10 * REVOKE_AFTER).await;
        let waiting = tokio::spawn(copies.acquire(2 * UNIT));
        sleep(REVOKE_AFTER / 2).await;
        assert!(held.iter().all(|copy| copy.check_revoked().is_ok()));
        sleep(REVOKE_AFTER).await;
        assert!(held.iter().all(|copy| copy.check_revoked().is_err()));
        drop(held);
        waiting.await.unwrap().check_revoked().unwrap();
    }
}
