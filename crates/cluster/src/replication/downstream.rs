//! Accepts replication streams, decides what each receiver gets, and sends heartbeats.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};

use remora_model::{Applied, NodeId};
use remora_replica::{Fetch, Replica};
use remora_rpc::{PeerCaller, StreamSender, Streamer};
use remora_state::State;

use super::messages::{
    FollowedHistory, NEEDS_SNAPSHOT, NOT_JOINED, ReplicationFrame, ReplicationRequest,
    SERVERS_REPLACED, STATE_TOO_LARGE, SourceStatus,
};
use super::receiver_memory::ReceiverMemory;
use super::sender::ReplicationSender;
use super::snapshot_cache::SnapshotCache;
use super::source_selection::too_deep;
use super::view_sender::{ViewLimiter, ViewSender};
use super::{catalog_sender, extent, heartbeat_interval};
use crate::peer::status::LEADERLESS;

/// How long a receiver waits for this agent to learn of its admission. Then it asks another one.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

const LACKS_POLICIES: &str =
    "it is a relay with policies, and these do not include all of this agent's";
const LACKS_DATA: &str = "it is a relay that holds less data than this agent needs";

/// Current status of this agent, as reported to its receivers.
pub struct SourceState {
    pub status: SourceStatus,
    /// Why this agent accepts no new receivers: it is a relay without an upstream.
    pub closed: Option<&'static str>,
    /// The replica with the newer catalog, if this agent is a relay that lags.
    pub bypass: Option<Replica>,
}

/// State shared by all outgoing replication streams of an agent.
pub(super) struct Source {
    pub snapshots: SnapshotCache,
    pub view_limiter: ViewLimiter,
    pub receiver_memory: ReceiverMemory,
    followers: Gauge,
    source_state: Box<dyn Fn() -> Option<SourceState> + Send + Sync>,
}

/// Returns the service that replicates from `replica`. `source_state` returns the current status
/// of this agent, or `None` if it has not joined a cluster.
pub fn replication_service(
    replica: Replica,
    followers: Gauge,
    receiver_memory: ReceiverMemory,
    source_state: impl Fn() -> Option<SourceState> + Send + Sync + 'static,
) -> Streamer {
    let (snapshots, view_limiter) = Default::default();
    let source_state = Box::new(source_state);
    let source =
        Arc::new(Source { snapshots, view_limiter, receiver_memory, followers, source_state });
    Arc::new(move |caller: PeerCaller, body: Bytes, stream: StreamSender| {
        let (source, replica) = (source.clone(), replica.clone());
        async move {
            let Some(request) = ReplicationRequest::decode(&body) else { return };
            let receiver = caller.peer.map(|peer| peer.id);
            let bypass = request.is_bypass.then(|| (source.source_state)()?.bypass);
            let replica = bypass.flatten().unwrap_or(replica);
            let downstream = Downstream::new(&source, &replica, stream, request.is_bypass);
            if let Err(error) = downstream.serve(receiver, request).await {
                tracing::debug!(%error, "replication client disconnected");
            }
        }
        .boxed()
    })
}

/// The stream to one receiver, which counts as a follower until this is dropped.
pub(super) struct Downstream<'a> {
    pub source: &'a Source,
    pub replica: &'a Replica,
    pub stream: StreamSender,
    pub heartbeat_timer: Interval,
    is_bypass: bool,
}

impl Drop for Downstream<'_> {
    fn drop(&mut self) {
        self.source.followers.dec();
    }
}

