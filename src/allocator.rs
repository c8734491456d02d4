//! Configures mimalloc, and returns its free memory to the system.

mod data_limit;

use std::cell::Cell;
use std::time::{Duration, Instant};

use mimalloc::sys::{mi_option_allow_thp, mi_process_init};

/// Sets mimalloc's options.
///
/// # Safety
///
/// The process must have no other thread. To have an effect, this must precede the first allocation.
#[expect(unsafe_code, reason = "it runs before `main`, and calls mimalloc's C interface")]
pub unsafe extern "C" fn configure() {
    // The order of constructors is not defined, so mimalloc's own may not have run yet.
    // SAFETY: the call has no precondition, and a second one does nothing.
    unsafe { mi_process_init() };
    // Huge pages would multiply an idle agent's memory. If mimalloc saw this option at its start, as with
    // its feature `no_thp`, it would disable them for the process, and so for every app that it runs.
    mimalloc::option_set_enabled(mi_option_allow_thp, false);
    data_limit::reserve_arenas();
}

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
