//! Lets watches build very large responses one after the other. All watches of a range wake at once,
//! and would otherwise evict each other's responses before any is sent.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use remora_http::max_response_size;
use remora_lifecycle::memory::Class;

/// Time in which the last response is built, and reaches the budget.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which the next response may evict it.
const MAX_INTERVAL: Duration = Duration::from_secs(5);

static LAST_TURN: Mutex<Option<Instant>> = Mutex::new(None);

pub(super) fn is_needed(memory: usize) -> bool {
    memory > max_response_size() / 4
}

/// It polls: a stalled client's watch does not run, and would block a queue.
pub(super) async fn wait() {
    while !try_take() {
        sleep(MIN_INTERVAL / 2).await;
    }
}

fn try_take() -> bool {
    let pool = Class::LargeResponses.pool();
    let interval = if pool.used() <= pool.allowance() / 4 { MIN_INTERVAL } else { MAX_INTERVAL };
    let mut last = LAST_TURN.lock();
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
