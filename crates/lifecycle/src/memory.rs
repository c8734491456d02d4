//! The memory budget: derives every share from the memory that the process may use.
//!
//! `shares.rs` has the table of all shares, and `pressure.rs` the response to real usage.
//!
//! The budget only counts. Each user of a pool decides whether it refuses, waits or evicts. It is a
//! static for the same reason as the allocator: a process has one memory.

mod copies;
mod limit;
mod pressure;
mod shares;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::Mutex;

use remora_model::limits;

use pressure::Defragmentation;

pub use copies::{Copies, CopyPermit};
pub use pressure::Pressure;
pub use shares::ServerMemory;

/// The memory of an idle connection with its buffers, of an HTTP/2 stream with its handler, of a
/// blocking query, and of an etcd watch beside its keys.
pub const CONNECTION: usize = 32 * 1024;
pub const STREAM: usize = 12 * 1024;
pub const WAITER: usize = 2 * 1024;
pub const WATCH: usize = 1024;
/// How often a request is copied on its way into the log.
pub const REQUEST_COPIES: usize = 4;
/// The memory of one of an edge's two connections at its source.
const EDGE_CONNECTION: usize = 85 * 1024;
/// A cache shrinks by this factor while memory is short. Without any, the work would cost more.
const CACHE_SHRINKAGE: usize = 4;

static SETUP: OnceLock<Setup> = OnceLock::new();
static BUDGET: LazyLock<MemoryBudget> = LazyLock::new(|| {
    let configured = SETUP.get().and_then(|setup| setup.limit);
    MemoryBudget::new(limit::read_limit().min(configured.unwrap_or(usize::MAX)))
});

/// What only the program knows about its memory.
pub struct Setup {
    /// The operator's limit. It applies if the system shows no lower one.
    pub limit: Option<usize>,
    /// Makes the allocator return its free memory to the system.
    pub release: fn(),
}

/// Must be called before the first use of the budget. Only the first call counts.
pub fn set_up(setup: Setup) {
    let is_first = SETUP.set(setup).is_ok();
    debug_assert!(!is_first || LazyLock::get(&BUDGET).is_none(), "the budget is in use already");
}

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
}

impl Class {
    const ALL: [Class; 16] = [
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
    ];

    pub fn pool(self) -> &'static Pool {
        &BUDGET.pools[self as usize]
    }

    /// Returns the most that the class gets, while no other needs it.
    fn max(self, limit: usize) -> usize {
        match self {
            Class::Connections | Class::Streams => shares::LARGE_POOL.of(limit),
            Class::Waiters => shares::MEDIUM_POOL.of(limit).min(limits::WAITERS * WAITER),
            Class::UnprivilegedWaiters => {
                shares::POOL_MINIMUM.of(limit).min(limits::UNPRIVILEGED_WAITERS * CONNECTION)
            }
            Class::Watches => shares::LARGE_POOL.of(limit).min(limits::WATCHES * WATCH),
            Class::IncompleteBodies => shares::LARGE_POOL.of(limit).min(limits::INCOMPLETE_BODIES),
            Class::Requests => limit / limits::REQUEST_MEMORY_DIVISOR * REQUEST_COPIES,
            Class::Proposals => shares::MEDIUM_POOL.of(limit),
            Class::Backlogs => limit / limits::RESPONSE_BACKLOG_DIVISOR,
            Class::Compression => shares::SMALL_POOL.of(limit).min(limits::GZIP_MEMORY),
            Class::ReadBuffers | Class::Events => shares::SMALL_POOL.of(limit),
            Class::MediumResponses | Class::LargeResponses | Class::Transfers | Class::Backups => {
                limit / limits::RESPONSE_MEMORY_DIVISOR
            }
        }
    }

    /// Returns what the class gets however much the others hold.
    fn min(self, limit: usize) -> usize {
        match self {
            // Nothing evicts a stalled client while no other can connect.
            Class::Connections => shares::SMALL_POOL.of(limit),
            _ => self.max(limit).min(shares::POOL_MINIMUM.of(limit)),
        }
    }
}

/// Data that an agent can compute or fetch again. A cache fills up in normal use, so its share does
/// not depend on the others.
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
        let max = match self {
            Cache::RecentChanges => shares::RECENT_CHANGES.of(limit).min(limits::RING_BYTES),
            Cache::Responses => shares::RESPONSE_CACHE.of(limit),
            Cache::DnsAnswers => shares::SMALL_CACHE.of(limit),
            Cache::Events => shares::SMALL_CACHE.of(limit).min(limits::EVENT_CACHE),
        };
        if BUDGET.pressure() >= Pressure::High { max / CACHE_SHRINKAGE } else { max }
    }
}

