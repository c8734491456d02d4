//! Replicates a view to an agent: a snapshot, then the rows of it that change.
//!
//! The sender sleeps through entries outside the view. The receiver learns their position with the
//! next heartbeat, or at once if it asks.
//!
//! Most entries concern few views, so the others cost these agents nothing. In exchange, a
//! reconnect sends the whole view.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, MutexGuard, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use remora_lifecycle::{memory, run_blocking};
use remora_model::{Applied, NodeId, Role, limits};
use remora_replica::{Checksum, Replica, ViewUpdate, ViewWatch};
use remora_state::{Extent, SnapshotScope, State, StateDiff, View, ViewChanges};

use super::downstream::{Downstream, Source, policies_changed};
use super::extent;
use super::messages::{ReplicationFrame, ReplicationRequest};
use super::snapshot_cache::snapshot_frames;

/// Snapshots of views that an agent encodes at the same time.
const ENCODINGS: usize = 2;
/// The pause after a checksum, as a multiple of the time that it took. So checksums use at most 5 %
/// of a core.
const CHECKSUM_PAUSE: u32 = 19;
/// Changes of more bytes are sent as a snapshot, which is split into frames.
const LARGEST_CHANGES: usize = limits::PEER_FRAME / 2;
/// How long this agent may take to reach a position that a receiver asks for.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Bounds the work for whole views, which many receivers need at the same moment.
pub(super) struct ViewLimiter {
    encodings: Semaphore,
    /// When the next checksum may be computed.
    next_checksum: Mutex<Instant>,
}

impl Default for ViewLimiter {
    fn default() -> ViewLimiter {
        ViewLimiter { encodings: Semaphore::new(ENCODINGS), next_checksum: Instant::now().into() }
    }
}

/// Has an edge's stream report a position of at least `index`. Returns false if this agent is
/// behind.
pub async fn advance_view(replica: Replica, edge: NodeId, index: u64) -> bool {
    let is_reached = timeout(CATCH_UP, replica.wait_for(index)).await.is_ok();
    replica.views().wake(edge);
    is_reached
}

/// The sending side of the stream to one agent with a view.
pub(super) struct ViewSender<'a> {
    downstream: Downstream<'a>,
    receiver: NodeId,
    request: ReplicationRequest,
    /// The position that the receiver was last sent.
    position: Applied,
}

