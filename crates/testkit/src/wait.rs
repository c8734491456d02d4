//! Waits for a condition, with a deadline and a reason, in place of fixed sleeps.

use std::time::{Duration, Instant};

const STEP: Duration = Duration::from_millis(20);
/// Far longer than anything takes, also on a busy machine.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);

/// Retries `check` until it returns a value. Panics with its last error after `deadline`.
pub fn eventually<T>(
    what: &str,
    deadline: Duration,
    mut check: impl FnMut() -> Result<T, String>,
) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) if start.elapsed() > deadline => {
                panic!("{what}: not within {deadline:?}: {error}")
            }
            Err(_) => std::thread::sleep(STEP),
        }
    }
}

/// Waits until a condition holds. Panics after a minute.
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    eventually(what, DEADLINE, || if holds() { Ok(()) } else { Err(String::new()) });
}
