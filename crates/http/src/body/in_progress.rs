//! Limits the bytes of all large requests that have arrived and wait for their response.
//!
//! A request is copied when it is decoded, proposed and written to the log, and its body may be
//! dropped early. So its share belongs to the handler's future, not to the body. Only complete
//! bodies count, so stalled uploads cannot use up the budget.

use std::cell::OnceCell;
use std::sync::{Arc, LazyLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::futures::TaskLocalFuture;

use remora_model::limits;

use super::BodyError;
use crate::memory_limit;

type Share = OnceCell<OwnedSemaphorePermit>;

/// Shared by all listeners and tunnels, because they share the memory of the process.
static BUDGET: LazyLock<RequestBudget> =
    LazyLock::new(|| RequestBudget::new(memory_limit() / limits::REQUEST_MEMORY_DIVISOR));

tokio::task_local! {
    static SHARE: Share;
}

/// Runs the handler of a request, and releases the share of its body when it ends.
pub(crate) fn in_progress<F: Future>(handler: F) -> TaskLocalFuture<Share, F> {
    SHARE.scope(Share::new(), handler)
}

/// Counts a complete body of `len` bytes until the current handler ends.
pub(super) fn admit(len: usize) -> Result<(), BodyError> {
    if len <= limits::REQUEST_SMALL { Ok(()) } else { BUDGET.admit(len) }
}

struct RequestBudget {
    max: usize,
    free: Arc<Semaphore>,
}

impl RequestBudget {
    fn new(max: usize) -> RequestBudget {
        RequestBudget { max, free: Arc::new(Semaphore::new(max)) }
    }

    fn admit(&self, len: usize) -> Result<(), BodyError> {
        // A body above the whole budget is admitted alone, or it could never succeed.
        let bytes = u32::try_from(len.min(self.max)).unwrap_or(u32::MAX);
        let admitted = SHARE.try_with(|share| {
            // An edge reads a body again if it does not forward it.
            if share.get().is_none() {
                let permit = self.free.clone().try_acquire_many_owned(bytes);
                let _ = share.set(permit.map_err(|_| BodyError::Busy(self.max))?);
            }
            Ok(())
        });
        // The messages of a stream are read after its handler has ended, one at a time.
        admitted.unwrap_or(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_share_is_counted_once_and_held_until_its_handler_ends() {
        let budget = &RequestBudget::new(100);
        let request = |len| in_progress(async move { budget.admit(len) }).now_or_never().unwrap();
        let mut waiting = Box::pin(in_progress(async {
            budget.admit(60).unwrap();
            budget.admit(60).unwrap();
            pending::<()>().await;
        }));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(request(40).is_ok());
        assert!(matches!(request(41), Err(BodyError::Busy(100))));
        drop(waiting);
        assert!(request(101).is_ok());
    }
}
