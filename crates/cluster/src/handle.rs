//! The handle through which the frontends use the cluster.
//!
//! Methods that call other agents return boxed futures: each crate that awaits an `async fn` compiles
//! its own copy of it, with the connections and codecs that it uses.

pub mod acl_bootstrap;
mod admin;
pub mod audit;
mod audit_targets;
mod authenticate;
pub mod backup_file;
pub mod client_forwarding;
mod contact;
pub mod etcd_trailer;
pub mod event_log;
mod export;
pub(crate) mod import;
mod liveness;
mod name_claim;
mod own_node;
mod own_tokens;
mod permissions;
pub mod probe;
mod proposal_metrics;
pub mod restore;
mod revocation;
pub(crate) mod rotation;
mod server_stability;
pub(crate) mod shared_settings;
mod staged_upload;
pub mod survey;
pub mod unprivileged;
pub mod uploaded_backup;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use remora_http::AuditEntry;
use remora_model::{LeaseId, NodeId, NodeName, Position, Revision, SessionId, limits};
use remora_net::PeerNetwork;
use remora_replica::{Replica, Watch};
use remora_rpc::ConnectionPool;
use remora_state::{Command, CommandRejected, HistoryPage, HistoryQuery, Outcome, State, Topic};
use remora_telemetry::Metrics;

use crate::backend::operations::Operations;
use crate::backend::{BackendSlot, Phase};
use crate::dispatch::handler::PeerService;
use crate::edge::history;
use crate::membership::credentials::AgentCredentials;
use crate::membership::join_command::JOIN_COMMAND_PREFIX;
use crate::membership::login::AuthenticatedCaller;
use crate::membership::password_hasher::PasswordHasher;
use crate::membership::token_cache::TokenCache;
use crate::peer::config::Config;
use crate::peer::error::{ProposeError, ReadError};
use crate::peer::messages::Heartbeat;
use crate::peer::messages::health::SharedSettings;
use crate::peer::own_tokens::OwnTokens;
use crate::peer::status::{CatalogAge, ClusterStatus, HeaderInfo, TtlStatus};
use proposal_metrics::ProposalMetrics;
use server_stability::ServerStability;

/// How fresh the result of a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Includes at least everything that was acknowledged to any client before the call (a read
    /// index).
    Linearizable,
    /// The state that this agent has, which may be stale.
    Local,
}

/// The subject whose TTL a heartbeat renews.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeepAlive {
    /// This agent's own presence.
    Presence,
    Lease(LeaseId),
    /// A session with a TTL. Others need no heartbeats.
    Session(SessionId),
}

/// Handle of the cluster for all frontends. Clones are cheap.
#[derive(Clone)]
pub struct Cluster {
    name: NodeName,
    datacenter: remora_state::OwnDatacenter,
    /// The names and addresses in `cluster.join`. Its commands are left out: they may not exist on
    /// another host, and their arguments may have credentials.
    pub join: Arc<[String]>,
    /// This agent's URLs in etcd's member list.
    pub client_urls: Arc<[String]>,
    /// The settings on which agents must agree, as this agent has read them at its start.
    pub shared_settings: Arc<SharedSettings>,
    /// True if this agent, as a server, adds the agents' CA to its backups.
    pub has_backup_key: bool,
    pub(crate) replica: Replica,
    pub(crate) backend_slot: Arc<BackendSlot>,
    pub(crate) peer_service: Arc<PeerService>,
    /// `None` if this agent has no network, as in the tests of other crates.
    pool: Option<ConnectionPool>,
    pub(crate) agent_credentials: Arc<AgentCredentials>,
    pub(crate) token_cache: Arc<TokenCache>,
    pub(crate) password_hasher: Arc<PasswordHasher>,
    own: OwnTokens,
    server_stability: Arc<ServerStability>,
    proposal_metrics: Arc<ProposalMetrics>,
    /// Published from the first wait for the loss of the leader on.
    has_leader: Arc<OnceLock<watch::Receiver<bool>>>,
    /// See [`uploaded_backup::UploadedBackup::turn`].
    upload_turn: Arc<Mutex<()>>,
}

