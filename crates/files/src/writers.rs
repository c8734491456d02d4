//! Runs the blocking work of templates and prefixes: rendering, reading and writing files.

use tokio::sync::Semaphore;

use remora_lifecycle::run_blocking;

use super::error::WriteError;

/// How many files are written at the same time. Some wait for the disk together, which then syncs
/// them together. A thread for each of a thousand templates would cost more memory than they do.
static WRITERS: Semaphore = Semaphore::const_new(32);

/// Runs `work` on a thread that may block. Fails only if the work panicked.
pub(super) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WriteError> {
    // The semaphore is never closed.
    let _permit = WRITERS.acquire().await;
    run_blocking(work).await.map_err(|error| WriteError::Interrupted(error.to_string()))
}
