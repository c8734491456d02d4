//! Repeats requests to a cluster whose servers start, stop, or have no quorum yet.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use remora_client::{Client, Error, Reason};
use remora_text::errors::error_message;
use remora_text::printable;

use super::connection::ApiArgs;
use super::{CliError, Exit, Result};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Calls `attempt` until it succeeds, and returns the client that it used. Prints each new reason
/// for waiting. Returns the last error after the timeout, or as soon as waiting cannot help.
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
        if is_final(&failure, &api) || started.elapsed() >= timeout {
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

/// Unknown credentials are not final: the servers may be starting with them in their config.
fn is_final(failure: &CliError, api: &Client) -> bool {
    if failure.is_denial(api) && !api.has_credentials() {
        return true;
    }
    let error = failure.error.downcast_ref::<Error>();
    failure.exit == Exit::Usage
        || error.is_some_and(|error| error.has_reason(Reason::MissingPermission))
}
