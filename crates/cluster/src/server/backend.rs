//! The backend of a server: uses the local Raft on the leader, and otherwise forwards to the
//! leader.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use remora_access::InitialAccess;
use remora_identity::{LocalMember, SealingKey};
use remora_lifecycle::TaskContext;
use remora_model::{NodeId, Role, ServerFault};
use remora_raft::RaftHandle;
use remora_replica::Replica;
use remora_rpc::{ConnectionPool, NotHandled};
use remora_state::{Command, CommandRejected, Proposal, SnapshotScope};
use remora_telemetry::{Metrics, Reading, Value};

use super::authenticator::Authenticator;
use super::health::ServerProbes;
use super::leader::expiry_loop::LeaderTasks;
use super::liveness::PeerContacts;
use super::own_node;
use super::problem_reports::ProblemReports;
use super::refused_joins::RefusedJoins;
use super::surveys::Surveys;
use crate::membership::credentials::AgentCredentials;
use crate::peer::addresses::{PeerAddresses, has_room};
use crate::peer::config::Config;
use crate::peer::error::ProposeError;
use crate::peer::messages::health::{ServerReport, SharedSettings};
use crate::peer::messages::{Forwarding, Heartbeat, PeerInfo, ReadIndex, ReadIndexUnavailable};
use crate::peer::read_batch::ReadBatcher;
use crate::peer::read_index_batch::{Overlap, ReadIndexBatcher, Urgency, route_through};
use crate::peer::retry::{DEPOSED_LEADER_GRACE, LeaderClient, ProposeAttempt};
use crate::peer::status::{ClusterStatus, LEADERLESS, RaftRole};
use crate::peer::{calls, raft_transport};
use crate::replication::messages::SourceStatus;

/// Timeout of a proposal that was forwarded to the leader. It is longer than the leader's own
/// timeout for the log.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one read-index request: three round trips between servers that are far apart.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);

/// The backend of an agent that holds the Raft log.
pub struct Server {
    pub me: LocalMember,
    pub raft: RaftHandle,
    pub replica: Replica,
    /// A view of this server's node, which is replicated only while `replica` is behind.
    pub(super) own_node: Replica,
    /// Set while that view does not fit into this server's memory.
    pub(super) is_view_too_large: AtomicBool,
    /// It lacks the memory or the disk to follow the others. Sampled, because every request asks.
    pub(super) has_stopped_applying: AtomicBool,
    /// Notified at each sample that finds a [`Server::deputy`].
    pub deputy_found: Notify,
    pub peer_addresses: Arc<PeerAddresses>,
    pub pool: ConnectionPool,
    pub leader_tasks: LeaderTasks,
    pub authenticator: Authenticator,
    /// The credentials in this server's config, if it has any.
    pub initial_access: Option<InitialAccess>,
    pub credentials: Arc<AgentCredentials>,
    backup_key: Option<Arc<SealingKey>>,
    pub settings: SharedSettings,
    pub contacts: PeerContacts,
    pub probes: Mutex<ServerProbes>,
    pub problem_reports: Mutex<ProblemReports>,
    pub surveys: Surveys,
    pub refused_joins: Mutex<RefusedJoins>,
    pub log_deleted: Gauge,
    /// See [`Cluster::may_be_updating`](crate::Cluster::may_be_updating).
    pub may_be_updating: bool,
    /// True if this server's pod has the revision with which it stopped.
    pub has_kept_revision: bool,
    pub read_batcher: ReadBatcher,
    /// Constant part of the answer to `Hello`. The method `peer_info` adds the rest.
    peer_info: PeerInfo,
    /// When each server last sent a Raft message.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    read_index_batcher: ReadIndexBatcher,
    /// True if servers are missing, as the leader last reported. `None` before its first report.
    needs_servers: Mutex<Option<bool>>,
    since: Instant,
}

/// The arguments of [`Server::start`].
pub struct ServerParts {
    pub me: LocalMember,
    pub raft: RaftHandle,
    pub replica: Replica,
    pub peer_addresses: Arc<PeerAddresses>,
    pub pool: ConnectionPool,
    pub peer_info: PeerInfo,
    pub authenticator: Authenticator,
    pub initial_access: Option<InitialAccess>,
    pub may_be_updating: bool,
    pub has_kept_revision: bool,
    pub credentials: Arc<AgentCredentials>,
}

