//! Registry of open connections, so that those of removed members can be closed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::{PeerRejected, VerifiedPeer};

/// The open connections, each with its peer. Clones share the registry.
#[derive(Clone, Default)]
pub struct ConnectionRegistry {
    rows: Arc<Mutex<Rows>>,
}

#[derive(Default)]
struct Rows {
    next: u64,
    open: BTreeMap<u64, (VerifiedPeer, CancellationToken)>,
}

/// The registry's entry of a connection, removed when this is dropped.
pub struct ConnectionGuard {
    registry: ConnectionRegistry,
    row: u64,
    cut: CancellationToken,
}

impl ConnectionRegistry {
    /// Registers a connection. Without a peer it cannot be revoked, because it belongs to no
    /// member.
    pub fn register(&self, peer: Option<VerifiedPeer>) -> ConnectionGuard {
        let cut = CancellationToken::new();
        let mut rows = self.rows.lock();
        rows.next += 1;
        let row = rows.next;
        if let Some(peer) = peer {
            rows.open.insert(row, (peer, cut.clone()));
        }
        drop(rows);
        ConnectionGuard { registry: self.clone(), row, cut }
    }

    /// Closes the connections of all peers that the given check rejects.
    pub fn recheck(&self, check_peer: impl Fn(&VerifiedPeer) -> Result<(), PeerRejected>) {
        let open: Vec<(VerifiedPeer, CancellationToken)> =
            self.rows.lock().open.values().cloned().collect();
        for (verified, cut) in open {
            if let Err(why) = check_peer(&verified) {
                let (peer, why) = (verified.peer, why.to_string());
                tracing::info!(id = %peer.id, role = peer.role.as_str(), why, "peer disconnected");
                cut.cancel();
            }
        }
    }
}

impl ConnectionGuard {
    /// Waits until the peer is no longer accepted.
    pub async fn revoked(&self) -> io::Error {
        self.cut.cancelled().await;
        let why = "the peer is no longer a member of the cluster";
        io::Error::new(io::ErrorKind::PermissionDenied, why)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.registry.rows.lock().open.remove(&self.row);
    }
}