impl<'a> ViewSender<'a> {
    pub fn new(
        downstream: Downstream<'a>,
        receiver: NodeId,
        request: ReplicationRequest,
    ) -> ViewSender<'a> {
        ViewSender { downstream, receiver, request, position: Applied::default() }
    }

    pub async fn run(mut self) -> io::Result<()> {
        loop {
            let watch = self.send_snapshot().await?;
            self.send_changes(&watch).await?;
        }
    }

    /// Sends the whole view, and returns the subscription to its later changes.
    async fn send_snapshot(&mut self) -> io::Result<ViewWatch> {
        let Downstream { replica, source, .. } = self.downstream;
        let turn = self.downstream.wait_for(source.view_limiter.encodings.acquire()).await?;
        let extent = self.choose_extent().await?;
        if extent == Extent::All {
            // That needs a stream of another kind.
            return Err(policies_changed());
        }
        let size = replica.snapshot().usage().without_keys();
        let memory = memory::budget().view_snapshots.acquire(size);
        let mut memory = self.downstream.wait_for(memory).await?;
        // The edges behind a relay may wait for any position, but never for that of a bypass.
        let wakes_always = self.request.relay && !self.request.is_bypass;
        let watched = replica.views().watch(self.receiver, extent, wakes_always);
        let watched = watched.filter(|(_, state)| state.can_serve(state.view(), self.receiver));
        let (watch, state) = watched.ok_or_else(policies_changed)?;
        self.position = state.applied();
        if let Some(extents) = &mut self.request.extents {
            extents.held = extent;
        }
        let view = watch.view.clone();
        let encoding = run_blocking(move || snapshot_frames(&view.select(&state)));
        let frames = self.downstream.wait_for(encoding).await??;
        drop(turn);
        memory.shrink_to(frames.iter().map(|frame| frame.len() as u64).sum());
        for frame in frames {
            memory.check_revoked()?;
            self.downstream.send_all([frame]).await?;
        }
        self.downstream.send_heartbeat().await?;
        Ok(watch)
    }

    async fn choose_extent(&mut self) -> io::Result<Extent> {
        let state = self.downstream.replica.snapshot();
        let (receiver, request) = (self.receiver, self.request);
        let choice = run_blocking(move || extent::choose(&state, receiver, &request));
        self.downstream.wait_for(choice).await?
    }

    /// Sends changes, heartbeats and checksums. Returns once the receiver needs a snapshot.
    async fn send_changes(&mut self, watch: &ViewWatch) -> io::Result<()> {
        let Downstream { replica, source, .. } = self.downstream;
        let mut next_turn = pin!(checksum_permit(source, replica));
        loop {
            let (mut is_due, mut turn) = (false, None);
            tokio::select! {
                () = watch.woken() => {}
                _ = self.downstream.heartbeat_timer.tick() => is_due = true,
                own = &mut next_turn => turn = Some(own),
            }
            // Read before the state, so that the receiver has all that the heartbeat reports.
            let heartbeat = is_due.then(|| self.downstream.heartbeat()).transpose()?;
            let (update, state) = watch.take();
            let Some(mut frames) = self.frames_of(&watch.view, update, &state) else {
                return Ok(());
            };
            frames.extend(heartbeat.map(|frame| frame.encode()));
            // A relay keeps the shortest interval: the edges behind it add their own to its age.
            if is_due && watch.view.role == Role::Edge {
                frames.extend(self.downstream.adapt_interval().map(|frame| frame.encode()));
            }
            self.position = state.applied();
            // Only a checksum needs the state while the receiver reads.
            let checksum = turn.zip(Some(state));
            self.downstream.send_all(frames).await?;
            watch.mark_sent();
            if let Some((turn, state)) = checksum {
                // Data may have been deleted. The turn also limits the cost of finding that out.
                let view = &watch.view;
                let may_grow = view.extent == Extent::OwnNode || view.policies.is_none();
                if may_grow && self.choose_extent().await? > view.extent {
                    return Ok(());
                }
                self.send_checksum(view.clone(), state, turn).await?;
                next_turn.set(checksum_permit(source, replica));
            }
        }
    }

    /// Returns the frames that bring the receiver to this state, or `None` if it needs a snapshot.
    fn frames_of(&self, view: &View, update: ViewUpdate, state: &State) -> Option<Vec<Bytes>> {
        let changes = match update {
            ViewUpdate::Unchanged if self.position == state.applied() => return Some(Vec::new()),
            ViewUpdate::Unchanged => ViewChanges::position(state),
            ViewUpdate::ChangedSince(old)
                if state.view_of(view.agent, view.extent).as_ref() == Some(view) =>
            {
                view.changes(StateDiff::between(&old, state))
            }
            ViewUpdate::ChangedSince(_) | ViewUpdate::Replaced => return None,
        };
        let frame = ReplicationFrame::ViewChanges(Box::new(changes)).encode();
        (frame.len() <= LARGEST_CHANGES).then(|| vec![frame])
    }

    async fn send_checksum(
        &mut self,
        view: View,
        state: Arc<State>,
        mut next_checksum: MutexGuard<'_, Instant>,
    ) -> io::Result<()> {
        let (at, begun) = (state.applied(), Instant::now());
        let summing = run_blocking(move || view.select(&state).checksum(SnapshotScope::Shared));
        let sum = self.downstream.wait_for(summing).await??;
        *next_checksum = Instant::now() + begun.elapsed() * CHECKSUM_PAUSE;
        drop(next_checksum);
        self.downstream.send(ReplicationFrame::Agreed(Checksum { at, sum })).await
    }
}

/// Waits until this agent's own state has been compared again, and then for a stream's turn.
async fn checksum_permit<'a>(source: &'a Source, replica: &Replica) -> MutexGuard<'a, Instant> {
    // The channel lives as long as the replica.
    let _ = replica.agreed_checksum().changed().await;
    let turn = source.view_limiter.next_checksum.lock().await;
    sleep_until(*turn).await;
    turn
}
