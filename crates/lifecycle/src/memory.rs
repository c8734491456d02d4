//! The memory budget: derives every share from the memory that the process may use.
//!
//! | part | share |
//! |---|---|
//! | the state | about a quarter on a server, three eighths on an edge |
//! | all [`Class`]es of traffic together | what the state leaves of one half, at most three eighths |
//! | the [`Cache`]s | an eighth |
//! | the program, [`Copies`], and a second state during a restore or a snapshot | the rest |
//!
//! The budget only counts. Each user of a pool decides whether it refuses, waits or evicts. It is a
//! static for the same reason as the allocator: a process has one memory.

mod copies;
mod limit;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use remora_model::limits;

pub use copies::{Copies, CopyPermit};

/// The memory of an idle connection with its buffers, of an HTTP/2 stream beside its headers, of a
/// blocking query, and of an etcd watch beside its keys.
pub const CONNECTION: usize = 32 * 1024;
pub const STREAM: usize = 4 * 1024;
pub const WAITER: usize = 2 * 1024;
pub const WATCH: usize = 1024;
/// How often a request is copied on its way into the log.
pub const REQUEST_COPIES: usize = 4;
/// The program, the buffers of the log, and what the allocator has not returned yet.
const PROGRAM: usize = 64 << 20;

static BUDGET: LazyLock<MemoryBudget> = LazyLock::new(|| MemoryBudget::new(limit::read_limit()));

/// Returns the budget of this process.
pub fn budget() -> &'static MemoryBudget {
    &BUDGET
}

/// A kind of memory that clients can make an agent hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Connections,
    /// Those that have outgrown the size of an idle connection.
    ReadBuffers,
    Streams,
    Waiters,
    /// Those whose callers may read nothing, each with its connection.
    UnprivilegedWaiters,
    Watches,
    IncompleteBodies,
    Requests,
    /// On the leader, wherever their requests have arrived.
    Proposals,
    /// Apart from large ones, so that a few of those cannot keep them out.
    MediumResponses,
    LargeResponses,
    Backlogs,
    Compression,
    /// What an edge receives from servers for its clients.
    Events,
    /// On a server, the responses of other datacenters until they are decoded.
    Transfers,
    Backups,
    PastRanges,
}

impl Class {
    const ALL: [Class; 17] = [
        Class::Connections,
        Class::ReadBuffers,
        Class::Streams,
        Class::Waiters,
        Class::UnprivilegedWaiters,
        Class::Watches,
        Class::IncompleteBodies,
        Class::Requests,
        Class::Proposals,
        Class::MediumResponses,
        Class::LargeResponses,
        Class::Backlogs,
        Class::Compression,
        Class::Events,
        Class::Transfers,
        Class::Backups,
        Class::PastRanges,
    ];

    pub fn pool(self) -> &'static Pool {
        &BUDGET.pools[self as usize]
    }

    /// Returns the most that the class gets, while no other needs it.
    fn max(self, limit: usize) -> usize {
        match self {
            Class::Connections | Class::Streams => limit / 4,
            Class::Waiters => (limit / 8).min(limits::WAITERS * WAITER),
            Class::UnprivilegedWaiters => {
                (limit / 128).min(limits::UNPRIVILEGED_WAITERS * CONNECTION)
            }
            Class::Watches => (limit / 4).min(limits::WATCHES * WATCH),
            Class::IncompleteBodies => (limit / 4).min(limits::INCOMPLETE_BODIES),
            Class::Requests => limit / limits::REQUEST_MEMORY_DIVISOR * REQUEST_COPIES,
            Class::Proposals => limit / 8,
            Class::Backlogs => limit / limits::RESPONSE_BACKLOG_DIVISOR,
            Class::Compression => (limit / 16).min(limits::GZIP_MEMORY),
            Class::ReadBuffers | Class::Events => limit / 16,
            Class::MediumResponses
            | Class::LargeResponses
            | Class::Transfers
            | Class::Backups
            | Class::PastRanges => limit / limits::RESPONSE_MEMORY_DIVISOR,
        }
    }

    /// Returns what the class gets however much the others hold.
    fn min(self, limit: usize) -> usize {
        match self {
            // Nothing evicts a stalled client while no other can connect.
            Class::Connections => limit / 16,
            _ => self.max(limit).min(limit / 128),
        }
    }
}

