//! Owns the large frames of all responses until they are sent, and limits their memory.
//!
//! Connections only get copies of small chunks. An eviction therefore frees the memory at once,
//! although the connection of a stalled client never polls its response. A connection that needs a
//! frame in one piece borrows it, and is closed by the eviction. That frees the memory only once the
//! connection's task has run: see [`has_unreturned_loans`].

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use remora_lifecycle::memory::{self, Pool};
use remora_model::limits;

use super::warn_deduplicated;
use crate::conn::timeouts::ConnectionTimer;

/// The body that produced a frame. It may refer to the frame's memory, so both are evicted.
pub(super) type ErasedBody = Box<dyn Any + Send>;

/// The treatment of a frame that does not fit even without those of slow clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WhenFull {
    Refuse,
    Evict,
}

pub(super) struct ResponseBudget {
    pool: &'static Pool,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    next_id: u64,
    frames: BTreeMap<u64, HeldFrame>,
    /// The number of frames with each address and length. Equal queries share their memory.
    allocations: BTreeMap<(usize, usize), (usize, memory::Reservation)>,
}

struct HeldFrame {
    data: Bytes,
    sent: usize,
    /// From this time on, the client counts as slow.
    due: Instant,
    source: ErasedBody,
}

/// The [`ErasedBody`] of a borrowed frame.
struct Borrower {
    connection: ConnectionTimer,
    debt: Debt,
}

/// The memory of a borrowed frame in [`UNRETURNED`], from its eviction until the connection drops it.
type Debt = Arc<OnceLock<memory::Reservation>>;

static UNRETURNED: LazyLock<&Pool> = LazyLock::new(|| Pool::fixed(memory::budget().pool_minimum()));

/// Returns whether evicted connections still hold much memory. Their tasks are queued behind all streams
/// that one event has woken, so those must let them run before they build further frames.
pub(super) fn has_unreturned_loans() -> bool {
    UNRETURNED.used() > UNRETURNED.max()
}

/// A borrowed frame, which counts until the connection drops it.
struct Loan {
    data: Bytes,
    _reservation: Option<Reservation<'static>>,
    _debt: Debt,
}

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// One frame in the budget, which is released when this is dropped.
pub(super) struct Reservation<'a> {
    budget: &'a ResponseBudget,
    id: u64,
}

fn allocation(data: &Bytes) -> (usize, usize) {
    (data.as_ptr().addr(), data.len())
}

/// Returns when a client that has taken another chunk counts as slow. Taking a chunk now and then
/// is not enough, and a fast start earns no credit beyond `latest`.
pub(super) fn next_due(due: Instant, latest: Instant) -> Instant {
    let earned = limits::RESPONSE_CHUNK as f64 / limits::RESPONSE_RATE as f64;
    (due + Duration::from_secs_f64(earned)).min(latest)
}

impl ResponseBudget {
    pub(super) fn new(pool: &'static Pool) -> ResponseBudget {
        ResponseBudget { pool, table: Mutex::default() }
    }

