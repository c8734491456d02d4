//! The receiving side of replication: connects to an upstream, and changes it when it fails.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use remora_lifecycle::{Backoff, Gate, Level, Repeats, TaskContext, rng, subject};
use remora_model::Role;
use remora_replica::Writer;
use remora_rpc::{ConnectionPool, PeerRejected, RpcChannel, StreamReceiver};
use remora_text::units::human_bytes;

use super::Edge;
use super::followed_keys::{self, KeyUpdate};
use super::local_node::LocalNode;
use super::selector::Selector;
use crate::peer::status::{LEADERLESS, OTHER_CLUSTER, OUT_OF_MEMORY};
use crate::replication::apply_stream::{StreamApplier, StreamError};
use crate::replication::checksum::{ChecksumComparison, compute_checksums};
use crate::replication::downstream::SERVERS_REPLACED;
use crate::replication::messages::{FollowedHistory, SourceStatus};
use crate::replication::source_selection::unsuitable;

/// Backoff between replacements of an upstream that has lost the leader. The first ones must come
/// within the TTL of a heartbeat. If no server has a leader, more of them only cause load.
const SWITCH_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));
/// Maximum delay after an upstream has failed, so that its receivers do not all reconnect at once.
const JITTER: Duration = Duration::from_millis(150);
/// Retry interval of an agent that does not support the cluster's feature level.
const OUTDATED: Duration = Duration::from_secs(60);
/// Retry interval of an agent that cannot hold the state.
const TOO_LARGE: Duration = Duration::from_secs(5);

/// The upstream, and its last status.
#[derive(Debug, Clone)]
pub struct CurrentSource {
    pub addr: SocketAddr,
    pub status: SourceStatus,
    pub heard: Instant,
    /// The upstream was lost, and there is no other one yet.
    pub lost: bool,
    /// Since then, this agent has found a different cluster in the place of its own.
    pub is_replaced: bool,
    /// Number of upstreams lost so far. Requests to a lost upstream may never be answered.
    pub losses: u64,
}

impl CurrentSource {
    /// Returns whether the upstream is a relay, and not a server.
    pub fn is_relay(&self) -> bool {
        !self.status.path.is_empty()
    }
}

/// Why replication from an upstream has ended.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("it closed the stream")]
    Closed,
    #[error("no data received for {0:.1?}")]
    Silent(Duration),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// Its path to the servers is too long, or leads through this agent.
    #[error("{0}")]
    Unsuitable(String),
    #[error("it is the leader, and others are less busy")]
    Leader,
    #[error("it has had no contact with a leader for {0:.1?}")]
    Leaderless(Duration),
    #[error("it takes no new connections")]
    NoConnections,
    #[error(
        "it lacks the last restore that this agent has followed. If all servers were rolled back on \
         purpose, see `remora recover --help`"
    )]
    MissedRestore,
}

/// The task that replicates the state from an upstream, and fails over to another one.
pub struct ReplicationReceiver {
    pub context: TaskContext,
    pub join: Vec<String>,
    me: Arc<LocalNode>,
    pool: ConnectionPool,
    applier: StreamApplier,
    upstream: watch::Sender<Option<CurrentSource>>,
    pub selector: Arc<Selector>,
    /// The next source, if the selector has already found that it works.
    successor: Option<SocketAddr>,
    /// Addresses at which a member of another cluster has answered since the last success.
    foreign: BTreeSet<SocketAddr>,
    /// Last log index that the current upstream had applied when the stream began.
    begun_at: Option<u64>,
    /// When an upstream without a leader may be replaced again.
    next_switch: Instant,
    switch_backoff: Backoff,
    /// True if this agent has already left the leader for a less busy upstream. It does so only
    /// once: to move with every change of the leader would cost more than it saves.
    left_leader: bool,
    /// The current upstream works, but this agent is leaving it.
    leaving: bool,
    repeats: Repeats,
}

impl ReplicationReceiver {
    pub fn new(
        context: TaskContext,
        join: Vec<String>,
        me: Arc<LocalNode>,
        pool: ConnectionPool,
        writer: Writer,
        earlier_history: Option<FollowedHistory>,
        differed: Counter,
    ) -> ReplicationReceiver {
        let comparison = ChecksumComparison::new(differed);
        let is_relay = me.role == Role::Relay;
        let applier = StreamApplier::new(writer, earlier_history, is_relay, me.level, comparison);
        let (upstream, watched) = watch::channel(None);
        let selector = Arc::new(Selector::new(me.clone(), applier.replica(), watched));
        ReplicationReceiver {
            context,
            join,
            me,
            pool,
            applier,
            upstream,
            selector,
            successor: None,
            foreign: BTreeSet::new(),
            begun_at: None,
            next_switch: Instant::now(),
            switch_backoff: Backoff::new(SWITCH_BACKOFF.0, SWITCH_BACKOFF.1),
            left_leader: false,
            leaving: false,
            repeats: Repeats::default(),
        }
    }