/// Data that an agent can compute or fetch again. A cache fills up in normal use, so its share is
/// fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cache {
    RecentChanges,
    Responses,
    /// Of all workers together.
    DnsAnswers,
    Events,
}

impl Cache {
    /// Returns its size in bytes.
    pub fn max(self) -> usize {
        let limit = BUDGET.limit();
        match self {
            Cache::RecentChanges => (limit / 16).min(limits::RING_BYTES),
            Cache::Responses => limit / 32,
            Cache::DnsAnswers => limit / 64,
            Cache::Events => (limit / 64).min(limits::EVENT_CACHE),
        }
    }
}

pub struct MemoryBudget {
    totals: Arc<Totals>,
    pools: [Pool; Class::ALL.len()],
    /// Apart from each other, so that a slow download delays no edge.
    pub backups: Copies,
    pub edge_snapshots: Copies,
    pub view_snapshots: Copies,
}

struct Totals {
    limit: usize,
    state: AtomicUsize,
    traffic: AtomicUsize,
}

impl Totals {
    fn new(limit: usize) -> Arc<Totals> {
        Arc::new(Totals { limit, state: AtomicUsize::new(0), traffic: AtomicUsize::new(0) })
    }

    /// A small state counts as larger, because it can grow while clients hold the rest.
    fn max_traffic(&self) -> usize {
        (self.limit / 2).saturating_sub(self.state.load(Relaxed).max(self.limit / 8))
    }
}

impl MemoryBudget {
    fn new(limit: usize) -> MemoryBudget {
        let totals = Totals::new(limit);
        let pools = Class::ALL.map(|class| Pool {
            min: class.min(limit),
            max: class.max(limit),
            used: AtomicUsize::new(0),
            totals: totals.clone(),
        });
        let copies = || Copies::new(limit as u64 / 8);
        MemoryBudget {
            totals,
            pools,
            backups: copies(),
            edge_snapshots: copies(),
            view_snapshots: copies(),
        }
    }

    /// Returns the bytes that the process may use.
    pub fn limit(&self) -> usize {
        self.totals.limit
    }

    /// Returns the capacity of a server. A restore needs almost three times as much, beside the
    /// program.
    pub fn server_state(&self) -> u64 {
        (self.limit() - self.program() / 2) as u64 / 4
    }

    fn program(&self) -> usize {
        PROGRAM.min(self.limit() / 4)
    }

    /// Returns the size of the largest state that fits beside the current one. A server needs that
    /// only in a cluster that is above its capacity.
    pub fn second_state(&self) -> u64 {
        let others = self.program() + self.totals.state.load(Relaxed);
        (self.limit() / 8 * 7).saturating_sub(others).min(self.limit() / 2) as u64
    }

    /// Returns the capacity of an edge or relay. It holds two states while a snapshot arrives.
    pub fn edge_state(&self) -> u64 {
        self.limit() as u64 / 8 * 3
    }

    /// Returns how much of its log a starting server keeps in memory. It reads the rest twice.
    pub fn replayed_log(&self) -> usize {
        self.limit() / 16
    }

    /// Returns the size of the largest response that a link accepts, and of the text that it keeps
    /// of a catalog. Decoding takes a multiple of it.
    pub fn link_response(&self) -> usize {
        (self.limit() / 16).min(limits::LINK_RESPONSE)
    }

    /// Returns the size of the definitions that apps may register with this agent. It keeps several
    /// copies of them, and the catalog does not count the secret parts.
    pub fn registrations(&self) -> usize {
        self.limit() / 64
    }