    /// Takes a frame, and evicts those of the slowest clients until it fits. Returns `None` if it
    /// is refused.
    pub(super) fn reserve(
        &self,
        data: Bytes,
        source: ErasedBody,
        when_full: WhenFull,
    ) -> Option<Reservation<'_>> {
        let mut table = self.table.lock();
        let evicted = table.evict_until(when_full, |table| table.fits(&data, self.pool));
        let due = Instant::now() + limits::RESPONSE_LAG;
        let frame = HeldFrame { data, sent: 0, due, source };
        // Other pools may have lowered the allowance since the evictions.
        let is_admitted = when_full == WhenFull::Evict || table.fits(&frame.data, self.pool);
        let id = is_admitted.then(|| table.insert(frame, self.pool));
        drop(table);
        close(evicted);
        id.map(|id| Reservation { budget: self, id })
    }

    /// Takes memory for a response that is about to be built, and evicts the frames of slow clients for
    /// it. Any size that the agent has room for fits while the budget holds nothing else.
    pub(super) fn reserve_to_build(&self, len: usize) -> Option<memory::Reservation> {
        let fits = || self.pool.used() == 0 || len <= self.spare();
        let mut table = self.table.lock();
        let evicted = table.evict_until(WhenFull::Refuse, |_| fits());
        let reservation = fits().then(|| self.pool.reserve(len));
        drop(table);
        close(evicted);
        // Other responses in the making are not resident yet.
        reservation.filter(|_| memory::budget().has_room_for(self.pool.used()))
    }

    /// Returns about the largest size for which [`ResponseBudget::reserve_to_build`] succeeds.
    pub(super) fn room_to_build(&self) -> usize {
        let (now, table) = (Instant::now(), self.table.lock());
        let slow = table.frames.values().filter(|frame| frame.due <= now);
        match self.pool.used().saturating_sub(slow.map(|frame| frame.data.len()).sum()) {
            0 => usize::MAX,
            kept => self.pool.allowance().saturating_sub(kept),
        }
    }

    /// Returns how many bytes fit without a refusal or an eviction.
    pub(super) fn spare(&self) -> usize {
        self.pool.allowance().saturating_sub(self.pool.used())
    }

    /// Counts a frame for as long as a connection holds the result. The progress of its client is
    /// unknown, so that counts as slow after [`limits::RESPONSE_LAG`].
    pub(super) fn lend(&'static self, data: Bytes, connection: ConnectionTimer) -> Bytes {
        let debt = Debt::default();
        let borrower = Box::new(Borrower { connection, debt: debt.clone() });
        let reservation = self.reserve(data.clone(), borrower, WhenFull::Evict);
        Bytes::from_owner(Loan { data, _reservation: reservation, _debt: debt })
    }
}

/// Closes the connections that have borrowed evicted frames. Bodies run code when they are dropped, so
/// this must not be called under the table's lock.
fn close(evicted: Vec<HeldFrame>) {
    for frame in &evicted {
        if let Some(Borrower { connection, debt }) = frame.source.downcast_ref() {
            debt.get_or_init(|| UNRETURNED.reserve(frame.data.len()));
            connection.evict();
        }
    }
    if !evicted.is_empty() {
        warn_deduplicated("unsent responses exceed their memory: closed the slowest");
    }
}

impl Table {
    /// Removes the frames of the slowest clients, as far as `when_full` allows, and returns them.
    fn evict_until(
        &mut self,
        when_full: WhenFull,
        fits: impl Fn(&Table) -> bool,
    ) -> Vec<HeldFrame> {
        let (now, mut evicted) = (Instant::now(), Vec::new());
        if !fits(self) {
            for (due, id) in self.slowest_first() {
                if fits(self) || (due > now && when_full == WhenFull::Refuse) {
                    break;
                }
                evicted.extend(self.remove(id));
            }
        }
        evicted
    }

    /// A frame of any size fits while there is no other.
    fn fits(&self, data: &Bytes, pool: &Pool) -> bool {
        self.frames.is_empty()
            || pool.used() + data.len() <= pool.allowance()
            || self.allocations.contains_key(&allocation(data))
    }

    fn slowest_first(&self) -> Vec<(Instant, u64)> {
        let mut order: Vec<_> = self.frames.iter().map(|(id, frame)| (frame.due, *id)).collect();
        order.sort_unstable();
        order
    }

    fn insert(&mut self, frame: HeldFrame, pool: &'static Pool) -> u64 {
        let entry = self.allocations.entry(allocation(&frame.data));
        let (count, _) = entry.or_insert_with(|| (0, pool.reserve(frame.data.len())));
        *count += 1;
        self.next_id += 1;
        self.frames.insert(self.next_id, frame);
        self.next_id
    }

    fn remove(&mut self, id: u64) -> Option<HeldFrame> {
        let frame = self.frames.remove(&id)?;
        let key = allocation(&frame.data);
        match self.allocations.get_mut(&key) {
            Some((count, _)) if *count > 1 => *count -= 1,
            _ => _ = self.allocations.remove(&key),
        }
        Some(frame)
    }
}

