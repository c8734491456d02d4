//! Starts the backend: bootstraps, joins, or resumes after a restart.

mod bootstrap_wait;
mod follower;
mod server;
pub mod successor;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

use remora_identity::LocalMember;
use remora_lifecycle::{Backoff, Level, Shutdown, TaskContext, rng};
use remora_model::{NodeId, Role};
use remora_net::PeerListener;
use remora_raft::OpenError;
use remora_replica::{Replica, Writer};
use remora_rpc::{ConnectionPool, PeerTls, serve};
use remora_state::{Admission, SnapshotScope};
use remora_telemetry::Metrics;

use crate::backend::BackendSlot;
use crate::dispatch::authorizer::RequestAuthorizer;
use crate::dispatch::handler::{PeerService, services};
use crate::edge::passthrough::RelayedNetwork;
use crate::handle::{Cluster, event_log, rotation, shared_settings};
use crate::membership::bootstrap_expect::{BootstrapDecision, Discovered, advice, decide};
use crate::membership::cert_renewal::CertRenewal;
use crate::membership::credentials::{AgentCredentials, NEEDS_OFFLINE_TOKEN};
use crate::membership::damaged_log::wait_for_quorum;
use crate::membership::discovery::discover;
use crate::membership::identity_store::IdentityStore;
use crate::membership::join_client::{JoinRejection, join_any};
use crate::membership::join_command::with_join_commands;
use crate::membership::join_log::{JoinFailures, resumed};
use crate::membership::server_copy::CopyCheck;
use crate::peer::config::{Config, ConfiguredRole};
use crate::peer::error::ClusterError;
use crate::peer::messages::PeerInfo;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::join::BootstrapCandidate;
use crate::peer::status::SUBJECT;
use crate::replication::receiver_memory::ReceiverMemory;

/// Starts the backend. Returns at once if other agents have to be asked first. Until they
/// have answered, the handle reports that it has not synced.
///
/// Boxed, because the caller of an `async fn` would compile its own copy of Raft and all tasks.
pub fn start(
    mut config: Config,
    context: TaskContext,
    metrics: &Metrics,
) -> BoxFuture<'_, Result<Cluster, ClusterError>> {
    Box::pin(async move {
        config.check()?;
        let network = config.environment.network.clone();
        config.environment.network = with_join_commands(network, &config.join, &context);
        let identity_store = IdentityStore::load(&config, &context.status_board)?;
        let (writer, replica) = remora_replica::new(SnapshotScope::Server);
        let agent_credentials =
            AgentCredentials::load(&config, identity_store.clone(), replica.clone())?;
        if let Some(store) = identity_store.as_ref().filter(|_| !config.may_serve()) {
            // All servers that the config lists may have been replaced.
            let mut peers = store.peers();
            peers.retain(|peer| !config.join.contains(peer));
            config.join.extend(peers);
        }
        let listener = bind(&mut config)?;
        // Another process may be using the configured port of an agent that does not listen.
        let port = if listener.is_some() { config.advertise.port() } else { 0 };
        let peer_info =
            PeerInfo::without_cluster(rng::random(), SocketAddr::new(config.advertise.ip(), port));
        let backend_slot = Arc::new(BackendSlot::new(&config));
        let closing = Shutdown::default();
        let tls = PeerTls::new(agent_credentials.clone());
        let network = config.environment.network.clone();
        let direct = ConnectionPool::new(&context.tasks, &closing, network, &tls);
        // Weak, because the backend owns the pool.
        let slot = Arc::downgrade(&backend_slot);
        let pool = RelayedNetwork::over(direct, move || slot.upgrade()?.edge()?.selector.relay());
        let peer_service = Arc::new(PeerService::new(backend_slot.clone(), peer_info));
        let cluster = Cluster::new(
            &config,
            replica.clone(),
            peer_service.clone(),
            Some(pool.clone()),
            agent_credentials.clone(),
            metrics,
        );
        event_log::watch(&cluster, &context);
        let comparison = shared_settings::compare(
            cluster.clone(),
            config.shared_settings.clone(),
            context.clone(),
        );
        context.spawn_until_shutdown("shared settings", comparison);
        context.spawn_until_shutdown("rotation report", rotation::report_move(cluster.clone()));
        let renewal = CertRenewal {
            agent_credentials: agent_credentials.clone(),
            pool: pool.clone(),
            replica: replica.clone(),
            token_cache: cluster.token_cache.clone(),
            join: config.join.clone(),
            context: context.clone(),
        };
        let startup = Startup {
            config,
            context,
            metrics: metrics.clone(),
            agent_credentials,
            pool,
            peer_service,
            replica,
            backend_slot,
            cluster: cluster.clone(),
            listening: closing.child(),
            closing,
        };
        if let Some(listener) = listener {
            startup.listen(listener, &tls);
        }
        let identity_store = identity_store.filter(|_| startup.config.may_serve());
        startup.resume_or_join(identity_store, writer).await?;
        renewal.spawn(metrics);
        Ok(cluster)
    })
}