pub struct MemoryBudget {
    totals: Arc<Totals>,
    pools: [Pool; Class::ALL.len()],
    /// Apart from each other, so that a slow download delays no edge.
    pub backups: Copies,
    pub edge_snapshots: Copies,
    pub view_snapshots: Copies,
    /// A leader's large answers to the proposals of its peers.
    pub answers: Copies,
    defragmentation: Mutex<Defragmentation>,
    /// The bytes of values that the state's writer is to copy next.
    relocation: AtomicUsize,
}

struct Totals {
    limit: usize,
    state: AtomicUsize,
    /// The part of the state that is a backup which is being restored.
    staged: AtomicUsize,
    /// What that restore has yet to take.
    pending: AtomicUsize,
    traffic: AtomicUsize,
    /// The last sample.
    resident: AtomicUsize,
}

impl Totals {
    fn new(limit: usize) -> Arc<Totals> {
        let [state, staged, pending, traffic, resident] = [0; 5].map(AtomicUsize::new);
        Arc::new(Totals { limit, state, staged, pending, traffic, resident })
    }

    fn pressure(&self) -> Pressure {
        Pressure::of(self.resident.load(Relaxed), self.limit)
    }

    fn max_traffic(&self) -> usize {
        if self.pressure() >= Pressure::Full {
            return 0;
        }
        let data = self.state.load(Relaxed) + self.pending.load(Relaxed);
        let left = shares::SAFE_STATE.of(self.limit).saturating_sub(data);
        left.clamp(shares::MIN_TRAFFIC.of(self.limit), shares::MAX_TRAFFIC.of(self.limit))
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
        let copies = || Copies::new(shares::MEDIUM_POOL.of(limit) as u64);
        MemoryBudget {
            totals,
            pools,
            backups: copies(),
            edge_snapshots: copies(),
            view_snapshots: copies(),
            answers: copies(),
            defragmentation: Mutex::default(),
            relocation: AtomicUsize::new(0),
        }
    }

    /// Returns the bytes that the process may use.
    pub fn limit(&self) -> usize {
        self.totals.limit
    }

    /// Returns how many worker threads the runtime gets.
    pub fn worker_threads(&self) -> usize {
        limit::worker_threads(self.limit() as u64, limit::cores()) as usize
    }

    /// Returns what this agent can hold as a server.
    pub fn server(&self) -> ServerMemory {
        ServerMemory::new(self.limit())
    }

    /// Returns the capacity of an edge or relay.
    pub fn edge_state(&self) -> u64 {
        shares::EDGE_STATE.of(self.limit()) as u64
    }

    /// Returns the size of the largest state that a source encodes whole for an edge or relay.
    pub fn shared_snapshot(&self) -> u64 {
        shares::SHARED_SNAPSHOT.of(self.limit()) as u64
    }

    /// Returns how much of its log a starting server keeps in memory.
    pub fn replayed_log(&self) -> usize {
        shares::SMALL_POOL.of(self.limit())
    }

    /// Returns the size of the largest response that a link accepts, and of the text that it keeps
    /// of a catalog.
    pub fn link_response(&self) -> usize {
        shares::SMALL_POOL.of(self.limit()).min(limits::LINK_RESPONSE)
    }

    /// Returns the memory that a kind of request gets however short it is.
    pub fn pool_minimum(&self) -> usize {
        shares::POOL_MINIMUM.of(self.limit())
    }

    /// Returns the size of the definitions that apps may register with this agent. The catalog does
    /// not count their secret parts.
    pub fn registrations(&self) -> usize {
        shares::REGISTRATIONS.of(self.limit())
    }

    /// Returns the size beyond which a response is not built. Three must fit beside the data: one
    /// that is being built, one that is being sent, and one in a cache.
    pub fn max_response(&self) -> usize {
        let data = self.totals.state.load(Relaxed).saturating_sub(self.totals.staged.load(Relaxed));
        let pool = &self.pools[Class::LargeResponses as usize];
        (shares::PRESSURE_FULL.of(self.limit()).saturating_sub(data) / 3).clamp(pool.min, pool.max)
    }