impl<'a> Downstream<'a> {
    fn new(
        source: &'a Source,
        replica: &'a Replica,
        stream: StreamSender,
        is_bypass: bool,
    ) -> Downstream<'a> {
        source.followers.inc();
        let heartbeat_timer = timer(Instant::now(), heartbeat_interval::SHORTEST);
        Downstream { source, replica, stream, heartbeat_timer, is_bypass }
    }

    /// Returns the number of all streams of this agent.
    pub fn receivers(&self) -> u32 {
        u32::try_from(self.source.followers.get()).unwrap_or_default()
    }

    /// Adapts the interval of heartbeats to the number of receivers. Returns the frame that
    /// announces the interval if it has changed.
    pub fn adapt_interval(&mut self) -> Option<ReplicationFrame> {
        let interval = heartbeat_interval::for_receivers(self.receivers());
        if interval == self.heartbeat_timer.period() {
            return None;
        }
        self.heartbeat_timer = timer(Instant::now() + interval, interval);
        Some(ReplicationFrame::HeartbeatInterval(interval))
    }

    /// Sends what the receiver may hold. `receiver` is `None` in a cluster without certificates.
    async fn serve(
        mut self,
        receiver: Option<NodeId>,
        request: ReplicationRequest,
    ) -> io::Result<()> {
        if let Some(why) = self.rejection(receiver, &request) {
            return self.send(ReplicationFrame::Declined(why)).await;
        }
        let replica = self.replica;
        // Without a leader, this agent learns of nothing.
        let has_leader =
            (self.source.source_state)().is_some_and(|it| it.status.last_contact <= LEADERLESS);
        let is_admitted = match admission_of(replica, receiver).now_or_never() {
            Some(()) => true,
            None if has_leader => {
                let admitted = timeout(ADMISSION_TIMEOUT, admission_of(replica, receiver));
                self.wait_for(admitted).await?.is_ok()
            }
            None => false,
        };
        let state = replica.snapshot();
        if !state.is_bootstrapped() {
            return Ok(());
        }
        let (cluster, lineage) = (state.identity().cluster, state.identity().lineage);
        let is_known = (request.cluster, request.lineage) == (cluster, lineage);
        let applied = if is_known { request.applied } else { Applied::default() };
        let followed = FollowedHistory { cluster: request.cluster, mark: request.history };
        if !is_admitted || followed.supersedes(&state) || applied > state.applied() {
            return self.send(ReplicationFrame::Behind(state.applied())).await;
        }
        if let Some(why) = receiver.and_then(|receiver| lack(&state, receiver, &request)) {
            return self.send(ReplicationFrame::Declined(why.to_owned())).await;
        }
        if request.is_bypass && !request.anew {
            drop(state);
            if !catalog_sender::can_continue(replica, receiver, &request, request.applied) {
                return self.send(ReplicationFrame::Declined(NEEDS_SNAPSHOT.to_owned())).await;
            }
            self.send_heartbeat().await?;
            return catalog_sender::run(self, receiver, request).await;
        }
        let can_resume =
            is_known && !request.anew && matches!(replica.feed().after(applied, 0), Fetch::Tail(_));
        let with_view = receiver.filter(|it| !extent::gets_all(&state, *it, &request, can_resume));
        let catalog_first =
            receiver.and_then(|it| Some((it, extent::catalog_first(&state, it, &request)?)));
        // The stream lasts long, and must not keep this state in memory.
        drop(state);
        // Only now, because a first heartbeat makes the receiver drop its other candidates.
        self.send_heartbeat().await?;
        if let Some((receiver, request)) = catalog_first {
            self.send(ReplicationFrame::CatalogFirst).await?;
            return ViewSender::new(self, receiver, request).run().await;
        }
        match with_view {
            Some(receiver) => ViewSender::new(self, receiver, request).run().await,
            None => ReplicationSender::new(self, receiver, lineage).run(applied, request).await,
        }
    }

    /// Returns why this agent rejects the receiver now, or `None` if it accepts it.
    fn rejection(&self, receiver: Option<NodeId>, request: &ReplicationRequest) -> Option<String> {
        // The receiver would find out by itself, but each of its attempts would cost a snapshot.
        if !self.source.receiver_memory.check(&self.replica.snapshot(), receiver, request) {
            return Some(STATE_TOO_LARGE.to_owned());
        }
        match (self.source.source_state)() {
            None => Some(NOT_JOINED.to_owned()),
            Some(SourceState { closed: Some(why), .. }) => Some(why.to_owned()),
            Some(SourceState { status, .. }) => too_deep(request.relay, &status.path),
        }
    }

    pub async fn send(&mut self, frame: ReplicationFrame) -> io::Result<()> {
        self.send_all([frame.encode()]).await
    }

    pub async fn send_all(&mut self, frames: impl IntoIterator<Item = Bytes>) -> io::Result<()> {
        unless_stalled(self.stream.push_all(frames)).await
    }

    pub fn heartbeat(&self) -> io::Result<ReplicationFrame> {
        let source_state = (self.source.source_state)().ok_or(io::ErrorKind::NotConnected)?;
        if source_state.closed == Some(SERVERS_REPLACED) {
            // The receiver learns the reason when it connects again.
            return Err(io::ErrorKind::NotConnected.into());
        }
        let mut status = source_state.status;
        if let Some(bypass) = source_state.bypass.filter(|_| self.is_bypass) {
            // The status has the age of the newer catalog, so the receiver must connect again to get that.
            if !bypass.is_same(self.replica) {
                return Err(io::ErrorKind::NotConnected.into());
            }
            status.applied = bypass.snapshot().applied();
        }
        Ok(ReplicationFrame::Heartbeat(status))
    }

    pub async fn send_heartbeat(&mut self) -> io::Result<()> {
        self.send(self.heartbeat()?).await
    }

    /// Waits for work that may take longer than the receiver's timeout, and sends heartbeats.
    pub async fn wait_for<T>(&mut self, work: impl Future<Output = T>) -> io::Result<T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                _ = self.heartbeat_timer.tick() => self.send_heartbeat().await?,
            }
        }
    }
}

/// Returns why a relay with this state cannot serve a receiver, or `None` if it can.
fn lack(state: &State, receiver: NodeId, request: &ReplicationRequest) -> Option<&'static str> {
    let view = state.view()?;
    // Receivers of older releases take a view only if they have policies.
    let takes_view = request.extents.is_some() || !state.may_hold_all(receiver);
    if takes_view && state.can_serve(Some(view), receiver) {
        return None;
    }
    Some(if view.policies.is_some() && state.has_catalog() { LACKS_POLICIES } else { LACKS_DATA })
}

/// A receiver that does not read would keep snapshots, changes and old states in memory.
pub(super) async fn unless_stalled(write: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    timeout(STALL_TIMEOUT, write).await?
}

fn timer(first: Instant, interval: Duration) -> Interval {
    let mut timer = interval_at(first, interval);
    timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    timer
}

/// Returns once this agent has the entry that has admitted the receiver, and so its policies.
async fn admission_of(replica: &Replica, receiver: Option<NodeId>) {
    let mut applied = replica.applied();
    let is_admitted = |receiver: NodeId| {
        let state = replica.snapshot();
        !state.is_bootstrapped() || receiver.0 < state.identity().next_node
    };
    while !receiver.is_none_or(is_admitted) && applied.changed().await.is_ok() {}
}

/// Returns the error that ends a stream. The receiver connects again, and gets what it may hold.
pub(super) fn policies_changed() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "the policies of an agent have changed")
}