/// Binds the listener for other agents, if this one may become a server or a relay. Replaces an
/// advertised port 0 by the port that was bound.
fn bind(config: &mut Config) -> Result<Option<Box<dyn PeerListener>>, ClusterError> {
    if !config.may_serve() && config.follower_role() != Role::Relay {
        return Ok(None);
    }
    let listener = config.environment.network.listen("cluster.bind", config.bind)?;
    if config.advertise.port() == 0 {
        let bound = listener
            .local_addr()
            .map_err(|source| ClusterError::File { path: PathBuf::from("cluster.bind"), source })?;
        config.advertise.set_port(bound.port());
    }
    Ok(Some(listener))
}

/// An agent that is starting, and has not taken its place in the cluster yet.
struct Startup {
    config: Config,
    context: TaskContext,
    metrics: Metrics,
    agent_credentials: Arc<AgentCredentials>,
    pool: ConnectionPool,
    peer_service: Arc<PeerService>,
    replica: Replica,
    backend_slot: Arc<BackendSlot>,
    cluster: Cluster,
    /// Begins once the server's Raft has stopped, which needs the connections until then.
    closing: Shutdown,
    /// Stops only the listener for other agents, which an edge does not need.
    listening: Shutdown,
}

/// Why a server cannot use its log, and has to join as a new member.
enum UnusableLog {
    Damaged(OpenError),
    /// The log is a copy of that of this member, which runs at this address.
    Copy(LocalMember, SocketAddr),
}

/// The result of one attempt to join or bootstrap.
enum JoinAttempt {
    /// The agent is a server, and its log is open.
    Server(LocalMember, IdentityStore, Box<remora_raft::PreparedRaft>),
    Follower(NodeId, Admission),
    /// The agent has changed its promise, and has to tell the other candidates.
    Promised,
    Failed(JoinRejection),
}

impl Startup {
    fn listen(&self, listener: Box<dyn PeerListener>, tls: &PeerTls) {
        let followers = self
            .metrics
            .gauge("cluster_followers", "Edges and relays that replicate from this agent");
        let memory = ReceiverMemory::default();
        let report = memory.clone().report(self.context.status_board.clone());
        self.context.spawn_until_shutdown("edges' memory", report);
        let authorizer = RequestAuthorizer::new(
            self.peer_service.clone(),
            self.agent_credentials.clone(),
            self.replica.clone(),
            self.config.tracer.clone(),
        );
        let services = services(Arc::new(authorizer), followers, memory);
        serve(listener, tls, services, &self.context.tasks, &self.listening);
    }