    /// Returns whether this much more fits beside all that is resident, and the rest of a restore in
    /// progress. The pools only keep kinds of use from starving each other: this is the one account that
    /// covers them all, and also the state, its copies, the caches and fragmentation.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.stays_below(Pressure::Full, bytes + self.totals.pending.load(Relaxed))
    }

    /// Returns about the most for which [`MemoryBudget::has_room_for`] holds. That takes milliseconds.
    pub fn room(&self) -> usize {
        let taken = self.sample_exactly() + self.totals.pending.load(Relaxed);
        shares::PRESSURE_FULL.of(self.limit()).saturating_sub(taken)
    }

    /// Returns whether this much more memory would leave the agent below a pressure.
    pub fn stays_below(&self, pressure: Pressure, bytes: usize) -> bool {
        let fits = |resident: usize| Pressure::of(resident + bytes, self.limit()) < pressure;
        self.sample();
        fits(self.resident()) || fits(0) && fits(self.sample_exactly())
    }

    /// Like [`MemoryBudget::has_room_for`], for a restore. If need be, it aborts the downloads of backups,
    /// which may keep old states.
    pub async fn make_room_for(&self, bytes: usize) -> bool {
        if self.has_room_for(bytes) {
            return true;
        }
        self.backups.evict().await;
        self.has_room_for(bytes)
    }

    /// Returns the memory that must be free beyond a restore's own, for the buffers of the log and for
    /// clients that come meanwhile.
    pub fn restore_margin(&self) -> usize {
        shares::SMALL_POOL.of(self.limit())
    }

    /// Returns whether an edge may connect to this agent, which has `open` connections from peers.
    pub fn admits_edge(&self, open: usize) -> bool {
        self.pressure() < Pressure::High
            || open * EDGE_CONNECTION < shares::MEDIUM_POOL.of(self.limit())
    }

    /// Returns the resident memory at the last sample.
    pub fn resident(&self) -> usize {
        self.totals.resident.load(Relaxed)
    }

    /// Returns the pressure at the last sample.
    pub fn pressure(&self) -> Pressure {
        self.totals.pressure()
    }

    /// Returns whether memory is short, and has clearly grown since an earlier sample.
    pub fn has_run_short_since(&self, resident: usize) -> bool {
        self.pressure() >= Pressure::High
            && self.resident() > resident + shares::GROWTH.of(self.limit())
    }

    /// Measures the resident memory now, which takes some microseconds.
    pub fn sample(&self) -> Pressure {
        self.totals.resident.store(limit::read_resident(), Relaxed);
        self.pressure()
    }

    /// Returns the resident memory without what the allocator has yet to return. That takes milliseconds.
    pub fn sample_exactly(&self) -> usize {
        SETUP.get().inspect(|setup| (setup.release)());
        self.sample();
        self.resident()
    }

    /// Plans the next step of defragmentation, once the writer has taken the last one. Returns whether
    /// the next sample is urgent.
    pub fn plan_relocation(&self) -> bool {
        if self.relocation.load(Relaxed) == 0 {
            let state = self.totals.state.load(Relaxed);
            let step = self.defragmentation.lock().next_step(self.resident(), state, self.limit());
            self.relocation.store(step, Relaxed);
        }
        self.resident() >= shares::SAFE_STATE.of(self.limit())
    }

    fn has_relocation(&self) -> bool {
        self.relocation.load(Relaxed) > 0
    }

    /// Returns the bytes of values that the caller is to copy to new memory now, if any.
    pub fn take_relocation(&self) -> Option<u64> {
        self.has_relocation().then(|| self.relocation.swap(0, Relaxed) as u64)
    }

    pub fn record_state(&self, bytes: u64, staged: u64, pending: u64) {
        self.totals.state.store(bytes as usize, Relaxed);
        self.totals.staged.store(staged as usize, Relaxed);
        self.totals.pending.store(pending as usize, Relaxed);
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
        self.used.try_update(Relaxed, Relaxed, add).ok()?;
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
    fn responses_shrink_only_beside_much_data() {
        let budget = MemoryBudget::new(LIMIT);
        for (state, staged, expected) in [(0, 0, 32), (128, 0, 32), (164, 0, 20), (140, 84, 32)] {
            budget.record_state(state << 20, staged << 20, 0);
            assert_eq!(budget.max_response() >> 20, expected, "{state} {staged}");
        }
    }

    #[test]
    fn a_restore_keeps_the_room_for_its_data() {
        const LIMIT: usize = 64 << 30;
        let budget = MemoryBudget::new(LIMIT);
        assert!(budget.has_room_for(LIMIT / 2));
        budget.record_state(0, 0, LIMIT as u64 / 2);
        assert!(!budget.has_room_for(LIMIT / 2) && budget.has_room_for(LIMIT / 4));
        assert!((LIMIT / 4..LIMIT / 2).contains(&budget.room()));
    }

    #[test]
    fn real_usage_limits_clients_and_edges() {
        let budget = &*Box::leak(Box::new(MemoryBudget::new(LIMIT)));
        let watches = &budget.pools[Class::Watches as usize];
        for (resident, admits_many_edges, has_minimum) in
            [(200, true, false), (210, false, false), (230, false, true)]
        {
            budget.totals.resident.store(resident << 20, Relaxed);
            assert!(budget.admits_edge(300));
            assert_eq!(budget.admits_edge(400), admits_many_edges, "{resident}");
            assert_eq!(watches.allowance() == watches.min, has_minimum, "{resident}");
        }
    }

    #[test]
    fn all_classes_fit_beside_the_state_and_none_is_starved() {
        let budget = &*Box::leak(Box::new(MemoryBudget::new(LIMIT)));
        for state in [0, budget.server().state(), budget.edge_state()] {
            budget.record_state(state, 0, 0);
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
