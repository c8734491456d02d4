//! Old or encoded copies of the state, which stay in memory while a peer or a client receives them.

use std::io;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::{Pressure, budget};

/// A semaphore counts in 32 bits.
const UNIT: u64 = 4096;
/// How long a copy may keep another from its memory, at first.
const REVOKE_AFTER: Duration = Duration::from_secs(5);
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_GRACE: Duration = Duration::from_secs(320);

/// The memory for one kind of copy. Callers wait for it in order.
pub struct Copies {
    units: u32,
    free: Semaphore,
    /// Copies that were acquired before this time are revoked.
    revoked_before: Mutex<Option<Instant>>,
    /// How long a copy may keep another waiting now. It doubles until a copy is received whole,
    /// or slow receivers would revoke each other forever.
    grace: Mutex<Duration>,
    eviction: Notify,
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
        let free = Semaphore::new(units as usize);
        Copies {
            units,
            free,
            revoked_before: Mutex::new(None),
            grace: Mutex::new(REVOKE_AFTER),
            eviction: Notify::new(),
        }
    }

    /// Waits until a copy fits, or is the only one. The caller must hold no state meanwhile.
    pub async fn acquire(&'static self, bytes: u64) -> CopyPermit {
        let mut acquiring = pin!(self.free.acquire_many(units(bytes).min(self.units)));
        loop {
            let waiting_since = Instant::now();
            let grace = *self.grace.lock();
            if let Ok(units) = timeout(grace, &mut acquiring).await {
                // The semaphore is never closed.
                return CopyPermit { copies: self, acquired: Instant::now(), units: units.ok() };
            }
            *self.revoked_before.lock() = Some(waiting_since);
        }
    }

    /// Asks the holders of all copies to drop them, and waits briefly for that.
    pub(super) async fn evict(&self) {
        self.eviction.notify_waiters();
        // The caller measures the result.
        let _ = timeout(EVICTION_TIMEOUT, self.free.acquire_many(self.units)).await;
    }

    /// Returns once the agent needs the memory of all copies.
    pub async fn until_evicted(&self) {
        self.eviction.notified().await;
    }
}

impl CopyPermit {
    /// Fails once another copy has waited too long for this one's memory, or the agent needs it.
    pub fn check_revoked(&self) -> io::Result<()> {
        if budget().pressure() == Pressure::Critical {
            return Err(io::Error::other("this agent is out of memory"));
        }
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

impl Drop for CopyPermit {
    fn drop(&mut self) {
        let mut grace = self.copies.grace.lock();
        *grace =
            if self.check_revoked().is_ok() { REVOKE_AFTER } else { MAX_GRACE.min(2 * *grace) };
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

    #[tokio::test(start_paused = true)]
    async fn slow_receivers_all_get_their_copy() {
        async fn receive(copies: &'static Copies) -> io::Result<()> {
            let copy = copies.acquire(UNIT).await;
            for _ in 0..30 {
                copy.check_revoked()?;
                sleep(Duration::from_secs(1)).await;
            }
            Ok(())
        }
        for (room, receivers) in [(1, 2), (1, 5), (2, 3), (3, 9)] {
            let copies = &*Box::leak(Box::new(Copies::new(room * UNIT)));
            let mut tasks = tokio::task::JoinSet::new();
            for _ in 0..receivers {
                tasks.spawn(async { while receive(copies).await.is_err() {} });
            }
            timeout(Duration::from_secs(600), tasks.join_all()).await.unwrap();
            assert_eq!(*copies.grace.lock(), REVOKE_AFTER);
        }
    }
}