    /// Resumes the stored membership, or starts to join. Permanent errors are returned here.
    /// Everything that depends on other agents continues in the background.
    async fn resume_or_join(
        self,
        identity_store: Option<IdentityStore>,
        writer: Writer,
    ) -> Result<(), ClusterError> {
        let Some(identity_store) = identity_store else {
            return self.resume_follower_or_join(None, writer);
        };
        let alone = self.config.join.is_empty() && identity_store.loss().is_none();
        let me = match identity_store.admitted() {
            Some(me) => {
                let others = self.others(&identity_store);
                let original = self.copy_check(me).find_original(&others).await;
                if let Some(original) = original {
                    self.spawn(writer, Some(identity_store), Some(UnusableLog::Copy(me, original)));
                    return Ok(());
                }
                resumed(&self.config.name, me.node, Role::Server);
                me
            }
            None if alone => self.bootstrap(&identity_store)?,
            None => return self.resume_follower_or_join(Some(identity_store), writer),
        };
        match identity_store.open(me, &self.config).await {
            Ok(ready) => self.serve(me, identity_store, ready, writer).await,
            Err(ClusterError::Log(damage)) if damage.is_damage() => {
                if self.others(&identity_store).is_empty() {
                    let remedy = "restore a backup into an empty data_dir";
                    return Err(ClusterError::Damaged { error: damage, remedy });
                }
                if self.config.token.is_none() {
                    let remedy =
                        "specify a server's join token in cluster.token_file to join again";
                    return Err(ClusterError::Damaged { error: damage, remedy });
                }
                self.spawn(writer, Some(identity_store), Some(UnusableLog::Damaged(damage)));
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Resumes as the edge or relay that this agent was before, or else starts to join. Resuming needs
    /// no other agent, and must not wait for a task: clients may have queued at the sockets during the
    /// restart, and an agent that is still joining rejects their requests.
    fn resume_follower_or_join(
        self,
        identity_store: Option<IdentityStore>,
        writer: Writer,
    ) -> Result<(), ClusterError> {
        match self.agent_credentials.me().filter(|me| me.role == self.config.follower_role()) {
            Some(me) => {
                let admission = self.follower_admission(identity_store.as_ref())?;
                resumed(&self.config.name, me.id, me.role);
                self.follow(me.id, admission, writer);
            }
            None => self.spawn(writer, identity_store, None),
        }
        Ok(())
    }

    /// Creates the identity and the authority of a new cluster's first server.
    fn bootstrap(&self, identity_store: &IdentityStore) -> Result<LocalMember, ClusterError> {
        // After a crash, an authority without an identity would look like a lost membership.
        identity_store.write(|_| {})?;
        identity_store.bootstrap(self.agent_credentials.bootstrap()?)
    }

    /// Returns the addresses of other servers, as far as this one knows them without its log.
    fn others(&self, identity_store: &IdentityStore) -> Vec<String> {
        self.config.join.iter().cloned().chain(identity_store.peers()).collect()
    }

    fn copy_check(&self, me: LocalMember) -> CopyCheck<'_> {
        let own = self.peer_service.peer_info();
        CopyCheck { pool: &self.pool, name: &self.config.name, me, own }
    }

    fn spawn(
        self,
        writer: Writer,
        identity_store: Option<IdentityStore>,
        unusable: Option<UnusableLog>,
    ) {
        let (context, closing) = (self.context.clone(), self.closing.clone());
        context.tasks.clone().spawn("cluster arrival", async move {
            match context.shutdown.or(self.join_cluster(identity_store, writer, unusable)).await {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    tracing::error!(%error, "cannot join the cluster: the agent stops");
                    context.status_board.set(SUBJECT, Level::Failed, error.to_string());
                    context.shutdown.begin();
                    closing.begin();
                }
                None => closing.begin(),
            }
        });
    }

    async fn join_cluster(
        self,
        identity_store: Option<IdentityStore>,
        writer: Writer,
        unusable: Option<UnusableLog>,
    ) -> Result<(), ClusterError> {
        if let (Some(unusable), Some(identity_store)) = (unusable, &identity_store) {
            let others = self.others(identity_store);
            let status_board = &self.context.status_board;
            match unusable {
                UnusableLog::Damaged(damage) => {
                    let credentials = &self.agent_credentials;
                    wait_for_quorum(&self.pool, credentials, &others, status_board, &damage).await;
                    tracing::error!(%damage, "this server rejoins as a new member");
                }
                UnusableLog::Copy(me, original) => {
                    self.copy_check(me).wait_until_gone(original, &others, status_board).await;
                    tracing::warn!(%original, "the original is gone: this copy joins as a new member");
                }
            }
            identity_store.forget()?;
            self.agent_credentials.forget();
        }
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        let mut failures = JoinFailures::new(&self.context.status_board);
        // The agent was rejected as a server, and may be admitted as an edge.
        let mut rejected_as_server = false;
        loop {
            let attempt = match self.missing_token(identity_store.as_ref()) {
                Some(why) => JoinAttempt::Failed(JoinRejection::Refused(Denial::Other(why))),
                None => self.attempt(identity_store.as_ref(), &mut rejected_as_server).await?,
            };
            match attempt {
                JoinAttempt::Server(me, identity_store, ready) => {
                    failures.clear();
                    return self.serve(me, identity_store, *ready, writer).await;
                }
                JoinAttempt::Follower(id, admission) => {
                    failures.clear();
                    self.follow(id, admission, writer);
                    return Ok(());
                }
                JoinAttempt::Promised => backoff.reset(),
                JoinAttempt::Failed(why) => {
                    let delay = failures.report(&why).unwrap_or_else(|| backoff.next_delay());
                    tokio::time::sleep(delay).await;
                }
            }
        }
    }

    /// Returns the advice for a former server that cannot join again, because it has no token.
    fn missing_token(&self, identity_store: Option<&IdentityStore>) -> Option<String> {
        let loss = identity_store?.loss().filter(|_| self.config.token.is_none())?;
        Some(format!(
            "{loss}, and joining again needs a join token: `remora join-token --role server` on a \
             server prints one, and cluster.token_file specifies its file"
        ))
    }

    /// Contacts the other agents once, and takes the next possible step.
    async fn attempt(
        &self,
        identity_store: Option<&IdentityStore>,
        rejected_as_server: &mut bool,
    ) -> Result<JoinAttempt, ClusterError> {
        let (me, met) = self.discover(identity_store).await?;
        let eligible = identity_store.is_some_and(|identity_store| identity_store.loss().is_none());
        let advice = advice(me.is_some(), eligible && self.config.expect == 1, &met);
        let why = match (decide(me.as_ref(), met), identity_store) {
            (BootstrapDecision::Bootstrap, Some(identity_store)) => {
                let me = self.bootstrap(identity_store)?;
                return self.open_log(identity_store, me).await;
            }
            (BootstrapDecision::Promise(promise), Some(identity_store)) => {
                identity_store.write(|identity| identity.promise = promise)?;
                return Ok(JoinAttempt::Promised);
            }
            (BootstrapDecision::Bootstrap | BootstrapDecision::Promise(_), None) => {
                JoinRejection::NotYet("cluster.join lists no other agent".to_owned())
            }
            (BootstrapDecision::Join { addrs, wants_servers }, Some(identity_store))
                if !*rejected_as_server && self.serves(identity_store, wants_servers) =>
            {
                // The nonce is durable before the request is sent, and the response before the log
                // is opened.
                let admission = self.config.admission(Role::Server, identity_store.nonce()?);
                match join_any(&self.agent_credentials, &self.pool, &addrs, &admission).await {
                    Ok(me) => {
                        identity_store.admit(me)?;
                        return self.open_log(identity_store, me).await;
                    }
                    Err(why) => {
                        let is_auto = self.config.role == ConfiguredRole::Auto;
                        *rejected_as_server = is_auto && why.may_concern_role();
                        why
                    }
                }
            }
            (BootstrapDecision::Join { addrs, .. }, identity_store) => {
                let admission = self.follower_admission(identity_store)?;
                match join_any(&self.agent_credentials, &self.pool, &addrs, &admission).await {
                    Ok(admitted) => return Ok(JoinAttempt::Follower(admitted.node, admission)),
                    Err(why) => {
                        *rejected_as_server = false;
                        why
                    }
                }
            }
            (BootstrapDecision::Wait(why), _) => JoinRejection::NotYet(
                [Some(&*why), advice].into_iter().flatten().collect::<Vec<_>>().join("; "),
            ),
        };
        Ok(JoinAttempt::Failed(why))
    }

    /// Returns this agent as a bootstrap candidate, and the agents that it found. From now on,
    /// other agents are told of the candidate.
    async fn discover(
        &self,
        identity_store: Option<&IdentityStore>,
    ) -> Result<(Option<BootstrapCandidate>, Vec<Discovered>), ClusterError> {
        let mut names = self.config.join.clone();
        let (mut me, mut obstacle) = (None, None);
        if let Some(identity_store) = identity_store {
            me = identity_store.candidate()?;
            names.extend(identity_store.peers());
            obstacle = identity_store.loss();
        }
        if me.is_some() && !self.agent_credentials.may_bootstrap()? {
            // The token is of a cluster that exists. With an obstacle, the agent can only join.
            (me, obstacle) = (None, Some(NEEDS_OFFLINE_TOKEN.to_owned()));
        }
        self.peer_service.set_candidate(me.clone());
        let mut met = discover(&self.pool, &names, &self.peer_service.peer_info()).await;
        met.extend(obstacle.map(Discovered::Unreachable));
        Ok((me, met))
    }

    /// Returns true if this agent should be a server of the cluster that it joins.
    fn serves(&self, identity_store: &IdentityStore, wants_servers: bool) -> bool {
        let wanted = identity_store.asked_as_server() || wants_servers;
        self.config.role == ConfiguredRole::Server
            || self.agent_credentials.allows_server_role() && wanted
    }

    /// Returns the join request of this agent as an edge or relay.
    fn follower_admission(
        &self,
        identity_store: Option<&IdentityStore>,
    ) -> Result<Admission, ClusterError> {
        let nonce = match identity_store {
            Some(identity_store) => identity_store.follower_nonce()?,
            None => self.agent_credentials.follower_nonce(),
        };
        Ok(self.config.admission(self.config.follower_role(), nonce))
    }

    async fn open_log(
        &self,
        store: &IdentityStore,
        me: LocalMember,
    ) -> Result<JoinAttempt, ClusterError> {
        let ready = store.open(me, &self.config).await?;
        Ok(JoinAttempt::Server(me, store.clone(), Box::new(ready)))
    }
}