impl Cluster {
    /// Creates the handle of an agent whose phase is in the slot of `peer_service`.
    pub(crate) fn new(
        config: &Config,
        replica: Replica,
        peer_service: Arc<PeerService>,
        pool: Option<ConnectionPool>,
        agent_credentials: Arc<AgentCredentials>,
        metrics: &Metrics,
    ) -> Cluster {
        Cluster {
            name: config.name.clone(),
            datacenter: config.datacenter.clone(),
            join: config
                .join
                .iter()
                .filter(|it| !it.starts_with(JOIN_COMMAND_PREFIX))
                .cloned()
                .collect(),
            client_urls: config.client_urls.as_slice().into(),
            shared_settings: Arc::new(config.shared_settings.clone()),
            has_backup_key: config.backup_key.is_some(),
            replica,
            backend_slot: peer_service.backend_slot.clone(),
            peer_service,
            pool,
            agent_credentials,
            token_cache: Arc::default(),
            password_hasher: Arc::default(),
            own: config.own.clone(),
            server_stability: Arc::new(ServerStability::new(SystemTime::now())),
            proposal_metrics: Arc::new(ProposalMetrics::register(metrics)),
            has_leader: Arc::default(),
            upload_turn: Arc::default(),
        }
    }

    pub(crate) fn network(&self) -> Option<&Arc<dyn PeerNetwork>> {
        self.pool.as_ref().map(ConnectionPool::network)
    }

    /// Returns the name of this agent's node.
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the name of this agent's datacenter. Before the first sync, it may be only the default.
    pub fn datacenter(&self) -> &str {
        self.datacenter.known().unwrap_or_else(|| self.datacenter.get(&self.lookup_snapshot()))
    }

    /// Returns the state that this agent has right now, however stale. Never waits.
    pub fn snapshot(&self) -> Arc<State> {
        self.replica.client_snapshot()
    }

    /// Returns the state for templates. It lags shortly after a recovery.
    pub fn template_snapshot(&self) -> Arc<State> {
        self.replica.template_snapshot()
    }

    /// Returns the position of [`Cluster::template_snapshot`]. A subscription that has not been woken
    /// is unaffected by all writes up to it.
    pub fn template_position(&self) -> Position {
        self.replica.template_position()
    }

    /// Returns the state for DNS and upstreams: that of templates, or else the last catalog that
    /// this agent had. It has a catalog once [`Cluster::catalog_age`] says so.
    pub fn lookup_snapshot(&self) -> Arc<State> {
        self.replica.lookup_snapshot()
    }

    /// Returns how fresh the catalog of DNS and upstreams is, or `None` if they have none.
    pub fn catalog_age(&self) -> Option<CatalogAge> {
        if let Some(age) = self.replica.last_catalog_age() {
            return Some(CatalogAge::Last(age));
        }
        let status = self.cluster_status();
        // A server's state may be older than what it has served before, until it has synced.
        let is_usable = status.synced || status.role.follows();
        let age =
            status.last_contact.min(self.replica.newer_catalog_age().unwrap_or(Duration::MAX));
        (is_usable && self.lookup_snapshot().has_catalog()).then_some(CatalogAge::Replicated(age))
    }

    /// Like [`Cluster::read`], for a request about keys, leases or sessions that was not forwarded.
    pub async fn read_keys(&self, consistency: Consistency) -> Result<Arc<State>, ReadError> {
        let state = self.read(consistency).await?;
        ReadError::require_all_keys(&state)?;
        Ok(state)
    }

