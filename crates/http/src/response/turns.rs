//! Makes large JSON responses about keys and the catalog wait for their turn.
//!
//! A worker cannot be interrupted. If each one encoded large responses in a row, heartbeats would be
//! late, and so would the responses that are being sent, whose clients would then count as slow.
//!
//! The size of a response shows only while it is encoded, deep in code that cannot wait. So that code
//! gives up if it gets no turn at once, and [`in_turn`] runs it again.

use std::cell::RefCell;
use std::sync::LazyLock;

use tokio::sync::{Semaphore, SemaphorePermit};

use remora_lifecycle::memory::{self, Class, Reservation};

use super::UNRESERVED;

/// Fewer than the workers, unless there is only one. `block_in_place` moves one response to a further
/// thread in any case.
static TURNS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(memory::budget().worker_threads().max(2) - 1));

/// Bounds the waiting callers that keep rows in memory. Up to [`UNRESERVED`] bytes of those count nowhere.
static PLACES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(Class::LargeResponses.pool().max() / UNRESERVED));

enum Turn {
    NotNeeded,
    Held(#[expect(dead_code, reason = "it is released when dropped")] SemaphorePermit<'static>),
    Missed,
}

tokio::task_local! {
    /// Set during the first attempt of [`in_turn`].
    static TURN: RefCell<Turn>;
}

/// Calls `build`. If its response is large and all turns are taken, waits for one and calls it again.
/// The caller must keep nothing large in memory meanwhile.
pub async fn in_turn<T>(build: impl FnMut() -> T) -> T {
    in_turn_if(|| Some(()), build).await
}

/// Like [`in_turn`], for a caller that keeps the rows of its response, with their reservation if they need
/// one. If the waiting callers would hold too much, `build` gets [`crate::NoMemory::Busy`] for good.
pub async fn in_turn_with_rows<T>(rows: Option<&Reservation>, build: impl FnMut() -> T) -> T {
    // Rows share their pool with the medium responses, which large ones must not keep out.
    let pool = Class::MediumResponses.pool();
    let leaves_room = || rows.is_none() || pool.used() <= pool.allowance() / 2;
    in_turn_if(|| PLACES.try_acquire().ok().filter(|_| leaves_room()), build).await
}

async fn in_turn_if<T, P>(admit: impl FnOnce() -> Option<P>, mut build: impl FnMut() -> T) -> T {
    let attempt = || (build(), has_missed_turn());
    let _place = match TURN.sync_scope(RefCell::new(Turn::NotNeeded), attempt) {
        (_, true) if let Some(place) = admit() => place,
        (result, _) => return result,
    };
    // The semaphore is never closed.
    let _turn = TURNS.acquire().await;
    build()
}

/// Returns whether the response in the making has failed only because all turns are taken.
pub fn has_missed_turn() -> bool {
    TURN.try_with(|turn| matches!(*turn.borrow(), Turn::Missed)).unwrap_or(false)
}

/// Returns whether a large response may be built now. A caller that cannot wait always may.
pub(super) fn try_take() -> bool {
    let take = |turn: &RefCell<Turn>| {
        let mut turn = turn.borrow_mut();
        if matches!(*turn, Turn::NotNeeded) {
            *turn = TURNS.try_acquire().map_or(Turn::Missed, Turn::Held);
        }
        matches!(*turn, Turn::Held(_))
    };
    TURN.try_with(take).unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt as _, poll};

    use remora_model::limits;

    use super::*;
    use crate::{NoMemory, encode_read};

    async fn read(len: usize) -> Result<usize, NoMemory> {
        let content = vec![7; len];
        in_turn_with_rows(None, || encode_read(|out| out.put(&content)).map(|it| it.len())).await
    }

    #[tokio::test]
    async fn only_large_responses_wait_and_too_many_are_refused() {
        let (small, large) = (limits::RESPONSE_MEASURED, limits::RESPONSE_MEASURED + 1);
        let all = |semaphore: &'static Semaphore| {
            semaphore.try_acquire_many(semaphore.available_permits() as u32).unwrap()
        };
        assert_eq!(read(large).now_or_never(), Some(Ok(large)));
        let others = all(&TURNS);
        assert_eq!(read(small).now_or_never(), Some(Ok(small)));
        let mut waiting = pin!(read(large));
        assert!(poll!(&mut waiting).is_pending());
        let _places = all(&PLACES);
        assert_eq!(read(large).now_or_never(), Some(Err(NoMemory::Busy)));
        assert!(encode_read(|out| out.put(&vec![7; large])).is_ok());
        let mut without_rows = pin!(in_turn(try_take));
        assert!(poll!(&mut without_rows).is_pending());
        drop(others);
        assert_eq!(waiting.await, Ok(large));
        assert!(without_rows.await);
    }
}
