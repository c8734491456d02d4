//! The receiving side of replication: applies the stream of one source after the other.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use remora_lifecycle::{Gate, Level, Repeats, TaskContext, rng, subject};
use remora_replica::Writer;
use remora_rpc::StreamReceiver;
use remora_text::units::human_bytes;

use super::Edge;
use super::catalog_bypass::CatalogBypass;
use super::followed_keys::{self, KeyUpdate};
use super::key_transfer::{Fetched, KeyTransfer};
use super::memory_report::MemoryReport;
use super::selector::Contact;
use super::source_review::{Reason, SourceReview};
use super::source_search::{Offer, Setback, SourceError, Sources, next_frame};
use crate::peer::status::{LEADERLESS, OTHER_CLUSTER, OUT_OF_MEMORY};
use crate::peer::survey::OpenSurveys;
use crate::replication::apply_stream::{StreamApplier, StreamError};
use crate::replication::checksum::compute_checksums;
use crate::replication::messages::SourceStatus;
use crate::replication::source_selection::Fitness;

/// Maximum delay after an upstream has failed, so that its receivers do not all reconnect at once.
const JITTER: Duration = Duration::from_millis(150);
/// Retry interval of an agent that does not support the cluster's feature level.
const OUTDATED: Duration = Duration::from_secs(60);

const MISSED_RESTORE: &str = "it lacks the last restore that this agent has followed. If all \
                              servers were rolled back on purpose, see `remora recover --help`";

/// The upstream, and its last status.
#[derive(Debug, Clone)]
pub struct CurrentSource {
    pub addr: SocketAddr,
    pub status: SourceStatus,
    /// When its last heartbeat arrived.
    pub heard: Instant,
    pub bytes_since_heard: u64,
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

/// The stream of one source.
struct Session {
    source: Contact,
    stream: StreamReceiver,
    /// Last log index that the source had applied when the stream began.
    begun_at: u64,
    /// The source has brought this agent up to date.
    has_synced: bool,
}

/// The task that replicates the state from an upstream, and fails over to another one.
pub struct ReplicationReceiver {
    context: TaskContext,
    sources: Arc<Sources>,
    applier: StreamApplier,
    upstream: watch::Sender<Option<CurrentSource>>,
    surveys: OpenSurveys,
    has_left_leader: bool,
    memory_report: MemoryReport,
    repeats: Repeats,
}

impl ReplicationReceiver {
    /// The selector in `sources` watches `upstream`.
    pub fn new(
        context: TaskContext,
        sources: Sources,
        applier: StreamApplier,
        upstream: watch::Sender<Option<CurrentSource>>,
        surveys: OpenSurveys,
    ) -> ReplicationReceiver {
        ReplicationReceiver {
            memory_report: MemoryReport::new(context.status_board.clone()),
            context,
            sources: Arc::new(sources),
            applier,
            upstream,
            surveys,
            has_left_leader: false,
            repeats: Repeats::default(),
        }
    }

    /// Replicates until the shutdown begins. `edge` asks for the keys that this agent uses, and `bypass`
    /// writes its second replica.
    pub async fn run(mut self, edge: Arc<Edge>, bypass: Writer) {
        let shutdown = self.context.shutdown.clone();
        let summing = compute_checksums(self.applier.replica(), self.applier.comparison().own());
        let (arrivals, arrived) = mpsc::channel(1);
        let key_follower = followed_keys::run(&edge, arrivals);
        let bypass = CatalogBypass {
            sources: self.sources.clone(),
            applier: self.applier.for_bypass(bypass),
            status_board: self.context.status_board.clone(),
        };
        let all =
            async { tokio::join!(self.replicate(arrived), summing, key_follower, bypass.run()) };
        shutdown.or(all).await;
    }

    /// Replicates from one upstream after the other. `keys` arrive apart from the streams.
    async fn replicate(&mut self, mut keys: mpsc::Receiver<KeyUpdate>) {
        let mut offer = self.find_source().await;
        let mut transfer = None;
        loop {
            offer = match self.follow(offer, &mut keys, &mut transfer).await {
                Some(successor) => successor,
                None => self.find_source().await,
            };
        }
    }

    /// Returns the first stream that any candidate offers. If its source is unfit, its review finds
    /// a better one.
    async fn find_source(&mut self) -> Offer {
        let sources = self.sources.clone();
        let mut search = sources.search(self.applier.options, None);
        loop {
            match search.next().await {
                Ok(offer) => return offer,
                Err(Setback::Candidate(addr, error)) => self.report_failure(addr, &error),
                Err(Setback::Unresolved(error)) => self.mark_lost(error.to_string()),
            }
            if let Some(addr) = search.other_cluster() {
                self.report_other_cluster(addr);
            }
        }
    }

