//! Ends streams and long waits when their caller loses its token or its permission.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};

use remora_access::{Authorizer, Caller, Denied};
use remora_state::Topic;

use super::Cluster;

/// Without a leader, a token expires without a change of the state.
const EXPIRY_CHECK: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns a future that completes once the caller's token is invalid, or `check` fails.
    ///
    /// It checks whenever it is polled. So a stream that polls it before each item, as
    /// `take_until` does, sends nothing after the instant at which a token expires.
    /// It may be polled again after it has completed.
    pub fn until_denied(
        &self,
        caller: &Caller,
        check: impl Fn(&Authorizer<'_>) -> Result<(), Denied> + Send + 'static,
    ) -> BoxFuture<'static, Denied> {
        let cluster = self.clone();
        let caller = caller.clone();
        let mut wakeups = self.clone().wake_on_access_changes().boxed();
        Box::pin(poll_fn(move |context| {
            // Subscribes before reading, so that no change in between is missed.
            let _ = wakeups.poll_unpin(context);
            let state = cluster.snapshot();
            let verdict = state.authorizer_or_anonymous(&caller).and_then(|rights| check(&rights));
            verdict.err().map_or(Poll::Pending, Poll::Ready)
        }))
    }

    /// Never returns, but wakes its task whenever a caller may have lost a permission.
    async fn wake_on_access_changes(self) {
        let mut watch = self.watch([Topic::Acl]);
        loop {
            let may_expire = self.snapshot().acl().next_expiry().is_some();
            tokio::select! {
                () = watch.changed() => {}
                () = tokio::time::sleep(EXPIRY_CHECK), if may_expire => {}
            }
        }
    }
}
