//! The handle to this server's Raft.

#[cfg(test)]
mod test_util;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, InitializeError, LinearizableReadError,
    RaftError,
};
use openraft::{ChangeMembers, EmptyNode, ReadPolicy};
use tokio::sync::{Mutex, MutexGuard, Semaphore};
use tokio::time::{Instant, timeout};

use remora_lifecycle::disk::Disk;
use remora_lifecycle::run_blocking;
use remora_model::{Applied, ClusterTime, NodeId, limits};
use remora_replica::Writer;
use remora_state::{Command, Effect};
use remora_telemetry::Metrics;

use super::clock::ClusterClock;
use super::config::Config;
use super::election_turns::run_elections;
use super::error::{MembershipError, OpenError, ProposeError, ReadIndexError};
use super::feature_level::FeatureLevelGuard;
use super::leader_lease::LeaderLease;
use super::maintenance::Maintenance;
use super::memory_guard::MemoryGuard;
use super::metrics::publish_status;
use super::network::client::{Network, Transport};
use super::network::lost_log::AckTracker;
use super::network::server::RaftService;
use super::propose::Proposer;
use super::status::Status;
use super::status_signals::{StatusSignal, StatusSignals};
use super::status_watch::StatusWatch;
use super::storage::disk_usage::DiskUsage;
use super::storage::log_store::LogStore;
use super::storage::open::{Storage, open};
use super::storage::state_machine::StateMachine;
use super::types::{Types, applied};
use super::write_batches::WriteQueue;

/// openraft's own handle to the Raft node.
pub(super) type Core = openraft::Raft<Types, StateMachine>;

/// Handle to this server's Raft. Clones are cheap and share one Raft node.
#[derive(Clone)]
pub struct RaftHandle {
    inner: Arc<Inner>,
}

/// The open files of a server whose Raft is not running yet.
pub struct PreparedRaft {
    config: Config,
    opened: Storage,
}

impl PreparedRaft {
    /// Starts Raft with the log's entries. When this returns, the writer has applied everything
    /// that was known to be committed. Raft runs until `shutdown`.
    pub async fn run(
        self,
        writer: Writer,
        transport: Arc<dyn Transport>,
        metrics: &Metrics,
    ) -> Result<RaftHandle, OpenError> {
        let PreparedRaft { config, opened } = self;
        let clock = Arc::new(ClusterClock::default());
        let replica = writer.replica();
        let store = opened.snapshots.clone();
        let feature_level_guard = Arc::new(FeatureLevelGuard::new(config.level));
        let (level_guard, cluster_clock) = (feature_level_guard.clone(), clock.clone());
        let memory = Arc::new(MemoryGuard::new(config.memory));
        let mut machine = StateMachine::new(
            writer,
            store.clone(),
            cluster_clock,
            metrics,
            level_guard,
            memory.clone(),
        );
        let start_failure = |error: String| match feature_level_guard.outdated() {
            Some(why) => OpenError::Outdated(why),
            None => OpenError::Raft(error),
        };
        let mut log = opened.log.clone();
        machine.replay(&mut log).await.map_err(|error| start_failure(error.to_string()))?;
        let signals = machine.signals();
        let acknowledged = Arc::new(AckTracker::default());
        let chunk_size = config.sizes.snapshot_chunk;
        let network = Network::new(transport, acknowledged.clone(), chunk_size, metrics);
        let settings = settings(&config)?;
        let core = Core::new(config.id.0, Arc::new(settings), network, log.clone(), machine)
            .await
            .map_err(|error| start_failure(error.to_string()))?;
        let status = publish_status(&core, &replica, metrics);
        memory.follow_status(status.clone());
        let lease = LeaderLease::new(core.clone(), config.election_max);
        tokio::spawn(run_elections(core.clone(), lease.clone(), memory.clone()));
        register_log_times(metrics, &opened);
        let disk_usage = Arc::new(parking_lot::Mutex::new(opened.disk_usage));
        let maintenance = Maintenance {
            core: core.clone(),
            store,
            log: log.clone(),
            pressure: opened.pressure.clone(),
            sizes: config.sizes,
            disk_full: metrics.gauge("raft_disk_full", "1 while the disk has no room for more log"),
            replica: replica.clone(),
            memory: memory.clone(),
            disk: opened.disk.clone(),
            dir: config.dir.clone(),
            disk_usage: disk_usage.clone(),
        };
        tokio::spawn(maintenance.run(status.clone()));
        let proposer = Proposer {
            metrics: core.metrics(),
            server_metrics: core.server_metrics(),
            queue: WriteQueue::start(core.clone()),
            replica: replica.clone(),
            memory: memory.clone(),
            refusals: parking_lot::Mutex::default(),
            clock,
            pressure: opened.pressure.clone(),
            permits: Arc::new(Semaphore::new(limits::PROPOSALS_IN_FLIGHT)),
            timeout: config.proposal_timeout,
            lost_after: config.election_max * 2,
        };
        let service =
            Arc::new(RaftService::new(core.clone(), opened, lease.clone(), memory, replica));
        let membership_lock = Mutex::default();
        let inner = Inner {
            config,
            core,
            proposer,
            service,
            lease,
            acknowledged,
            log,
            status,
            feature_level_guard,
            signals,
            disk_usage,
            membership_lock,
        };
        let raft = RaftHandle { inner: Arc::new(inner) };
        raft.lead_if_alone().await?;
        Ok(raft)
    }
}

