//! Renews a held lock while its command runs, and computes the command's deadline.

use std::rc::Rc;
use std::time::Duration;

use anyhow::anyhow;
use futures::future::join;
use tokio::time::{sleep, timeout};

use remora_client::Client;
use remora_etcd_proto::RangeRequest;

use super::attempt::queue_key;
use super::lease::{Lease, Uptime};
use super::runner::{LockRequest, MARGIN};
use crate::cli::Result;

/// A held lock. Another process can get it only after both leases are lost.
pub(super) struct HeldLock<'a> {
    pub(super) api: &'a Client,
    pub(super) request: &'a LockRequest<'a>,
    /// The fencing token: the create revision of the queue key, higher than that of all previous
    /// holders.
    pub(super) fence: i64,
    /// The lease of the queue key.
    pub(super) queue_lease: &'a Rc<Lease<'a>>,
    pub(super) guard: &'a Lease<'a>,
}

impl HeldLock<'_> {
    pub(super) fn key(&self) -> String {
        queue_key(self.request.name, self.queue_lease.id)
    }

    /// Returns the time by which the command must have exited. No other process gets the lock
    /// earlier.
    pub(super) fn deadline(&self) -> Uptime {
        let until = self.queue_lease.expires_at().max(self.guard.expires_at());
        Uptime(until.map_or(Duration::ZERO, |until| until.0.saturating_sub(MARGIN)))
    }

    /// Renews the leases until the command has to be stopped, and returns the reason. Calls
    /// `checked` after each check, when the deadline may have moved.
    pub(super) async fn renew_until_lost(&self, mut checked: impl FnMut()) -> anyhow::Error {
        let every = self.request.renewal_interval();
        let renewing = join(self.queue_lease.keep_alive(every), self.guard.keep_alive(every));
        let watching = async {
            loop {
                checked();
                let (Some(queue_lease), Some(guard)) =
                    (self.queue_lease.expires_at(), self.guard.expires_at())
                else {
                    return anyhow!("the lease was lost: the command had to end");
                };
                let spare = self.request.args.grace + MARGIN;
                let left = queue_lease.min(guard).left().saturating_sub(spare);
                if left.is_zero() {
                    return anyhow!(
                        "the lease was lost, as it could not be renewed: the command had to end"
                    );
                }
                let pause = left.min(every);
                let exists = has_key(self.api, self.request.name, self.queue_lease.id, self.fence);
                if let Ok(Ok(false)) = timeout(pause, exists).await {
                    let what = "the lease was lost, or somebody deleted the key";
                    return anyhow!("{what} {:?}: the command had to end", self.key());
                }
                sleep(pause).await;
            }
        };
        tokio::select! {
            why = watching => why,
            never = async { renewing.await; std::future::pending().await } => never,
        }
    }
}

/// Returns whether a lease's key in the queue of the lock `name` still exists, with the same create
/// revision and lease.
pub(super) async fn has_key(api: &Client, name: &str, lease: i64, fence: i64) -> Result<bool> {
    let key = queue_key(name, lease).into();
    let listed = api.call(&RangeRequest { key, keys_only: true, ..Default::default() }).await?;
    Ok(listed.kvs.first().is_some_and(|row| row.create_revision == fence && row.lease == lease))
}