    /// Returns the state at the requested consistency. Waits up to `limits::LEADER_TIMEOUT` for a
    /// leader.
    pub async fn read(&self, consistency: Consistency) -> Result<Arc<State>, ReadError> {
        let backend = match (self.backend_slot.phase(), consistency) {
            (Phase::Serving(backend), _) => backend,
            // The leader may have stopped waiting already, and then confirms the read.
            (Phase::WaitingForVoters(server), Consistency::Linearizable) => {
                let state = Box::pin(server.read()).await?;
                return if state.is_bootstrapped() { Ok(state) } else { Err(ReadError::NotSynced) };
            }
            _ => return Err(ReadError::NotSynced),
        };
        if let Some(why) = backend.edge().and_then(|edge| edge.outdated()) {
            return Err(ReadError::Outdated(why));
        }
        match consistency {
            Consistency::Linearizable => backend.read().await,
            Consistency::Local if self.has_state() => Ok(self.snapshot()),
            Consistency::Local => Err(ReadError::NotSynced),
        }
    }

    /// Returns this agent's state once it has synced. An older state may lack the rules that forbid
    /// a request. Waits up to `limits::LEADER_TIMEOUT` if the agent has joined.
    ///
    /// A starting edge returns its catalog without waiting for the keys. That state is a view, like
    /// that of an edge which holds only the keys in use.
    pub async fn synced(&self) -> Result<Arc<State>, ReadError> {
        match (self.read(Consistency::Local).await, self.backend_slot.backend()) {
            (Err(ReadError::NotSynced), Some(backend)) => {
                // The next read tells whether it was in time.
                let _ = timeout(limits::LEADER_TIMEOUT, backend.until_has_state()).await;
                self.read(Consistency::Local).await
            }
            (known, _) => known,
        }
    }

    /// Returns whether this is a starting edge that has the catalog, and whose keys are on their way.
    pub fn awaits_keys(&self) -> bool {
        self.backend_slot.edge().is_some_and(|edge| edge.has_catalog_first())
    }

    /// Waits up to `limits::LEADER_TIMEOUT` for keys that are on their way. For a request about keys
    /// that cannot be forwarded.
    pub async fn wait_for_keys(&self) -> Result<(), ReadError> {
        self.synced().await?;
        if self.awaits_keys() {
            let arrived = timeout(limits::LEADER_TIMEOUT, self.until_synced()).boxed().await;
            arrived.map_err(|_| ReadError::NotSynced)?;
        }
        Ok(())
    }

    /// Like `is_synced`, but the keys of a starting edge may still be missing.
    fn has_state(&self) -> bool {
        self.backend_slot.with_backend(|backend| backend.has_state()).unwrap_or(false)
    }

    fn is_synced(&self) -> bool {
        self.backend_slot.with_backend(|backend| backend.is_synced()).unwrap_or(false)
    }

    /// Reads past revisions. An agent without a history asks a server, for up to
    /// `limits::LEADER_TIMEOUT`. The server has applied at least as much of the log as this agent.
    pub async fn read_history(&self, query: &HistoryQuery) -> Result<HistoryPage, ReadError> {
        match self.backend_slot.edge() {
            Some(edge) => history::read(&edge, query).await,
            None => {
                let state = self.snapshot();
                ReadError::require_all_keys(&state)?;
                Ok(state.read_history(query))
            }
        }
    }

