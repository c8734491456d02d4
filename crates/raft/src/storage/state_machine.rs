//! openraft's state machine: applies entries and publishes the state.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use openraft::storage::{EntryResponder, RaftLogReader, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

use remora_replica::Writer;
use remora_state::{Effect, Extent, SnapshotScope, Staging, State};
use remora_telemetry::{Metrics, short_times};

use super::log_store::LogStore;
use super::snapshot_store::{SnapshotStore, StoredSnapshot};
use crate::clock::ClusterClock;
use crate::feature_level::FeatureLevelGuard;
use crate::memory_guard::MemoryGuard;
use crate::network::messages::SnapshotId;
use crate::status_signals::{StatusSignal, StatusSignals};
use crate::types::{Entry, LogId, Reply, Snapshot, SnapshotMeta, StoredMembership, Types, applied};

/// Interval at which a starting server logs how far it has replayed its log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A snapshot as openraft passes it around.
pub enum SnapshotSource {
    /// A snapshot of this server, in its file.
    Stored(Arc<StoredSnapshot>),
    /// A snapshot that was received from the leader and decoded. Its file is durable under a
    /// temporary name.
    Received(SnapshotId, Box<State>),
}

/// Applies committed entries to the replica, and builds and installs snapshots.
pub struct StateMachine {
    writer: Writer,
    last: Option<LogId>,
    membership: StoredMembership,
    store: SnapshotStore,
    clock: Arc<ClusterClock>,
    installed: Counter,
    /// Duration of the application of entries that were committed together.
    applies: Histogram,
    feature_level_guard: Arc<FeatureLevelGuard>,
    memory: Arc<MemoryGuard>,
    signals: Arc<StatusSignals>,
    /// True while the server applies its own log again after a start.
    is_replaying: bool,
    /// The greatest distance between the indexes of two entries in a row.
    max_step: u64,
}

impl StateMachine {
    pub fn new(
        writer: Writer,
        store: SnapshotStore,
        clock: Arc<ClusterClock>,
        metrics: &Metrics,
        feature_level_guard: Arc<FeatureLevelGuard>,
        memory: Arc<MemoryGuard>,
    ) -> StateMachine {
        let installed =
            metrics.counter("raft_snapshots_installed", "Snapshots installed from the leader");
        let applies = metrics.register(
            "raft_apply_seconds",
            "Time to apply the log entries that were committed together",
            short_times(),
        );
        let (membership, signals) = (StoredMembership::default(), Arc::default());
        StateMachine {
            writer,
            last: None,
            membership,
            store,
            clock,
            installed,
            applies,
            feature_level_guard,
            memory,
            signals,
            is_replaying: false,
            max_step: 1,
        }
    }