impl Server {
    pub fn start(
        parts: ServerParts,
        config: &Config,
        metrics: &Metrics,
        context: &TaskContext,
    ) -> Arc<Server> {
        let ServerParts { me, raft, replica, .. } = parts;
        let peer_info = PeerInfo { cluster: me.cluster, id: me.node, ..parts.peer_info };
        let max_pause = config.timings.max_expiry_pause;
        let leader_tasks = LeaderTasks::new(raft.clone(), replica.clone(), max_pause, metrics);
        let (view_writer, own_node) = remora_replica::new(SnapshotScope::Shared);
        let server = Arc::new_cyclic(|server| Server {
            read_index_batcher: ReadIndexBatcher::start(
                context,
                route_through(server.clone(), Server::confirm_once),
                Overlap::Never,
            ),
            read_batcher: ReadBatcher::start(context, server.clone(), replica.clone()),
            me,
            raft,
            replica,
            own_node,
            is_view_too_large: AtomicBool::new(false),
            has_stopped_applying: AtomicBool::new(false),
            deputy_found: Notify::new(),
            peer_addresses: parts.peer_addresses,
            pool: parts.pool,
            leader_tasks,
            authenticator: parts.authenticator,
            initial_access: parts.initial_access,
            credentials: parts.credentials,
            backup_key: config.backup_key.clone(),
            settings: config.shared_settings.clone(),
            contacts: PeerContacts::default(),
            probes: Mutex::default(),
            problem_reports: Mutex::default(),
            surveys: Surveys::default(),
            refused_joins: Mutex::default(),
            log_deleted: metrics
                .gauge("raft_log_deleted", "1 while files of this server's log are missing"),
            may_be_updating: parts.may_be_updating,
            has_kept_revision: parts.has_kept_revision,
            peer_info,
            heard: Mutex::default(),
            needs_servers: Mutex::default(),
            since: Instant::now(),
        });
        context.spawn_until_shutdown("own node", own_node::run(server.clone(), view_writer));
        let weak = Arc::downgrade(&server);
        metrics
            .read_unprefixed(move || weak.upgrade().iter().map(|it| it.leader_reading()).collect());
        server
    }

    /// Raft's own role would stay that of a leader on a server that has not heard of its successor.
    fn leader_reading(&self) -> Reading {
        let leads = self.cluster_status().raft == Some(RaftRole::Leader);
        let help = "1 while this server is the leader";
        Reading { name: "remora_raft_leader", help, value: Value::Gauge(leads.into()) }
    }

    /// Returns the encrypted certificate authority that backups get. Empty without a key for it.
    pub fn sealed_authority(&self) -> Bytes {
        let (Some(key), Some(authority)) = (&self.backup_key, self.credentials.authority()) else {
            return Bytes::new();
        };
        // `snapshot save` reports a backup that lacks the authority.
        let sealed = authority.to_bundle().and_then(|bundle| key.seal_deterministic(&bundle));
        sealed.unwrap_or_default().into()
    }

    /// Returns a member's name for a message, or its id if it is unknown.
    pub fn name_of(&self, id: NodeId) -> String {
        self.replica.snapshot().member(id).map_or(id.to_string(), |member| member.name.to_string())
    }

    pub fn id(&self) -> NodeId {
        self.me.node
    }

    pub fn peer_info(&self) -> PeerInfo {
        let others = self.peer_addresses.others(self.me.node);
        PeerInfo { wants_servers: self.wants_servers(), others, ..self.peer_info.clone() }
    }

    /// Returns this server's report on itself, for the other servers.
    pub fn report(&self) -> ServerReport {
        let status = self.raft.status();
        let last_contact = self.since_leader_contact(&status).filter(|_| status.leader.is_some());
        let (probes, now) = (self.probes.lock(), Instant::now());
        let (unreachable, blocked, silent) =
            (probes.unreachable(now), probes.blocked(), probes.silent(now));
        drop(probes);
        ServerReport {
            durable: self.raft.last_durable(),
            storage_fault: self.storage_fault(),
            leader: status.leader.map(|leader| (status.term, leader)),
            last_contact: last_contact.unwrap_or(self.raft.silence().min(self.since.elapsed())),
            unreachable,
            paused_expiries: self.leader_tasks.paused_expiries(),
            uptime: self.since.elapsed(),
            blocked,
            silent,
            settings: self.settings.clone(),
        }
    }

