//! Limits the memory of all bodies that have arrived in part. Bodies are read before their callers
//! are authorized, on any number of connections.
//!
//! The oldest body is evicted when the budget is used up. Rejecting the newest instead would let
//! stalled clients block all other writes.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) struct BodyBudget {
    max: usize,
    table: Mutex<Table>,
}

struct Table {
    next_id: u64,
    bytes: usize,
    /// The size and the eviction signal of each body, the oldest first.
    bodies: BTreeMap<u64, (usize, Arc<Notify>)>,
}

/// The share of one body, which is released when this is dropped.
pub(super) struct Reservation<'a> {
    budget: &'a BodyBudget,
    bytes: usize,
    /// None while nothing is reserved, so that a body of one frame takes no lock.
    entry: Option<(u64, Arc<Notify>)>,
}

impl BodyBudget {
    pub(super) const fn new(max: usize) -> BodyBudget {
        let table = Table { next_id: 0, bytes: 0, bodies: BTreeMap::new() };
        BodyBudget { max, table: Mutex::new(table) }
    }

    pub(super) fn reservation(&self) -> Reservation<'_> {
        Reservation { budget: self, bytes: 0, entry: None }
    }
}

impl Table {
    fn insert(&mut self) -> (u64, Arc<Notify>) {
        let signal = Arc::new(Notify::new());
        self.next_id += 1;
        self.bodies.insert(self.next_id, (0, signal.clone()));
        (self.next_id, signal)
    }
}

impl Reservation<'_> {
    /// Raises the share, and evicts the oldest bodies until all fit. That may include this one.
    pub(super) fn grow_to(&mut self, bytes: usize) {
        if bytes <= self.bytes {
            return;
        }
        self.bytes = bytes;
        let mut table = self.budget.table.lock();
        let id = self.entry.get_or_insert_with(|| table.insert()).0;
        let Some((size, _)) = table.bodies.get_mut(&id) else { return };
        let before = std::mem::replace(size, bytes);
        table.bytes += bytes - before;
        while table.bytes > self.budget.max
            && let Some((_, (size, signal))) = table.bodies.pop_first()
        {
            table.bytes -= size;
            signal.notify_one();
        }
    }

    /// Returns once the body has been evicted.
    pub(super) async fn evicted(&self) {
        match &self.entry {
            Some((_, signal)) => signal.notified().await,
            None => pending().await,
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let Some((id, _)) = &self.entry else { return };
        let mut table = self.budget.table.lock();
        if let Some((size, _)) = table.bodies.remove(id) {
            table.bytes -= size;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn the_oldest_body_is_evicted_and_finished_ones_release_their_share() {
        let budget = BodyBudget::new(100);
        let is_evicted = |body: &Reservation<'_>| body.evicted().now_or_never().is_some();
        let mut bodies = [(); 3].map(|()| budget.reservation());
        bodies.iter_mut().for_each(|body| body.grow_to(30));
        bodies[2].grow_to(40);
        assert!(!bodies.iter().any(is_evicted));
        bodies[2].grow_to(41);
        assert_eq!(bodies.each_ref().map(is_evicted), [true, false, false]);
        bodies[0].grow_to(90);
        assert_eq!(budget.table.lock().bytes, 71);
        drop(bodies);
        assert_eq!(budget.table.lock().bytes, 0);
    }
}
