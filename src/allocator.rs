//! Returns mimalloc's free memory to the system.

pub mod data_limit;

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Returns all free memory to the system now, instead of after mimalloc's delay.
pub(crate) fn release() {
    mimalloc::collect(true);
}

/// Frees the calling thread's empty pages, at most once per second. mimalloc does that only after
/// 10,000 slow allocations. Until then each size class of large blocks keeps a page of up to 4 MiB,
/// which `tests/endurance/run-soak` shows as growth.
pub(crate) fn collect() {
    thread_local!(static LAST: Cell<Instant> = Cell::new(Instant::now()));
    if LAST.get().elapsed() >= Duration::from_secs(1) {
        LAST.set(Instant::now());
        mimalloc::collect(false);
    }
}