    /// Returns why this server cannot store entries, on its disk or in its memory.
    pub fn storage_fault(&self) -> Option<ServerFault> {
        let is_hung = self.raft.disk_hung_for().map(|_| ServerFault::DiskHung);
        let is_deleted = (self.log_deleted.get() > 0).then_some(ServerFault::LogDeleted);
        let is_full = self.raft.is_full().then_some(ServerFault::DiskFull);
        let lacks_memory = self.raft.is_memory_full().then_some(ServerFault::MemoryFull);
        is_hung.or(is_full).or(is_deleted).or(lacks_memory)
    }

    /// Returns whether the cluster needs more servers. Only the leader knows which servers are up.
    /// Without a report from the leader, this server counts the members.
    fn wants_servers(&self) -> bool {
        let reported = *self.needs_servers.lock();
        reported.unwrap_or_else(|| self.are_too_few(self.replica.snapshot().servers().count()))
    }

    fn are_too_few(&self, servers: usize) -> bool {
        let state = self.replica.snapshot();
        let settings = &state.identity().settings;
        servers < (settings.voters + settings.standbys) as usize
    }

    /// Records the leader's last count of the servers that are not dead, this one included.
    pub fn record_live_servers(&self, servers: usize) {
        *self.needs_servers.lock() = Some(self.are_too_few(servers));
    }

    /// Records the address that a server of this cluster has announced for itself.
    pub fn record_peer(&self, other: &PeerInfo) {
        if other.cluster == self.me.cluster && other.id != self.me.node {
            self.peer_addresses.record(other.id, other.addr, true);
            if self.raft.status().leader == Some(other.id) {
                *self.needs_servers.lock() = Some(other.wants_servers);
            }
        }
    }

    /// Records the addresses that a peer knows of other servers. They are worth a try while no
    /// leader is known.
    pub fn record_others(&self, from: &PeerInfo) {
        if from.cluster == self.me.cluster {
            for (id, addr) in from.others.iter().filter(|(id, _)| *id != self.me.node) {
                self.peer_addresses.record(*id, *addr, false);
            }
        }
    }

    /// Handles a Raft message. The returned future must be polled before the next message is
    /// handled.
    pub fn take(
        &self,
        caller: NodeId,
        body: Bytes,
    ) -> Result<impl Future<Output = Bytes> + Send + use<>, NotHandled> {
        let (from, message) = raft_transport::open(body, self.me.cluster, self.me.node)?;
        if from != caller {
            return Err(NotHandled(format!(
                "server {caller} sent a message in the name of server {from}"
            )));
        }
        let mut heard = self.heard.lock();
        if has_room(&mut heard, from, &self.replica) {
            heard.insert(from, Instant::now());
        }
        drop(heard);
        Ok(self.raft.handle(&message))
    }

    pub(super) async fn propose_here(&self, command: &Command) -> ProposeAttempt {
        let state = self.replica.snapshot();
        if !command.is_bootstrap() && !state.is_bootstrapped() {
            return ProposeAttempt::NotYet;
        }
        let current = state.identity().level;
        if command.min_level() > current {
            let refusal = CommandRejected::Level { asked: command.min_level(), current };
            return ProposeAttempt::Failed(ProposeError::Outdated(refusal.to_string()));
        }
        let is_unprivileged = state.is_unprivileged(command);
        // A waiting proposal must not keep an old state in memory.
        drop(state);
        // In the log, a command that changes nothing costs as much as any other.
        if is_unprivileged {
            let Ok(state) = Box::pin(self.read_batcher.read()).await else {
                return ProposeAttempt::NotYet;
            };
            let proposal = Proposal { stamp: state.stamp(), command: command.clone() };
            let (outcome, changes) = state.apply(state.applied(), &proposal);
            if changes.rows.is_empty() {
                return ProposeAttempt::Done(outcome.into(), state.applied().index);
            }
        }
        match self.raft.propose(command).await {
            Ok((effect, at)) => ProposeAttempt::Done(effect, at.index),
            Err(ProposeError::NoLeader) => ProposeAttempt::NotYet,
            Err(error) => ProposeAttempt::Failed(error),
        }
    }

    /// Returns the leader that gets this server's requests. Raft does not learn of a new leader
    /// that cannot connect to this server, or while the disk hangs. The heartbeats of this server's
    /// node must reach that leader nevertheless.
    pub fn leader(&self, status: &remora_raft::Status) -> Option<NodeId> {
        self.probes.lock().leader_after(status.term).or(status.leader)
    }

