//! Limits the bytes of all large requests that have arrived and wait for their response.
//!
//! A request is copied when it is decoded, proposed and written to the log, and its body may be
//! dropped early. So its share belongs to the handler's future, not to the body. Only complete
//! bodies count, so stalled uploads cannot use up the budget.

use std::cell::OnceCell;

use tokio::task::futures::TaskLocalFuture;

use remora_lifecycle::memory::{Class, Pool, REQUEST_COPIES, Reservation};
use remora_model::{JsonSize, limits};

use super::BodyError;

type Share = OnceCell<Reservation>;

tokio::task_local! {
    static SHARE: Share;
}

/// Runs the handler of a request, and releases the share of its body when it ends.
pub(crate) fn in_progress<F: Future>(handler: F) -> TaskLocalFuture<Share, F> {
    SHARE.scope(Share::new(), handler)
}

/// Counts a complete body until the current handler ends.
pub(super) fn admit(body: &[u8]) -> Result<(), BodyError> {
    if body.len() <= limits::REQUEST_SMALL {
        return Ok(());
    }
    // Decoded JSON can take a hundred times the memory of its text, on every thread at once.
    let decoded = JsonSize::of(body).tree_bytes.min(limits::JSON_TREE);
    admit_to(Class::Requests.pool(), decoded.max(body.len() * REQUEST_COPIES))
}

fn admit_to(pool: &'static Pool, bytes: usize) -> Result<(), BodyError> {
    let admitted = SHARE.try_with(|share| {
        // An edge reads a body again if it does not forward it.
        if share.get().is_none() {
            let reservation = pool.try_reserve_any_size(bytes);
            let _ = share.set(reservation.ok_or(BodyError::Busy(pool.max() / REQUEST_COPIES))?);
        }
        Ok(())
    });
    // The messages of a stream are read after its handler has ended, one at a time.
    admitted.unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_share_is_counted_once_and_held_until_its_handler_ends() {
        let pool = Pool::fixed(100);
        let request = |len| in_progress(async move { admit_to(pool, len) }).now_or_never().unwrap();
        let mut waiting = Box::pin(in_progress(async {
            admit_to(pool, 60).unwrap();
            admit_to(pool, 60).unwrap();
            pending::<()>().await;
        }));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(request(40).is_ok());
        assert!(matches!(request(41), Err(BodyError::Busy(25))));
        drop(waiting);
        assert!(request(101).is_ok());
    }
}