/// Registers the histograms of the log's storage.
fn register_log_times(metrics: &Metrics, opened: &Storage) {
    metrics.register_unprefixed(
        "etcd_disk_wal_fsync_duration_seconds",
        "Duration of fsync of the write-ahead log",
        opened.pressure.syncs(),
    );
    metrics.register(
        "raft_append_seconds",
        "Time until entries that were appended to the log are durable",
        opened.log.appends(),
    );
}

struct Inner {
    config: Config,
    core: Core,
    proposer: Proposer,
    service: Arc<RaftService>,
    lease: LeaderLease,
    acknowledged: Arc<AckTracker>,
    log: LogStore,
    status: StatusWatch,
    feature_level_guard: Arc<FeatureLevelGuard>,
    signals: Arc<StatusSignals>,
    disk_usage: Arc<parking_lot::Mutex<Option<DiskUsage>>>,
    /// Held during a membership change. A change of voters is two entries, and no other change may
    /// come between them.
    membership_lock: Mutex<()>,
}

impl fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftHandle").field("id", &self.inner.config.id).finish_non_exhaustive()
    }
}

impl RaftHandle {
    /// Opens the files, and checks that they hold everything that this server has acknowledged.
    pub async fn prepare(disk: Arc<dyn Disk>, config: Config) -> Result<PreparedRaft, OpenError> {
        let opening = config.clone();
        let opened = run_blocking(move || open(&disk, &opening))
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))??;
        Ok(PreparedRaft { config, opened })
    }

    /// Starts an election at once if this server is the only voter. There is no other leader to
    /// wait for.
    async fn lead_if_alone(&self) -> Result<(), OpenError> {
        let (core, id) = (&self.inner.core, self.inner.config.id.0);
        let failed = |error: Fatal<_>| OpenError::Raft(error.to_string());
        // openraft's metrics would not do: they have no voters until its task has run.
        let alone =
            core.with_raft_state(move |it| it.membership_state.effective().voter_ids().eq([id]));
        if alone.await.map_err(failed)? && !self.lacks_memory() {
            core.trigger().elect(false).await.map_err(failed)?;
        }
        Ok(())
    }

    pub fn id(&self) -> NodeId {
        self.inner.config.id
    }

    /// Starts a log with this server as the only member. Leaves a log that has already started
    /// unchanged. Returns when a leader is known.
    pub async fn bootstrap(&self) -> Result<(), MembershipError> {
        let id = self.inner.config.id.0;
        match self.inner.core.initialize(BTreeSet::from([id])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(RaftError::APIError(error)) => {
                return Err(MembershipError::Refused(error.to_string()));
            }
            Err(RaftError::Fatal(fatal)) => return Err(stopped(fatal)),
        }
        let mut status = self.watch_status();
        let led = status.wait_for(|status| status.leader.is_some());
        match timeout(self.inner.config.proposal_timeout, led).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(MembershipError::NotLeader { leader: None }),
        }
    }

    /// Appends a command to the log and applies it. When this returns, its outcome is visible in
    /// the replica.
    pub async fn propose(
        &self,
        command: impl Borrow<Command>,
    ) -> Result<(Effect, Applied), ProposeError> {
        self.inner.proposer.propose(command.borrow()).await
    }

    /// Returns an index that covers everything acknowledged before the call. A quorum has confirmed
    /// after the call that this server leads. Concurrent calls share one round of requests.
    pub async fn read_index(&self) -> Result<u64, ReadIndexError> {
        if self.has_lost_quorum(self.inner.config.election_max * 2) {
            return Err(ReadIndexError::NoQuorum);
        }
        // A lease read would be unsafe: followers can end the leader's lease early.
        let linearizer = self.inner.core.get_read_linearizer(ReadPolicy::ReadIndex);
        match timeout(self.inner.config.proposal_timeout, linearizer).await {
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(ReadIndexError::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
                let status = self.status();
                match status.leader {
                    Some(leader) if leader == self.id() => Err(ReadIndexError::NoQuorum),
                    leader => Err(ReadIndexError::NotLeader { leader }),
                }
            }
            Ok(Err(RaftError::Fatal(fatal))) => Err(ReadIndexError::Stopped(fatal.to_string())),
        }
    }

    /// Returns true if this server leads, but no quorum has answered it for longer than `limit`.
    fn has_lost_quorum(&self, limit: Duration) -> bool {
        let status = self.status();
        status.leads() && status.quorum_silence(Instant::now()) > limit
    }

    /// Adds a server as a learner. Returns when the change is committed, not when the server has
    /// caught up. [`Status::matched`] shows how much of the log the server has.
    pub async fn add_learner(&self, id: NodeId) -> Result<(), MembershipError> {
        let nodes = BTreeMap::from([(id.0, EmptyNode::default())]);
        self.change(ChangeMembers::AddNodes(nodes), true).await
    }

    /// Makes these servers the voters. They must be members already. Former voters become learners.
    ///
    /// Does nothing unless the voters are still `expected`. A plan that was made for other voters
    /// would undo the change that has come between.
    pub async fn change_voters_from(
        &self,
        expected: &BTreeSet<NodeId>,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), MembershipError> {
        let changed = async {
            // openraft's metrics may not show the last change yet.
            let current = self.inner.core.with_raft_state(|state| {
                let members = state.membership_state.effective().membership();
                members.voter_ids().map(NodeId).collect::<BTreeSet<_>>()
            });
            if current.await.map_err(stopped)? != *expected {
                return Ok(());
            }
            self.change_locked(replace_voters(voters), true).await
        };
        self.with_membership_lock(changed).await
    }

    /// Removes a voter or a learner from the members.
    pub async fn remove(&self, id: NodeId) -> Result<(), MembershipError> {
        let ids = BTreeSet::from([id.0]);
        let votes = self.status().voters.contains(&id);
        if votes {
            self.change(ChangeMembers::RemoveVoters(ids), false).await
        } else {
            self.change(ChangeMembers::RemoveNodes(ids), false).await
        }
    }

    /// Returns true if a change of voters stopped after its first entry was committed. Until the
    /// change is finished, every commit needs a majority of the old voters and one of the new
    /// voters.
    pub fn is_halfway(&self) -> bool {
        let metrics = self.inner.core.server_metrics();
        let members = metrics.borrow_watched().membership_config.clone();
        let committed = self.status().committed;
        let is_committed = members.log_id().as_ref().map(applied) <= committed;
        is_committed && members.membership().get_joint_config().len() > 1
    }

    /// Finishes a change of voters that stopped halfway. Former voters become learners.
    pub async fn finish_change(&self) -> Result<(), MembershipError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await
    }

    /// Completes the membership change in progress, even if its caller was cancelled. No other
    /// change starts until the guard is dropped. Has no timeout.
    pub async fn freeze_membership(&self) -> Result<MutexGuard<'_, ()>, MembershipError> {
        let turn = self.inner.membership_lock.lock().await;
        // openraft's metrics may not show a change yet that was just requested.
        let last_change = self.inner.core.with_raft_state(|state| {
            let members = state.membership_state.effective();
            let index = members.log_id().as_ref().map_or(0, |entry| entry.index);
            (index, members.membership().get_joint_config().len() > 1)
        });
        let (index, is_joint) = last_change.await.map_err(stopped)?;
        // A leader may start the second half only after it has committed an entry of its own term.
        let is_committed = |status: &Status| {
            let committed = status.committed.unwrap_or_default();
            committed.index >= index && (!is_joint || committed.term == status.term)
        };
        let mut status = self.watch_status();
        let _ = status.wait_for(|status| !status.leads() || is_committed(status)).await;
        if is_joint {
            self.change_locked(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await?;
        }
        Ok(turn)
    }

    async fn change(
        &self,
        change: ChangeMembers<u64, EmptyNode>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        self.with_membership_lock(self.change_locked(change, retain)).await
    }

    async fn with_membership_lock(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), MembershipError> {
        let changed = async {
            let _turn = self.inner.membership_lock.lock().await;
            change.await
        };
        timeout(self.membership_timeout(), changed).await.unwrap_or_else(|_| {
            Err(MembershipError::Unknown("no quorum committed it in time".to_owned()))
        })
    }

    /// Changes the membership. The caller holds `membership_lock`.
    async fn change_locked(
        &self,
        change: ChangeMembers<u64, EmptyNode>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        match self.inner.core.change_membership(change, retain).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(MembershipError::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Err(MembershipError::Unknown("the leader changed meanwhile".to_owned()))
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_),
            ))) => Err(MembershipError::Busy),
            Err(RaftError::APIError(error)) => Err(MembershipError::Refused(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(stopped(fatal)),
        }
    }

    /// Returns the timeout of a membership change. A change of voters is two entries, one after the
    /// other.
    fn membership_timeout(&self) -> Duration {
        self.inner.config.proposal_timeout * 2
    }

    /// Asks another voter to take over the leadership. `status` shows whether it does.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.inner.core.trigger().transfer_leader(to.0).await.map_err(stopped)
    }

    /// Returns the servers that have lost entries which they had acknowledged to this one. This
    /// server ignores their votes and acknowledgments.
    pub fn lost_servers(&self) -> Vec<NodeId> {
        self.inner.acknowledged.lost()
    }

    /// Returns once another server has found that this one has lost entries it had acknowledged.
    pub async fn until_lost(&self) {
        if self.inner.service.lost().wait_for(|lost| *lost).await.is_err() {
            std::future::pending().await
        }
    }

    /// Returns the current cluster time if this server leads; otherwise the state's time, which
    /// stands still.
    pub fn now(&self) -> ClusterTime {
        self.inner.proposer.now()
    }

    /// Takes the signals that were produced since the last call.
    pub fn take_signals(&self) -> Vec<StatusSignal> {
        self.inner.signals.take()
    }

    /// Returns how long ago this server last heard the leader or, if it leads itself, a quorum.
    pub fn silence(&self) -> Duration {
        let now = Instant::now();
        let status = self.status();
        if status.leads() {
            return status.quorum_silence(now);
        }
        let heard = self.inner.core.server_metrics().borrow_watched().last_leader_contact;
        heard.map_or(Duration::MAX, |heard| now.saturating_duration_since(heard.0))
    }

    /// Returns this server's status.
    pub fn status(&self) -> Arc<Status> {
        self.inner.status.get()
    }

    /// Subscribes to this server's status.
    pub fn watch_status(&self) -> StatusWatch {
        self.inner.status.clone()
    }

    /// Returns the index of the last membership entry, committed or not.
    pub fn membership(&self) -> u64 {
        let metrics = self.inner.core.server_metrics();
        let entry = *metrics.borrow_watched().membership_config.log_id();
        entry.map_or(0, |entry| entry.index)
    }

    /// Returns why this server must stop, if its release does not support the cluster's feature
    /// level.
    pub fn outdated(&self) -> Option<String> {
        self.inner.feature_level_guard.outdated()
    }

    /// Answers a request of another server. The caller must poll the future once before it handles
    /// the next request of the same server.
    pub fn handle(&self, body: &Bytes) -> impl Future<Output = Bytes> + Send + use<> {
        self.inner.service.handle(body)
    }

    /// Reports that the connection on which `server` sent its requests has closed. If that is the
    /// leader, `is_refused` is called to dial its address, and a refusal starts an election early.
    pub async fn connection_closed<F: Future<Output = bool>>(
        &self,
        server: NodeId,
        is_refused: impl Fn() -> F,
    ) {
        self.inner.lease.check_exit(server, is_refused).await;
    }

    /// Changes this server's state so that it differs from the log.
    #[cfg(feature = "test-util")]
    #[expect(clippy::unwrap_used, reason = "for tests only")]
    pub async fn corrupt(&self, key: &'static [u8]) {
        let corrupted = self.inner.core.with_state_machine(move |machine| {
            machine.corrupt(key);
            Box::pin(std::future::ready(()))
        });
        corrupted.await.unwrap();
    }

    /// Returns true while the disk has no room for the next log segment. Entries are then rejected
    /// once the present segment is full.
    pub fn is_full(&self) -> bool {
        self.inner.service.pressure().is_short()
    }

    /// Returns true while this server stays behind, because the data does not fit into its memory.
    pub fn lacks_memory(&self) -> bool {
        self.inner.service.memory().is_behind()
    }

    /// Returns true while this server lacks memory, or is about to.
    pub fn is_memory_full(&self) -> bool {
        self.inner.service.memory().is_full()
    }

    /// Returns true if the data is more than this server is sized for, but not more than most are.
    pub fn needs_larger_leader(&self) -> bool {
        self.inner.service.memory().needs_larger_leader(&self.inner.proposer.replica.snapshot())
    }

    /// Returns the last measurement of the disk, if its file system reports a size.
    pub fn disk_usage(&self) -> Option<DiskUsage> {
        *self.inner.disk_usage.lock()
    }

    /// Returns true if a file of the log was deleted. Blocks on the disk.
    pub fn has_lost_segment(&self) -> bool {
        self.inner.log.has_lost_segment()
    }

    /// Returns how long the disk has not completed a write of the log, if it counts as hung.
    pub fn disk_hung_for(&self) -> Option<Duration> {
        self.inner.service.pressure().hung_for()
    }

    /// Returns whether the last few writes of the log were slow.
    pub fn is_disk_slow(&self) -> bool {
        self.inner.service.pressure().is_slow()
    }

    /// If this server's log has long lacked a committed entry, returns since when.
    pub fn behind_since(&self) -> Option<Instant> {
        self.inner.service.behind_since()
    }

    /// Returns the index of the last entry that is on this server's disk.
    pub fn last_durable(&self) -> u64 {
        self.inner.log.next_durable().saturating_sub(1)
    }

    /// Stops Raft on this server. Records that are queued for the disk are still written.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.core.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
        let log = self.inner.log.clone();
        // Closing panics only if the log has already reported a failure.
        let _ = run_blocking(move || log.close()).await;
    }
}