    /// Like [`Server::leader`], or else the leader of this server's term that only others know. A
    /// server that accepts no connection learns a term from the replies to its votes, but no leader.
    pub(super) fn reported_leader(&self) -> Option<NodeId> {
        let status = self.raft.status();
        let reported = self.probes.lock().leader_after(status.term.saturating_sub(1));
        self.leader(&status).or(reported)
    }

    /// Returns once requests go to another leader, or Raft has ended.
    async fn until_replaced(&self, leader: NodeId) {
        let mut status = self.raft.watch_status();
        let _ = status.wait_for(|now| self.leader(now).is_some_and(|now| now != leader)).await;
    }

    fn note_answer<T, E>(&self, leader: NodeId, answer: Result<T, E>) -> Result<T, E> {
        answer.inspect(|_| self.probes.lock().record_traffic(leader, Instant::now()))
    }

    /// Forwards a proposal to the leader. Sends it at most once.
    async fn forward(&self, leader: NodeId, command: &Command) -> ProposeAttempt {
        let Some(addr) = self.peer_addresses.addr(leader) else { return ProposeAttempt::NotYet };
        let answer = calls::propose(command.clone(), Forwarding::Leader).send_traced(
            &self.pool,
            addr,
            FORWARD_TIMEOUT,
        );
        let deposed = async {
            self.until_replaced(leader).await;
            sleep(DEPOSED_LEADER_GRACE).await;
        };
        tokio::select! {
            answer = answer => self.note_answer(leader, answer).unwrap_or_else(ProposeAttempt::from),
            () = deposed => ProposeAttempt::Failed(ProposeError::Unknown(format!(
                "server {} lost the leadership before it responded",
                self.name_of(leader)
            ))),
        }
    }

    pub(super) async fn confirm_here(
        &self,
        heartbeats: Vec<Heartbeat>,
    ) -> Result<ReadIndex, ReadIndexUnavailable> {
        let index = self.raft.read_index().await.map_err(|error| match error {
            remora_raft::ReadIndexError::NoQuorum => ReadIndexUnavailable::NoQuorum,
            remora_raft::ReadIndexError::NotLeader { .. }
            | remora_raft::ReadIndexError::Stopped(_) => ReadIndexUnavailable::NotYet,
        })?;
        let verdicts = if heartbeats.is_empty() {
            Vec::new()
        } else {
            self.leader_tasks.renew(&heartbeats).await.ok_or(ReadIndexUnavailable::NotYet)?
        };
        Ok(ReadIndex { index, verdicts })
    }

    async fn confirm_once(
        self: Arc<Self>,
        heartbeats: Vec<Heartbeat>,
    ) -> Result<ReadIndex, ReadIndexUnavailable> {
        let leader = self.leader(&self.raft.status());
        let leader = leader.ok_or(ReadIndexUnavailable::NotYet)?;
        if leader == self.me.node {
            return self.confirm_here(heartbeats).await;
        }
        let addr = self.peer_addresses.addr(leader).ok_or(ReadIndexUnavailable::NotYet)?;
        let answer = calls::read_index(heartbeats, Forwarding::Leader).send_traced(
            &self.pool,
            addr,
            READ_INDEX_TIMEOUT,
        );
        tokio::select! {
            answer = answer => {
                self.note_answer(leader, answer).unwrap_or(Err(ReadIndexUnavailable::NotYet))
            }
            () = self.until_replaced(leader) => Err(ReadIndexUnavailable::NotYet),
        }
    }

    pub(super) async fn confirm_with(
        &self,
        heartbeats: Vec<Heartbeat>,
        urgency: Urgency,
    ) -> Result<ReadIndex, ReadIndexUnavailable> {
        // Raft on the leader batches reads by itself.
        if heartbeats.is_empty() && self.raft.status().leads() {
            return self.confirm_here(heartbeats).await;
        }
        self.read_index_batcher.ask(heartbeats, urgency).await
    }

    /// Returns the time since the leader was last heard from, or any server if there is no leader.
    /// On the leader itself, a quorum counts. Returns `None` if there was no message since the
    /// start: the leader that Raft remembers from before may be gone. A leader that this server
    /// hears is of no use to its clients while it cannot call that leader, or cannot store what is
    /// committed, so those times count too.
    fn since_leader_contact(&self, status: &remora_raft::Status) -> Option<Duration> {
        if status.leader == Some(self.me.node) {
            return Some(reported_silence(status.quorum_silence(Instant::now())));
        }
        let lag = self.raft.behind_since().map_or(Duration::ZERO, |since| since.elapsed());
        let Some(leader) = status.leader else {
            return self.heard.lock().values().max().map(|heard| heard.elapsed().max(lag));
        };
        let heard = self.heard.lock().get(&leader)?.elapsed();
        let unanswered = self.probes.lock().leader_silence(leader, Instant::now());
        Some(heard.max(reported_silence(unanswered)).max(lag))
    }

