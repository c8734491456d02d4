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

/// Waits until all servers that bootstrap a cluster together are voters.
pub async fn run(
    server: Arc<Server>,
    backend_slot: Arc<BackendSlot>,
    identity_store: IdentityStore,
    status_board: StatusBoard,
) {
    let mut status = server.raft.watch_status();
    let warn_at = Instant::now() + WARN_AFTER;
    let mut warned = false;
    loop {
        let now = status.get();
        // An operator may have reduced the number of voters.
        let configured = server.replica.snapshot().identity().settings.voters;
        let needed = identity_store.expects().min(configured) as usize;
        if server.is_synced() && now.settled_voters.len() >= needed {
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
        status_board.set(SUBJECT, Level::Warning, text);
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
    if let Err(error) = identity_store.write(|identity| identity.expects = 0) {
        tracing::warn!(%error, "cannot save that the cluster is bootstrapped");
    }
    status_board.clear(SUBJECT);
    backend_slot.publish(Phase::Serving(Backend::Server(server)));
}