    /// Loads the newest snapshot, and applies the committed entries after it. The agent answers no
    /// request meanwhile, so this logs its progress.
    ///
    /// openraft would do that itself, but reads 64 entries at a time whatever their size, which can
    /// exhaust the memory of a small server before it has a chance to stall.
    pub async fn replay(&mut self, log: &mut LogStore) -> io::Result<()> {
        if let Some(Snapshot { meta, snapshot }) = self.get_current_snapshot().await? {
            self.install_snapshot(&meta, snapshot).await?;
        }
        let Some(last) = log.committed().map(|committed| committed.index) else { return Ok(()) };
        let mut logged_at = Instant::now();
        self.is_replaying = true;
        loop {
            let next = self.last.map_or(0, |applied| applied.index + 1);
            if next > last {
                break;
            }
            let entries = log.limited_get_log_entries(next, last + 1).await?;
            // The log does not continue the snapshot. openraft reports that when it starts.
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                break;
            }
            if self.memory.must_stall_replay() {
                self.stall();
            }
            self.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
            if logged_at.elapsed() >= PROGRESS_INTERVAL {
                tracing::info!(index = next, last, "replaying the log");
                logged_at = Instant::now();
            }
        }
        self.is_replaying = false;
        Ok(())
    }

    /// openraft's storage suite leaves gaps between entries. A running server does not.
    #[cfg(test)]
    pub fn allow_gaps(self) -> StateMachine {
        StateMachine { max_step: u64::MAX, ..self }
    }

    /// Returns the signals that the log produces from now on.
    pub fn signals(&self) -> Arc<StatusSignals> {
        self.signals.clone()
    }

    #[cfg(feature = "test-util")]
    pub fn corrupt(&mut self, key: &[u8]) {
        self.writer.corrupt(key);
    }

    /// Returns the contents of a snapshot of this moment, unless entries were skipped.
    pub fn view(&self) -> Option<(SnapshotMeta, State)> {
        let meta =
            SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() };
        (!self.memory.is_stalled()).then(|| (meta, self.writer.state().clone()))
    }

    /// Stops applying until a snapshot is installed, and frees what only further entries would need.
    pub fn stall(&mut self) {
        self.memory.stall();
        self.shed();
    }

    /// Frees what a stalled server no longer needs in its present role.
    pub fn shed(&mut self) {
        if !self.memory.is_stalled() {
            return;
        }
        let state = self.writer.state();
        let as_view = |id| state.without_staging().without_keys().into_view(id, Extent::Catalog);
        // A leader still judges the heartbeats of leases and sessions, so it must keep those.
        let rest = match self.memory.follower().and_then(as_view) {
            _ if self.is_replaying => State::new(SnapshotScope::Server),
            Some(view) => view,
            None if state.staging().is_some() => state.without_staging(),
            None => return,
        };
        self.writer.install(rest);
    }

    /// Advances the position of a stalled server. A proposer learns that the outcome is unknown.
    fn skip_entry(&mut self, entry: &Entry) -> Reply {
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
        }
        self.last = Some(entry.log_id);
        Reply(None)
    }

    async fn apply_entry(&mut self, entry: &Entry) -> io::Result<Reply> {
        let at = applied(&entry.log_id);
        debug_assert!(
            self.last
                .is_none_or(|last| last.index < at.index && at.index - last.index <= self.max_step),
            "entry {at:?} is applied after {:?}",
            self.last
        );
        if self.memory.is_stalled() {
            return Ok(self.skip_entry(entry));
        }
        let begins_term = self.last.is_none_or(|last| applied(&last).term < at.term);
        if begins_term {
            self.signals.note(StatusSignal::Term(at.term));
        }
        let reply = match &entry.payload {
            EntryPayload::Normal(logged) => {
                let proposal = logged.decode().map_err(|error| {
                    let why = format!("entry {} of the log cannot be read: {error}", at.index);
                    io::Error::new(io::ErrorKind::InvalidData, why)
                })?;
                if !self.memory.can_apply(self.writer.state(), &proposal.command) {
                    self.stall();
                    return Ok(self.skip_entry(entry));
                }
                if let Some(pending) = self.writer.state().staging().map(Staging::pending)
                    && self.memory.must_wait_for(pending)
                {
                    // The budget then keeps new clients from the memory that the restore has announced.
                    self.writer.publish();
                    self.memory.until_room_for(pending).await;
                }
                let outcome = self.writer.apply(at, &proposal);
                self.feature_level_guard.check(self.writer.state())?;
                if proposal.command.is_void() {
                    self.signals.note(StatusSignal::Void(Box::new(proposal.command)));
                }
                // Read now, because entries are published in batches: the revision is not known
                // later.
                let revision = Some(self.writer.state().revision());
                Reply(Some(Effect { outcome, revision }))
            }
            EntryPayload::Blank => {
                self.writer.blank(at);
                Reply(None)
            }
            EntryPayload::Membership(membership) => {
                self.writer.blank(at);
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                Reply(None)
            }
        };
        self.last = Some(entry.log_id);
        if begins_term {
            self.clock.note(at.term, self.writer.state().stamp(), Instant::now());
        }
        Ok(reply)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut answers = Vec::new();
        let begun = Instant::now();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let reply = self.apply_entry(&entry).await?;
            if self.writer.is_publication_due() {
                self.writer.publish();
            }
            answers.extend(responder.map(|responder| (responder, reply)));
        }
        // The state is published first, so that a client that gets a response can read the outcome.
        self.writer.publish();
        self.applies.observe(begun.elapsed().as_secs_f64());
        for (responder, reply) in answers {
            responder.send(reply);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        // `take_snapshot` has already written it. There, a full disk does not stop Raft.
        self.store.newest().map(Builder::Built)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder::Build(self.store.clone(), self.view().map(Box::new))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot_source: SnapshotSource,
    ) -> Result<(), io::Error> {
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        let state = match snapshot_source {
            SnapshotSource::Stored(stored) => {
                let state = match stored.read_with(self.memory.decoder(self.writer.state())) {
                    Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                        self.memory.stall();
                        return Ok(());
                    }
                    read => read?,
                };
                self.feature_level_guard.check(&state)?;
                self.store.save(meta, &state)?;
                state
            }
            SnapshotSource::Received(id, state) => {
                self.feature_level_guard.check(&state)?;
                self.store.adopt(&id, meta)?;
                *state
            }
        };
        self.writer.install(state);
        self.memory.resume();
        self.signals.note(StatusSignal::Skipped);
        self.installed.inc();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let newest = self.store.newest();
        Ok(newest.map(|stored| Snapshot {
            meta: stored.meta.clone(),
            snapshot: SnapshotSource::Stored(stored),
        }))
    }
}

/// Provides a snapshot to openraft: one that is already written, or a new one.
pub enum Builder {
    Built(Arc<StoredSnapshot>),
    Build(SnapshotStore, Option<Box<(SnapshotMeta, State)>>),
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotSource;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let stored = match self {
            Builder::Built(stored) => stored.clone(),
            Builder::Build(store, view) => {
                if let Some((meta, state)) = view.as_deref() {
                    store.save(meta, state)?;
                }
                store.newest().ok_or_else(|| io::Error::other("no snapshot was kept"))?
            }
        };
        Ok(Snapshot { meta: stored.meta.clone(), snapshot: SnapshotSource::Stored(stored) })
    }
}