    /// Has the leader log and apply a command. When it returns, the outcome is visible in
    /// `snapshot` of this agent. Waits up to `limits::LEADER_TIMEOUT` for a leader. A command that
    /// may have been applied is not retried: its outcome is `ProposeError::Unknown`.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        Ok(self.apply(command).await?.0)
    }

    /// Proposes a command for a caller. Permissions are checked when the command is applied.
    pub async fn propose_for(
        &self,
        requester: &AuthenticatedCaller,
        command: Command,
    ) -> Result<Outcome, ProposeError> {
        Ok(self.apply_for(requester, command).await?.0)
    }

    /// Like [`Cluster::propose_for`], but also returns the key space's revision right after the
    /// command. Concurrent writes of other clients are not included.
    pub async fn apply_for(
        &self,
        requester: &AuthenticatedCaller,
        command: Command,
    ) -> Result<(Outcome, Revision), ProposeError> {
        self.audit_command(&command);
        let applied = self.apply(requester.on_behalf(command)).await?;
        if matches!(applied.0, Outcome::Refused(CommandRejected::Denied(_))) {
            AuditEntry::record(AuditEntry::deny);
        }
        Ok(applied)
    }

    /// Like `propose`, and also returns the key space's revision right after the command.
    async fn apply(&self, command: Command) -> Result<(Outcome, Revision), ProposeError> {
        let backend = self.backend_slot.backend();
        let proposal = match &backend {
            Some(backend) => backend.apply(command),
            None => std::future::ready(Err(ProposeError::NotSynced)).boxed(),
        };
        self.proposal_metrics.measure(proposal).await
    }

    /// Waits until all that this agent has applied has reached the other agents: every server and
    /// relay has applied it, and has sent it to the agents that replicate from it. Returns false if
    /// one of them does not confirm that in time.
    pub async fn reached_all(&self) -> bool {
        let Some(backend) = self.backend_slot.backend() else { return false };
        let index = self.own_node_snapshot().applied().index;
        backend.is_sent_everywhere(index).await
    }

    /// Sends a heartbeat to the leader. Idempotent, and never logged.
    pub async fn keep_alive(&self, subject: KeepAlive) -> Result<TtlStatus, ReadError> {
        let backend = self.backend_slot.backend().ok_or(ReadError::NotSynced)?;
        let heartbeat = match subject {
            KeepAlive::Presence => Heartbeat::Presence(backend.header_info().id),
            KeepAlive::Lease(id) => Heartbeat::Lease(id),
            KeepAlive::Session(id) => Heartbeat::Session(id),
        };
        backend.keep_alive(heartbeat).await
    }

    /// Returns the remaining TTL of a lease. Asks the leader, and renews nothing.
    pub async fn lease_left(&self, id: LeaseId) -> Result<TtlStatus, ReadError> {
        let backend = self.backend_slot.backend().ok_or(ReadError::NotSynced)?;
        backend.keep_alive(Heartbeat::LeaseLeft(id)).await
    }

    /// Subscribes to changes of the topics. Subscribe first, then read: no change is missed.
    pub fn watch(&self, topics: impl IntoIterator<Item = Topic>) -> Watch {
        self.replica.watch(topics)
    }

    /// Returns a future that ends once this agent's policies have other rules than now.
    pub fn permissions_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let (replica, mut watch) = (self.replica.clone(), self.watch([Topic::Acl]));
        let before = replica.snapshot().view().cloned();
        async move {
            while replica.snapshot().view() == before.as_ref() {
                watch.changed().await;
            }
        }
    }

    /// Returns when this agent's certificate expires, or `None` if it has none yet.
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        self.agent_credentials.ends()
    }

    /// Lets an issuer of API certificates derive its authority from the cluster's, on a server.
    pub fn share_authority(&self, issuer: &remora_identity::ApiIssuer) {
        let credentials = self.agent_credentials.clone();
        if issuer.is_derived() {
            credentials.set_derives_api_authority();
        }
        issuer.derive_from(Box::new(move || credentials.authority()));
    }

    /// Returns since when a server has been up or down without a break, but no longer than this
    /// agent has observed it.
    pub fn stable_since(&self, server: NodeId) -> SystemTime {
        self.server_stability.since(server)
    }

    /// Returns the id and the term for response headers. Cheaper than `cluster_status`.
    pub fn header_info(&self) -> HeaderInfo {
        let header_info = self.backend_slot.with_backend(|backend| backend.header_info());
        header_info.unwrap_or(HeaderInfo { id: NodeId(0), term: 0 })
    }

    /// Returns this agent's current status in the cluster.
    pub fn cluster_status(&self) -> ClusterStatus {
        self.backend_slot.cluster_status()
    }
}