    /// Returns whether this server has long lacked a committed entry. Other agents then have a
    /// newer state, so it declines their requests that depend on its own, also without a quorum.
    pub fn is_behind(&self) -> bool {
        self.raft.behind_since().is_some()
    }

    pub fn is_synced(&self) -> bool {
        self.raft.status().synced && self.replica.snapshot().is_bootstrapped()
    }

    /// Waits until the server has caught up with a leader. Returns false if Raft ended before.
    pub async fn until_synced(&self) -> bool {
        let mut status = self.raft.watch_status();
        let mut applied = self.replica.applied();
        while !self.is_synced() {
            let changed = tokio::select! {
                changed = status.changed() => changed.is_ok(),
                changed = applied.changed() => changed.is_ok(),
            };
            if !changed {
                return false;
            }
        }
        true
    }

    pub fn cluster_status(&self) -> ClusterStatus {
        let status = self.raft.status();
        let heard = self.since_leader_contact(&status);
        let leader = status.leader.filter(|_| heard.is_some_and(|ago| ago < LEADERLESS));
        let role = match status.role {
            // Raft keeps that role without a quorum, and while a hung disk delays the next term.
            remora_raft::Role::Leader if leader.is_some() => RaftRole::Leader,
            _ if status.settled_voters.contains(&self.me.node) => RaftRole::Voter,
            _ => RaftRole::Learner,
        };
        let leader_addr = match leader {
            Some(id) if id == self.me.node => Some(self.peer_info.addr),
            Some(id) => self.peer_addresses.addr(id),
            None => None,
        };
        ClusterStatus {
            id: self.me.node,
            role: Role::Server,
            raft: Some(role),
            leader,
            leader_addr,
            term: status.term,
            committed: status.committed.map_or(0, |committed| committed.index),
            voters: status.settled_voters.clone(),
            membership: self.raft.membership(),
            synced: self.is_synced(),
            last_contact: heard.unwrap_or_else(|| self.since.elapsed()),
            upstream: None,
        }
    }

    /// Returns the status that edges and relays receive several times a second.
    pub fn source_status(&self) -> SourceStatus {
        let cluster_status = self.cluster_status();
        SourceStatus {
            id: cluster_status.id,
            leader: cluster_status.leader,
            term: cluster_status.term,
            voters: cluster_status.voters,
            // The state of a server with a hung disk falls behind, so its receivers should leave.
            last_contact: self.raft.disk_hung_for().unwrap_or(cluster_status.last_contact),
            applied: self.replica.snapshot().applied(),
            path: Vec::new(),
            surveys: self.surveys.open.current(),
            is_slow: self.raft.is_disk_slow(),
            bypass_age: None,
        }
    }
}

impl LeaderClient for Server {
    async fn propose(&self, command: &Command) -> ProposeAttempt {
        let leader = self.leader(&self.raft.status());
        match leader {
            Some(leader) if leader == self.me.node => self.propose_here(command).await,
            // Boxed, so that proposals on the leader don't carry the memory of this future.
            Some(leader) => Box::pin(self.forward(leader, command)).await,
            None => ProposeAttempt::NotYet,
        }
    }

    async fn confirm(&self, heartbeats: Vec<Heartbeat>) -> Result<ReadIndex, ReadIndexUnavailable> {
        let urgency = Urgency::of(&heartbeats);
        self.confirm_with(heartbeats, urgency).await
    }

    fn leader_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut status = self.raft.watch_status();
        let before = status.get().leader;
        async move {
            let other = |now: &remora_raft::Status| now.leader.is_some() && now.leader != before;
            if status.wait_for(other).await.is_err() {
                // Raft has ended: there will be no new leader.
                pending().await
            }
        }
    }
}

/// Returns how long a quorum has been silent, or zero if that is too short to doubt the leader.
pub fn reported_silence(silence: Duration) -> Duration {
    if silence > LEADERLESS { silence } else { Duration::ZERO }
}