    /// Applies a stream until it ends, or until there is a better one, which it returns.
    async fn follow(
        &mut self,
        offer: Offer,
        keys: &mut mpsc::Receiver<KeyUpdate>,
        transfer: &mut Option<KeyTransfer>,
    ) -> Option<Offer> {
        let Offer { source, stream, status, connect_time } = offer;
        let sources = self.sources.clone();
        let mut review = SourceReview {
            sources: &sources,
            options: self.applier.options,
            addr: source.addr,
            connect_time,
            may_leave_leader: !self.has_left_leader,
        };
        let begun_at = status.applied.index;
        let mut session = Session { source, stream, begun_at, has_synced: false };
        self.applier.begin();
        let replica = self.applier.replica();
        if !self.applier.state().is_bootstrapped() {
            replica.begin_catch_up();
        }
        self.record_status(&mut session, status);
        let mut better_source = pin!(review.until_better_source());
        let start_transfer =
            |applier| KeyTransfer::start(sources.clone(), source, connect_time, applier);
        let ended = loop {
            if self.applier.state().applied().index >= begun_at {
                replica.end_catch_up();
            }
            // A successor that was requested during the start may bring only the catalog, which
            // must not replace a state with keys.
            if review.options.is_starting() && !self.applier.options.is_starting() {
                review.options = self.applier.options;
                better_source.set(review.until_better_source());
                *transfer = None;
            }
            if self.applier.has_catalog_first() && transfer.is_none() {
                *transfer = Some(start_transfer(self.applier.for_keys()));
            }
            let finished = OptionFuture::from(transfer.as_mut().map(KeyTransfer::finish));
            tokio::select! {
                step = self.step(&mut session, keys) => match step {
                    Err(SourceError::Silent(_))
                        if transfer.as_ref().is_some_and(|it| it.is_moving_from(source.addr)) => {}
                    Err(error) => break Err(error),
                    Ok(()) => {}
                },
                better = &mut better_source => break Ok(better),
                Some(fetched) = finished => {
                    let is_own = transfer.take().is_some_and(|it| it.source == source.addr);
                    match fetched {
                        Ok(Fetched::All(offer, applier)) => {
                            if let Err(error) = self.applier.take_over(applier.state().clone()) {
                                break Err(error.into());
                            }
                            replica.end_catch_up();
                            return Some(*offer);
                        }
                        Ok(Fetched::Snapshot(applier)) => *transfer = Some(start_transfer(applier)),
                        Err(error) if is_own => break Err(error),
                        // The next turn asks the current source.
                        Err(error) => tracing::debug!(%error, "a former source has not sent the keys"),
                    }
                }
            }
        };
        // An older state is better than none.
        replica.end_catch_up();
        sources.selector.record_stream_end(source.addr);
        // A stopping relay cuts the connections to servers that lead through it. After a break of
        // the network, TCP would resume the old connections only seconds later.
        if source.is_relay || matches!(ended, Err(SourceError::Silent(_))) {
            sources.requests.reconnect();
        }
        match ended {
            Ok((successor, reason)) => {
                self.record_switch(source.addr, successor.source.addr, reason);
                Some(successor)
            }
            Err(error) => {
                self.handle_end(session, error).await;
                None
            }
        }
    }

    fn record_switch(&mut self, source: SocketAddr, successor: SocketAddr, reason: Reason) {
        match reason {
            Reason::Unfit(Fitness::Leaderless) => {
                // Writes that wait there for a leader are given up.
                self.upstream.send_modify(|last| last.iter_mut().for_each(|it| it.losses += 1));
            }
            Reason::Unfit(Fitness::Slow) => {
                tracing::warn!(%source, %successor, "the source's disk is slow: switching");
            }
            Reason::Unfit(fitness) => self.has_left_leader |= fitness == Fitness::Leader,
            Reason::Unresponsive => tracing::warn!(
                %source,
                %successor,
                "the source is slow, or takes no new connections: switching"
            ),
        }
        tracing::debug!(%source, %successor, ?reason, "replicating from another source");
        self.sources.selector.record_failed_source(source);
    }

    /// Records why a stream has ended, and waits until the next search is due.
    async fn handle_end(&mut self, session: Session, error: SourceError) {
        let Session { source, has_synced, stream, .. } = session;
        drop(stream);
        let selector = &self.sources.selector;
        // A break of the network during a long transfer of the keys is no fault of the source.
        let is_break = self.applier.has_catalog_first() && matches!(error, SourceError::Silent(_));
        if !has_synced && !is_break {
            selector.record_useless_stream(source.addr);
        }
        match &error {
            // The source works on, and gets the requests while its next stream is opened.
            SourceError::Stream(
                error @ (StreamError::RightsChanged
                | StreamError::Outgrown
                | StreamError::NoRoomForBoth
                | StreamError::KeysDropped),
            ) => {
                return tracing::info!("{error}");
            }
            SourceError::Stream(StreamError::Outdated { current, .. }) => {
                self.sources.me.set_cluster_level(*current);
            }
            // It may be restarting, and so stays the first candidate.
            SourceError::Closed | SourceError::Io(_) if has_synced => {}
            _ if error.concerns_only_replication() => selector.record_contact(source),
            _ => selector.record_failed_source(source.addr),
        }
        self.report_failure(source.addr, &error);
        if let Some(why) = self.sources.me.outdated() {
            tracing::error!(%why, "replication stopped");
            self.context.status_board.set(subject::SOURCE, Level::Failed, why);
            return sleep(OUTDATED).await;
        }
        sleep(JITTER.mul_f64(rng::random_range(0.0..=1.0))).await;
    }