fn settings(config: &Config) -> Result<openraft::Config, OpenError> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let settings = openraft::Config {
        cluster_name: "remora".to_owned(),
        heartbeat_interval: ms(config.heartbeat),
        election_timeout_min: ms(config.election_min),
        election_timeout_max: ms(config.election_max),
        enable_pre_vote: Some(true),
        // `run_elections` starts the elections, with longer turns in each round. On a disk that is
        // slower than an election timeout, openraft's own elections would interrupt each other
        // forever.
        enable_elect: false,
        // Check quorum: a leader that still reaches its followers, but gets no responses, would
        // keep them from electing another one. Once no quorum answers it, it stays silent for long
        // enough for an election. It keeps its vote, so a short break costs no election.
        quorum_loss_probe_interval: Some(ms(config.election_max * 2)),
        // If a leader's disk has lost entries that followers have, the leader could write other
        // entries in their place. So it must not continue to lead in the same term after a restart.
        enable_leader_restore: Some(false),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.sizes.keep_entries,
        max_append_entries: Some(limits::BATCH_COMMANDS as u64),
        ..openraft::Config::default()
    };
    settings.validate().map_err(|error| OpenError::Raft(error.to_string()))
}

fn stopped(fatal: Fatal<Types>) -> MembershipError {
    MembershipError::Stopped(fatal.to_string())
}

fn replace_voters(voters: BTreeSet<NodeId>) -> ChangeMembers<u64, EmptyNode> {
    ChangeMembers::ReplaceAllVoters(voters.into_iter().map(|id| id.0).collect())
}