    pub fn record_state(&self, bytes: u64) {
        self.totals.state.store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
    }

    /// Returns the bytes that all classes hold.
    pub fn traffic(&self) -> usize {
        self.totals.traffic.load(Relaxed)
    }
}

/// The account of one class, in bytes.
pub struct Pool {
    min: usize,
    max: usize,
    used: AtomicUsize,
    totals: Arc<Totals>,
}

/// Bytes of a pool, which are released when this is dropped.
pub struct Reservation {
    pool: &'static Pool,
    bytes: usize,
}

impl Pool {
    /// Returns a pool that competes with no other, and lives as long as the process.
    pub fn fixed(max: usize) -> &'static Pool {
        let pool = Pool { min: max, max, used: AtomicUsize::new(0), totals: Totals::new(0) };
        Box::leak(Box::new(pool))
    }

    pub fn max(&self) -> usize {
        self.max
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns how much the pool may hold now. It never gets all that the others have left, so
    /// that they can still grow.
    pub fn allowance(&self) -> usize {
        let others = self.totals.traffic.load(Relaxed).saturating_sub(self.used());
        let left = self.totals.max_traffic().saturating_sub(others);
        (left / 4 * 3).clamp(self.min, self.max)
    }

    /// Counts bytes whether or not they fit.
    pub fn reserve(&'static self, bytes: usize) -> Reservation {
        let mut reservation = Reservation { pool: self, bytes: 0 };
        reservation.resize(bytes);
        reservation
    }

    /// Returns `None` if the pool would exceed its allowance.
    pub fn try_reserve(&'static self, bytes: usize) -> Option<Reservation> {
        self.try_reserve_within(bytes, self.allowance())
    }

    /// Like `try_reserve`, but admits any size to an empty pool, or it could never succeed.
    pub fn try_reserve_any_size(&'static self, bytes: usize) -> Option<Reservation> {
        self.try_reserve_within(bytes, self.allowance().max(bytes))
    }

    /// Returns `None` if the pool would hold more than `max`.
    pub fn try_reserve_within(&'static self, bytes: usize, max: usize) -> Option<Reservation> {
        let add = |used: usize| used.checked_add(bytes).filter(|used| *used <= max);
        self.used.fetch_update(Relaxed, Relaxed, add).ok()?;
        self.totals.traffic.fetch_add(bytes, Relaxed);
        Some(Reservation { pool: self, bytes })
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, whether or not the new one fits.
    pub fn resize(&mut self, bytes: usize) {
        // Atomic additions wrap around, so this also subtracts.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        self.pool.used.fetch_add(change, Relaxed);
        self.pool.totals.traffic.fetch_add(change, Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 256 << 20;

    fn fill(pool: &'static Pool) -> Vec<Reservation> {
        std::iter::from_fn(|| pool.try_reserve(64 << 10)).collect()
    }

    #[test]
    fn a_class_alone_gets_its_maximum() {
        let budget = &*Box::leak(Box::new(MemoryBudget::new(LIMIT)));
        for class in Class::ALL {
            let _held = fill(&budget.pools[class as usize]);
            assert_eq!(budget.traffic(), class.max(LIMIT), "{class:?}");
        }
    }

    #[test]
    fn all_classes_fit_beside_the_state_and_none_is_starved() {
        let budget = &*Box::leak(Box::new(MemoryBudget::new(LIMIT)));
        for state in [0, budget.server_state(), budget.edge_state()] {
            budget.record_state(state);
            for first in 0..Class::ALL.len() {
                let pools = budget.pools.iter().cycle().skip(first).take(Class::ALL.len());
                let held: Vec<_> = pools.map(fill).collect();
                assert!(held.iter().all(|class| class.len() >= 32), "{state} {first}");
                assert!(state as usize + budget.traffic() <= LIMIT / 3 * 2, "{state} {first}");
                drop(held);
                assert_eq!(budget.traffic(), 0);
            }
        }
    }
}
