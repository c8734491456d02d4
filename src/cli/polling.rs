//! Repeats requests to a cluster whose servers start, stop, or have no quorum yet.

use std::thread::sleep;
use std::time::{Duration, Instant};

use remora_text::errors::error_message;
use remora_text::printable;

use super::api::{Api, ApiArgs};
use super::{Exit, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns once the agent has everything that was acknowledged before. Fails without a quorum.
pub(super) fn catch_up(api: &Api) -> Result {
    api.get("/readyz/linearizable_read")?.success().map(drop)
}

/// Calls `attempt` until it succeeds, and returns the client that it used. Prints each new reason
/// for waiting. After the timeout, returns the last error.
pub(super) fn retry<T>(
    args: &ApiArgs,
    timeout: Duration,
    mut attempt: impl FnMut(&Api) -> Result<T>,
) -> Result<(Api, T)> {
    let started = Instant::now();
    let mut last_reason = String::new();
    loop {
        // A new connection, because a load balancer keeps each one at the same server.
        let api = args.open()?;
        let failure = match attempt(&api) {
            Ok(value) => return Ok((api, value)),
            Err(failure) => failure,
        };
        if matches!(failure.exit, Exit::Usage) || started.elapsed() >= timeout {
            return Err(failure);
        }
        let reason = error_message(&failure.error);
        if reason != last_reason {
            note!("waiting: {}", printable(&reason));
            last_reason = reason;
        }
        sleep(POLL_INTERVAL);
    }
}
