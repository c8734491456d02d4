//! Repeats requests to a cluster whose servers start, stop, or have no quorum yet.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use remora_client::Client;
use remora_text::errors::error_message;
use remora_text::printable;

use super::connection::ApiArgs;
use super::{Exit, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Calls `attempt` until it succeeds, and returns the client that it used. Prints each new reason
/// for waiting. After the timeout, returns the last error.
pub(super) async fn retry<T>(
    args: &ApiArgs,
    timeout: Duration,
    mut attempt: impl AsyncFnMut(&Client) -> Result<T>,
) -> Result<(Client, T)> {
    let started = Instant::now();
    let mut last_reason = String::new();
    loop {
        // A new connection, because a load balancer keeps each one at the same server.
        let api = args.open()?;
        let failure = match attempt(&api).await {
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
        sleep(POLL_INTERVAL).await;
    }
}