impl Reservation<'_> {
    /// Returns the next chunk, and with the last one the source. `None`: the frame was evicted.
    pub(super) fn next_chunk(&self) -> Option<(Bytes, Option<ErasedBody>)> {
        let now = Instant::now();
        let mut table = self.budget.table.lock();
        let frame = table.frames.get_mut(&self.id)?;
        let end = frame.data.len().min(frame.sent + limits::RESPONSE_CHUNK);
        let chunk = frame.data.slice(frame.sent..end);
        frame.sent = end;
        frame.due = next_due(frame.due, now + limits::RESPONSE_LAG);
        let finished = if end == frame.data.len() { table.remove(self.id) } else { None };
        drop(table);
        Some((Bytes::copy_from_slice(&chunk), finished.map(|frame| frame.source)))
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let frame = self.budget.table.lock().remove(self.id);
        drop(frame);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use tokio::io::AsyncWriteExt as _;
    use tokio::time::advance;

    use super::*;
    use crate::conn::timeouts::TimedStream;

    const MIB: usize = 1024 * 1024;

    fn read(budget: &ResponseBudget, len: usize) -> Option<Reservation<'_>> {
        budget.reserve(vec![0; len].into(), Box::new(()), WhenFull::Refuse)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_clients_make_room_and_fast_ones_do_not() {
        let budget = ResponseBudget::new(Pool::fixed(8 * MIB));
        let fast = read(&budget, 4 * MIB).unwrap();
        let trickling = read(&budget, 4 * MIB).unwrap();
        assert!(read(&budget, MIB).is_none());
        advance(limits::RESPONSE_LAG * 5 / 4).await;
        (0..100).for_each(|_| assert!(fast.next_chunk().is_some()));
        assert!(trickling.next_chunk().is_some());
        assert_eq!(budget.spare(), 0);
        let newcomer = read(&budget, 4 * MIB).unwrap();
        assert!(trickling.next_chunk().is_none());
        assert!(read(&budget, MIB).is_none());
        let write = budget.reserve(vec![0; MIB].into(), Box::new(()), WhenFull::Evict).unwrap();
        assert_eq!(budget.pool.used(), 5 * MIB);
        assert_eq!(budget.spare(), 3 * MIB);
        drop((fast, trickling, newcomer, write));
        assert_eq!(budget.pool.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_in_the_making_counts_and_displaces_only_slow_clients() {
        let budget = ResponseBudget::new(Pool::fixed(8 * MIB));
        let alone = budget.reserve_to_build(9 * MIB).unwrap();
        assert!(budget.reserve_to_build(1).is_none());
        drop(alone);
        let stalled = read(&budget, 6 * MIB).unwrap();
        assert_eq!(budget.room_to_build(), 2 * MIB);
        assert!(budget.reserve_to_build(3 * MIB).is_none());
        advance(limits::RESPONSE_LAG).await;
        assert_eq!(budget.room_to_build(), usize::MAX);
        let _building = budget.reserve_to_build(3 * MIB).unwrap();
        assert!(stalled.next_chunk().is_none());
        assert_eq!(budget.room_to_build(), 5 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn a_borrowed_frame_counts_until_it_is_sent_or_its_connection_is_closed() {
        static BUDGET: LazyLock<ResponseBudget> =
            LazyLock::new(|| ResponseBudget::new(Pool::fixed(MIB)));
        let timer = ConnectionTimer::new(Instant::now());
        drop(BUDGET.lend(vec![0; MIB].into(), timer.clone()));
        assert_eq!(BUDGET.pool.used(), 0);

        let (_stalled_client, socket) = tokio::io::duplex(64);
        let mut stream = TimedStream::new(Box::new(socket), timer.clone());
        let frame = BUDGET.lend(vec![0; MIB].into(), timer);
        let connection = tokio::spawn(async move { stream.write_all(&frame).await });
        assert!(read(&BUDGET, MIB).is_none());
        tokio::time::sleep(limits::RESPONSE_LAG).await;
        assert!(!connection.is_finished());
        assert!(read(&BUDGET, MIB).is_some());
        let closed = tokio::time::timeout(limits::RESPONSE_LAG, connection).await;
        assert!(closed.unwrap().unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn one_allocation_of_any_size_fits_and_is_freed_by_eviction() {
        let budget = ResponseBudget::new(Pool::fixed(MIB));
        let data = Bytes::from(vec![0; 2 * MIB]);
        let share = || budget.reserve(data.clone(), Box::new(data.clone()), WhenFull::Refuse);
        let shares = [share().unwrap(), share().unwrap()];
        assert_eq!(budget.pool.used(), 2 * MIB);
        let _unsent = shares[0].next_chunk().unwrap();
        advance(limits::RESPONSE_LAG).await;
        assert!(read(&budget, MIB).is_some());
        assert!(data.is_unique());
    }
}
