//! Delays serving until `cluster.expect` servers vote. A new cluster then survives the loss of the
//! server that bootstrapped it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use remora_lifecycle::{Level, StatusBoard};

use crate::backend::{Backend, BackendSlot, Phase};
use crate::membership::identity_store::IdentityStore;
use crate::peer::status::SUBJECT;
use crate::server::Server;

/// Time until a warning is logged. All servers that bootstrap the cluster were running, so one that
/// takes longer has probably failed.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The task that waits until all servers that bootstrap a cluster together are voters.
pub struct BootstrapWait {
    pub server: Arc<Server>,
    pub backend_slot: Arc<BackendSlot>,
    pub identity_store: IdentityStore,
    pub status_board: StatusBoard,
}

impl BootstrapWait {
    pub async fn run(self) {
        let mut status = self.server.raft.watch_status();
        let warn_at = Instant::now() + WARN_AFTER;
        let mut warned = false;
        loop {
            let now = status.get();
            let needed = self.needed();
            if self.server.is_synced() && now.settled_voters.len() >= needed {
                break;
            }
            let text = format!(
                "the cluster is bootstrapped, and serves once {needed} servers vote: {} do; start those \
                 that are missing",
                now.settled_voters.len()
            );
            if Instant::now() >= warn_at && !std::mem::replace(&mut warned, true) {
                tracing::warn!("{text}");
            }
            self.status_board.set(SUBJECT, Level::Warning, text);
            let changed = status.changed();
            let changed = if warned {
                changed.await
            } else {
                timeout_at(warn_at, changed).await.unwrap_or(Ok(()))
            };
            if changed.is_err() {
                return;
            }
        }
        if let Err(error) = self.identity_store.write(|identity| identity.expects = 0) {
            tracing::warn!(%error, "cannot save that the cluster is bootstrapped");
        }
        self.status_board.clear(SUBJECT);
        self.backend_slot.publish(Phase::Serving(Backend::Server(self.server)));
    }

    /// Returns the number of voters to wait for. An operator may have reduced it.
    fn needed(&self) -> usize {
        let wanted = self.server.replica.snapshot().identity().settings.voters;
        self.identity_store.expects().min(wanted) as usize
    }
}
