//! Makes large responses wait for their turn, so that building them never occupies all worker threads.
//!
//! A worker cannot be interrupted. If each one encoded large responses in a row, heartbeats would be
//! late, and so would the responses that are being sent, whose clients would then count as slow.
//!
//! The size of a response shows only while it is encoded, deep in code that cannot wait. So that code
//! gives up if it gets no turn at once, and [`in_turn`] runs it again.

use std::cell::RefCell;
use std::sync::LazyLock;

use tokio::sync::{Semaphore, SemaphorePermit};

use remora_lifecycle::memory::{self, Class};

use super::UNRESERVED;

/// One of the responses is built beside the workers (`block_in_place`), so two of those stay free.
static TURNS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(memory::budget().worker_threads().max(2) - 1));

/// A caller may keep what it has built without a reservation while it waits, so few may wait.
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

/// Returns what `build` returns, which is called a second time if its response is large and has had to
/// wait. If too many wait, its encoder fails for lack of memory.
pub async fn in_turn<T>(mut build: impl FnMut() -> T) -> T {
    let attempt = || (build(), TURN.with(|turn| matches!(*turn.borrow(), Turn::Missed)));
    let _place = match TURN.sync_scope(RefCell::new(Turn::NotNeeded), attempt) {
        (_, true) if let Ok(place) = PLACES.try_acquire() => place,
        (result, _) => return result,
    };
    // The semaphore is never closed.
    let _turn = TURNS.acquire().await;
    build()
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
        in_turn(|| encode_read(|out| out.put(&content)).map(|body| body.len())).await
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
        drop(others);
        assert_eq!(waiting.await, Ok(large));
    }
}
