//! One encoded snapshot, shared by all receivers that start together.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use remora_lifecycle::memory::{self, CopyPermit};
use remora_lifecycle::run_blocking;
use remora_model::Applied;
use remora_replica::{Backlog, Replica};
use remora_state::{SnapshotScope, State, View};

use super::messages::{CHUNK, ReplicationFrame, ViewStart};

/// How long a snapshot is kept for other receivers after it was sent: many agents start together.
const KEEP: Duration = Duration::from_secs(5);

/// An encoded snapshot, split into frames.
pub(super) struct SharedSnapshot {
    pub applied: Applied,
    pub lineage: u64,
    pub frames: Vec<Bytes>,
    /// Changes that were published while the snapshot was encoded or sent.
    pub backlog: parking_lot::Mutex<Backlog>,
    /// Signals that no further receiver can use it.
    outdated: Notify,
    pub memory: CopyPermit,
}

/// The last snapshot, for as long as a stream holds it.
#[derive(Default)]
pub(super) struct SnapshotCache {
    last: Mutex<Weak<SharedSnapshot>>,
}

impl SnapshotCache {
    /// Returns a snapshot that is not older than `min_position`, and whose later changes are
    /// available. Concurrent callers wait for one encoding and share it.
    pub async fn take(
        &self,
        replica: &Replica,
        min_position: Applied,
    ) -> io::Result<Arc<SharedSnapshot>> {
        let mut last = self.last.lock().await;
        if let Some(known) = last.upgrade() {
            if is_reusable(&known, replica, min_position) {
                return Ok(known);
            }
            known.outdated.notify_one();
        }
        // The backlog can grow as large as the frames.
        let size = 2 * replica.snapshot().usage().shared();
        let memory = memory::budget().edge_snapshots.acquire(size).await;
        let state = replica.snapshot();
        let applied = state.applied();
        let lineage = state.identity().lineage;
        let mut backlog = Backlog::after(applied);
        let size = usize::try_from(state.live_size()).unwrap_or(usize::MAX);
        // The encoding holds the permit, because it continues if this future is dropped.
        let encoding = run_blocking(move || (snapshot_frames(&state), memory));
        let (frames, memory) = backlog.gather_during(replica.feed(), size, encoding).await?;
        let backlog = backlog.into();
        let outdated = Notify::new();
        let snapshot =
            Arc::new(SharedSnapshot { applied, lineage, frames, backlog, outdated, memory });
        *last = Arc::downgrade(&snapshot);
        Ok(snapshot)
    }
}

fn is_reusable(known: &SharedSnapshot, replica: &Replica, min_position: Applied) -> bool {
    known.applied >= min_position
        && known.lineage == replica.snapshot().identity().lineage
        && known.backlog.lock().reaches(replica.feed())
}

/// Returns the frames of a snapshot of the shared state, or of a view.
pub(super) fn snapshot_frames(state: &State) -> Vec<Bytes> {
    // The first frame has the total length, which is known only at the end.
    let (mut frames, mut chunk, mut length) = (vec![Bytes::new()], BytesMut::new(), 0);
    let Ok(()) = state.encode_to(SnapshotScope::Shared, |piece| {
        length += piece.len() as u64;
        if !chunk.is_empty() && chunk.len() + piece.len() > CHUNK {
            frames.push(ReplicationFrame::Chunk(chunk.split().freeze()).encode());
        }
        chunk.extend_from_slice(piece);
        Ok::<(), !>(())
    });
    frames.push(ReplicationFrame::Chunk(chunk.freeze()).encode());
    if let Some(first) = frames.first_mut() {
        *first = match state.view() {
            Some(View { agent, extent, .. }) => {
                ReplicationFrame::View(ViewStart { length, agent: *agent, extent: *extent })
                    .encode()
            }
            None => ReplicationFrame::Snapshot(length).encode(),
        };
    }
    frames
}

impl SharedSnapshot {
    /// Keeps it for other receivers. A stream cannot do that, because it may stall.
    pub fn keep(self: Arc<Self>) {
        tokio::spawn(async move {
            if timeout(KEEP, self.outdated.notified()).await.is_ok() {
                // For the next task that keeps it.
                self.outdated.notify_one();
            }
        });
    }

    pub fn size(&self) -> usize {
        self.frames.iter().map(Bytes::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::future::join_all;

    use remora_model::NodeName;
    use remora_replica::Replica;
    use remora_state::{Command, KvCommand};

    use super::*;
    use crate::Cluster;

    async fn put(cluster: &Cluster, key: &'static str) {
        let (key, value) = (Bytes::from_static(key.as_bytes()), Bytes::new());
        let command = KvCommand::Set { key, value, flags: 0, cas: None };
        cluster.propose(Command::Kv(command)).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_receivers_share_one_snapshot() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let replica: Replica = cluster.replica.clone();
        let snapshots = SnapshotCache::default();
        put(&cluster, "a").await;
        let none = Applied::default();
        let all = join_all((0..50).map(|_| snapshots.take(&replica, none))).await;
        let all: Vec<Arc<SharedSnapshot>> = all.into_iter().map(Result::unwrap).collect();
        assert!(all.iter().all(|snapshot| Arc::ptr_eq(snapshot, &all[0])));
        // The changes after this snapshot are available, so later callers can use it, but not those
        // that already have a newer state.
        put(&cluster, "b").await;
        let later = snapshots.take(&replica, none).await.unwrap();
        assert!(Arc::ptr_eq(&later, &all[0]));
        let now = replica.snapshot().applied();
        let newer = snapshots.take(&replica, now).await.unwrap();
        assert_eq!(newer.applied, now);
        // The cache holds only a weak reference.
        drop((all, later, newer));
        put(&cluster, "c").await;
        let fresh = snapshots.take(&replica, none).await.unwrap();
        assert_eq!(fresh.applied, replica.snapshot().applied());
    }
}