    fn report_failure(&mut self, addr: SocketAddr, error: &SourceError) {
        let mut why = error.to_string();
        match error {
            SourceError::Stream(StreamError::TooLarge) => {
                let max = human_bytes(self.applier.options.max_state);
                let text = format!("{error}, which has room for {max}: replication has stopped");
                if !self.context.status_board.contains(OUT_OF_MEMORY) {
                    tracing::error!("{text}");
                }
                self.context.status_board.set(OUT_OF_MEMORY, Level::Failed, text);
            }
            SourceError::Stream(StreamError::Behind(_))
                if self.applier.awaits_earlier_history() =>
            {
                why = MISSED_RESTORE.to_owned();
                if self.repeats.is_new(&why) {
                    tracing::warn!("refusing a source: {why}");
                }
            }
            _ => {}
        }
        self.mark_lost(format!("cannot replicate from the agent at {addr}: {why}"));
    }

    fn mark_lost(&self, why: String) {
        tracing::debug!(why, "there is no source");
        self.upstream.send_if_modified(|upstream| {
            let Some(upstream) = upstream.as_mut().filter(|upstream| !upstream.lost) else {
                return false;
            };
            upstream.lost = true;
            upstream.losses += 1;
            true
        });
        if self.sources.me.outdated().is_none() {
            self.context.status_board.set(subject::SOURCE, Level::Warning, why);
        }
    }

    fn report_other_cluster(&self, addr: SocketAddr) {
        self.upstream.send_modify(|last| last.iter_mut().for_each(|it| it.is_replaced = true));
        let text = format!(
            "{addr} in `cluster.join` leads to a different cluster, and no server of this agent's \
             cluster is reachable. If the servers were installed again, restore them with \
             `install --restore BACKUP`, and this agent returns by itself. To keep the new cluster \
             instead, restart this agent with an empty data_dir and a join token of that cluster"
        );
        let board = &self.context.status_board;
        if !board.contains(OTHER_CLUSTER) {
            tracing::error!("{text}");
            board.set(OTHER_CLUSTER, Level::Failed, text);
        }
    }

    /// Applies one frame, or one update of the keys. Cancel safe.
    async fn step(
        &mut self,
        session: &mut Session,
        keys: &mut mpsc::Receiver<KeyUpdate>,
    ) -> Result<(), SourceError> {
        let frame = tokio::select! {
            frame = next_frame(&mut session.stream, self.applier.silence()) => frame?,
            Some((diff, published)) = keys.recv() => {
                self.applier.apply_key_diff(&diff);
                // The sender may have ended.
                let _ = published.send(());
                return Ok(());
            }
        };
        #[cfg(test)]
        if let Some(key) = self.sources.me.to_corrupt() {
            self.applier.corrupt(key);
        }
        self.upstream.send_if_modified(|source| {
            source.iter_mut().for_each(|source| source.bytes_since_heard += frame.len() as u64);
            // Nobody waits for that number.
            false
        });
        if let Some(status) = self.applier.take(frame)? {
            self.sources.check_path(&status)?;
            self.record_status(session, status);
        }
        Ok(())
    }

    /// Publishes the status of a heartbeat, and whether this agent has caught up.
    fn record_status(&mut self, session: &mut Session, mut status: SourceStatus) {
        let (addr, state) = (session.source.addr, self.applier.state());
        // The age of an older state says nothing about this agent's. The next frame ends the
        // stream, or begins the snapshot of another lineage.
        if status.last_contact > LEADERLESS && status.applied < state.applied() {
            return;
        }
        let losses = self.upstream.borrow().as_ref().map_or(0, |last| last.losses);
        let heard = Instant::now();
        let surveys = std::mem::take(&mut status.surveys);
        let upstream = CurrentSource {
            addr,
            status,
            heard,
            bytes_since_heard: 0,
            lost: false,
            is_replaced: false,
            losses,
        };
        self.upstream.send_replace(Some(upstream));
        surveys.iter().for_each(|survey| self.surveys.record(survey));
        let board = &self.context.status_board;
        if !state.is_bootstrapped() {
            let text = format!("waiting for the first snapshot from {addr}");
            return board.set(subject::SOURCE, Level::Warning, text);
        }
        if self.applier.replica().awaits_keys() {
            return board.set(
                subject::SOURCE,
                Level::Warning,
                format!("waiting for the keys from {addr}"),
            );
        }
        if state.applied().index < session.begun_at || self.applier.awaits_snapshot() {
            return;
        }
        if !std::mem::replace(&mut session.has_synced, true) {
            self.sources.selector.record_synced(addr);
        }
        self.context.readiness_gates.open(Gate::Synced);
        for subject in [subject::SOURCE, OTHER_CLUSTER, OUT_OF_MEMORY] {
            board.clear(subject);
        }
        self.memory_report.update(state, self.sources.me.id(), &self.applier.options);
    }
}