    /// Replicates until the shutdown begins. `edge` asks for the keys that this agent may hold.
    pub async fn run(mut self, edge: Arc<Edge>) {
        let shutdown = self.context.shutdown.clone();
        let summing = compute_checksums(self.applier.replica(), self.applier.comparison().own());
        let (arrivals, arrived) = mpsc::channel(1);
        let key_follower = followed_keys::run(&edge, arrivals);
        let all =
            async { tokio::join!(self.replicate(arrived, &edge.pool), summing, key_follower) };
        shutdown.or(all).await;
    }

    /// Replicates from one upstream after the other. `keys` arrive apart from the streams.
    /// `requests` is the pool of this agent's other calls.
    async fn replicate(&mut self, mut keys: mpsc::Receiver<KeyUpdate>, requests: &ConnectionPool) {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        loop {
            let next = match self.successor.take() {
                Some(successor) => Some(successor),
                None => self.selector.choose_source(&self.pool, &self.join).await,
            };
            let why = match next {
                Some(addr) => self.session(addr, &mut keys, &mut backoff).await,
                None => format!("none of {} can be reached", self.join.join(", ")),
            };
            tracing::debug!(upstream = ?next, why, "replication connection closed");
            if self.upstream.borrow().as_ref().is_some_and(|last| !last.lost && last.is_relay()) {
                // A stopping relay cuts the connections to servers that lead through it.
                requests.reconnect();
            }
            if !std::mem::take(&mut self.leaving) {
                self.mark_lost(why).await;
            }
            match next {
                // After a first failure, the next candidate is tried at once. Repeated failures
                // cause a delay.
                Some(addr) if self.selector.record_stream_end(addr) => {}
                _ => {
                    self.report_other_cluster().await;
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Reports that the servers were replaced, after all candidates have failed. Only an address in
    /// `join` shows that: any cluster may reuse one that a server had earlier.
    async fn report_other_cluster(&mut self) {
        let foreign = std::mem::take(&mut self.foreign);
        if foreign.is_empty() {
            return;
        }
        let configured = self.selector.join_sources(&self.pool, &self.join).await;
        let mut configured = configured.into_iter().map(|it| it.addr);
        let Some(addr) = configured.find(|addr| foreign.contains(addr)) else { return };
        self.upstream.send_modify(|last| last.iter_mut().for_each(|it| it.is_replaced = true));
        let text = format!(
            "{addr} in `cluster.join` leads to a different cluster, and no server of this agent's \
             cluster is reachable. If the servers were installed again, restart this agent without \
             its old data_dir, and with a join token of the new cluster"
        );
        let board = &self.context.status_board;
        if !board.contains(OTHER_CLUSTER) {
            tracing::error!("{text}");
            board.set(OTHER_CLUSTER, Level::Failed, text);
        }
    }

    async fn mark_lost(&mut self, why: String) {
        let followed = self.upstream.borrow().as_ref().is_some_and(|upstream| !upstream.lost);
        self.upstream.send_modify(|upstream| {
            if let Some(upstream) = upstream {
                upstream.lost = true;
                upstream.losses += u64::from(followed);
            }
        });
        if let Some(why) = self.me.outdated() {
            tracing::error!(%why, "replication stopped");
            self.context.status_board.set(subject::SOURCE, Level::Failed, why);
            sleep(OUTDATED).await;
            return;
        }
        self.context.status_board.set(subject::SOURCE, Level::Warning, why);
        if self.context.status_board.contains(OUT_OF_MEMORY) {
            sleep(TOO_LARGE).await;
        } else if followed {
            sleep(JITTER.mul_f64(rng::random_range(0.0..=1.0))).await;
        }
    }

    /// Returns whether an agent without a state should spare the leader its snapshot. One that has
    /// a state leaves only for a source that is known to work.
    async fn should_leave_leader(&mut self, status: &SourceStatus) -> bool {
        if self.left_leader
            || status.leader != Some(status.id)
            || self.applier.state().is_bootstrapped()
        {
            return false;
        }
        let others = self.selector.join_sources(&self.pool, &self.join).await;
        self.left_leader = others.iter().filter(|other| !other.failed).count() > 1;
        self.left_leader
    }

    /// Replicates from one agent until the stream ends. Returns why it ended.
    async fn session(
        &mut self,
        addr: SocketAddr,
        keys: &mut mpsc::Receiver<KeyUpdate>,
        backoff: &mut Backoff,
    ) -> String {
        self.applier.begin();
        self.begun_at = None;
        let request = self.applier.position().encode();
        let mut stream = match self.pool.open_stream(addr, RpcChannel::Replication, request).await {
            Ok(stream) => stream,
            Err(error) => {
                if matches!(PeerRejected::of(&error), Some(PeerRejected::OtherCluster(_))) {
                    self.foreign.insert(addr);
                }
                return format!("cannot replicate from the agent at {addr}: {error}");
            }
        };
        let (selector, pool) = (self.selector.clone(), self.pool.clone());
        let mut better_source = pin!(selector.until_better_source(&pool, addr));
        let mut less_busy_source = pin!(selector.until_less_busy_source(&pool, addr));
        loop {
            let may_leave_leader = !self.left_leader;
            let step = tokio::select! {
                step = self.step(addr, &mut stream, keys) => step,
                successor = &mut better_source => {
                    tracing::warn!(source = %addr, %successor, "cannot connect to the source: switching");
                    (self.successor, self.leaving) = (Some(successor), true);
                    Err(SessionError::NoConnections)
                }
                successor = &mut less_busy_source, if may_leave_leader => {
                    (self.successor, self.leaving, self.left_leader) = (Some(successor), true, true);
                    Err(SessionError::Leader)
                }
            };
            match step {
                Ok(false) => {}
                Ok(true) => {
                    backoff.reset();
                    self.foreign.clear();
                }
                Err(why) => {
                    if matches!(&why, SessionError::Stream(StreamError::Declined(text)) if text == SERVERS_REPLACED)
                    {
                        self.foreign.insert(addr);
                    }
                    return format!("the agent at {addr}: {why}");
                }
            }
        }
    }

    fn record_stream_error(&mut self, error: StreamError) -> SessionError {
        match error {
            StreamError::Outdated { current, .. } => self.me.set_cluster_level(current),
            StreamError::TooLarge => {
                let max = human_bytes(self.applier.max_state);
                let text = format!("{error}, which has room for {max}: replication has stopped");
                if !self.context.status_board.contains(OUT_OF_MEMORY) {
                    tracing::error!("{text}");
                }
                self.context.status_board.set(OUT_OF_MEMORY, Level::Failed, text);
            }
            StreamError::RightsChanged => {
                tracing::info!("{error}");
                self.leaving = true;
            }
            StreamError::Behind(_) if self.applier.awaits_earlier_history() => {
                let error = SessionError::MissedRestore;
                if self.repeats.is_new(&error.to_string()) {
                    tracing::warn!("refusing a source: {error}");
                }
                return error;
            }
            _ => {}
        }
        error.into()
    }

    /// Applies one frame. Returns true if it was a heartbeat and this agent has caught up.
    async fn step(
        &mut self,
        addr: SocketAddr,
        stream: &mut StreamReceiver,
        keys: &mut mpsc::Receiver<KeyUpdate>,
    ) -> Result<bool, SessionError> {
        let silence = self.applier.silence();
        let frame = tokio::select! {
            frame = stream.next_within(silence) => frame,
            Some((diff, published)) = keys.recv() => {
                self.applier.hold_keys(&diff);
                // The sender may have ended.
                let _ = published.send(());
                return Ok(false);
            }
        };
        let frame = match frame {
            Ok(Some(frame)) => frame,
            Ok(None) => return Err(SessionError::Closed),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                return Err(SessionError::Silent(silence));
            }
            Err(error) => return Err(error.into()),
        };
        #[cfg(test)]
        if let Some(key) = self.me.to_corrupt() {
            self.applier.corrupt(key);
        }
        let taken = self.applier.take(frame).map_err(|error| self.record_stream_error(error))?;
        let Some(status) = taken else { return Ok(false) };
        let begun_at = *self.begun_at.get_or_insert(status.applied.index);
        if let Some(why) = unsuitable(self.me.id(), self.me.role, &status.path) {
            return Err(SessionError::Unsuitable(why));
        }
        if self.should_leave_leader(&status).await {
            self.leaving = true;
            return Err(SessionError::Leader);
        }
        let is_stale = status.last_contact > LEADERLESS;
        // The age of an older state says nothing about this agent's. The next frame ends the
        // stream, or begins the snapshot of another lineage.
        if is_stale && status.applied < self.applier.state().applied() {
            return Ok(false);
        }
        let lost = is_stale && self.selector.member_sources().len() > 1;
        let heard = Instant::now();
        if !lost {
            self.next_switch = heard;
            self.switch_backoff.reset();
        }
        let losses = self.upstream.borrow().as_ref().map_or(0, |last| last.losses);
        let upstream =
            CurrentSource { addr, status, heard, lost: false, is_replaced: false, losses };
        self.upstream.send_replace(Some(upstream));
        if lost && heard >= self.next_switch {
            self.next_switch = heard + self.switch_backoff.next_delay();
            return Err(SessionError::Leaderless(LEADERLESS));
        }
        let state = self.applier.state();
        let synced = state.is_bootstrapped()
            && state.applied().index >= begun_at
            && state.usage().shared() <= self.applier.max_state;
        if synced && !is_stale {
            self.selector.record_healthy_source();
        }
        if synced {
            self.context.readiness_gates.open(Gate::Synced);
            self.context.status_board.clear(subject::SOURCE);
            self.context.status_board.clear(OTHER_CLUSTER);
            self.context.status_board.clear(OUT_OF_MEMORY);
        } else if !state.is_bootstrapped() {
            let text = format!("waiting for the first snapshot from {addr}");
            self.context.status_board.set(subject::SOURCE, Level::Warning, text);
        }
        Ok(synced)
    }
}
