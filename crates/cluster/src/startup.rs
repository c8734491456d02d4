//! Starts the cluster module: bootstraps, joins, or resumes after a restart.

pub mod bootstrap_wait;
mod follower;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use remora_identity::LocalMember;
use remora_lifecycle::{Backoff, Level, Shutdown, TaskContext, rng};
use remora_model::{NodeId, Role};
use remora_net::rpc::{ConnectionPool, PeerTls, serve};
use remora_raft::OpenError;
use remora_replica::{Replica, Writer};
use remora_state::{Admission, ClusterBootstrap, Command, Effect, Outcome, SnapshotScope};
use remora_telemetry::{Gauge, Metrics};

use crate::backend::{Backend, BackendSlot};
use crate::dispatch::handler::{MemberRole, PeerService, services};
use crate::edge::passthrough::RelayedNetwork;
use crate::handle::Cluster;
use crate::handle::event_log;
use crate::handle::probe::Prober;
use crate::handle::server_stability::ServerStability;
use crate::membership::bootstrap_expect::{BootstrapDecision, Discovered, advice, decide};
use crate::membership::cert_renewal::CertRenewal;
use crate::membership::credentials::AgentCredentials;
use crate::membership::damaged_log::wait_for_quorum;
use crate::membership::discovery::discover;
use crate::membership::identity_store::IdentityStore;
use crate::membership::join_client::{JoinRejection, join_any};
use crate::membership::join_log::{JoinFailures, bootstrapped, joined, resumed};
use crate::membership::login::Authenticator;
use crate::membership::name_conflict::watch_conflicts;
use crate::membership::server_copy::CopyCheck;
use crate::peer::addresses::PeerAddresses;
use crate::peer::config::{Config, ConfiguredRole};
use crate::peer::error::ClusterError;
use crate::peer::export::ScanLimiter;
use crate::peer::messages::PeerInfo;
use crate::peer::messages::denial::Denial;
use crate::peer::messages::join::BootstrapCandidate;
use crate::peer::raft_transport::RaftTransport;
use crate::peer::read_batch::ReadBatcher;
use crate::peer::retry;
use crate::peer::status::SUBJECT;
use crate::server::Server;
use crate::server::backend::ServerParts;
use crate::server::tasks::ServerTasks;
use bootstrap_wait::BootstrapWait;

/// Starts the cluster module. Returns at once if other agents have to be asked first. Until they
/// have answered, the handle reports that it has not synced.
pub async fn start(
    config: Config,
    context: TaskContext,
    metrics: &Metrics,
) -> Result<Cluster, ClusterError> {
    config.check()?;
    let identity_store = IdentityStore::load(&config)?;
    let (writer, replica) = remora_replica::new(SnapshotScope::Server);
    let closing = Shutdown::default();
    let backend_slot = Arc::new(BackendSlot::new(&config, metrics));
    let agent_credentials =
        AgentCredentials::load(&config, identity_store.clone(), replica.clone())?;
    let tls = PeerTls::new(agent_credentials.clone());
    let network = config.environment.network.clone();
    let direct = ConnectionPool::new(&context.tasks, &closing, network, &tls);
    let pool = RelayedNetwork::over(direct, &backend_slot);
    let authenticator = Arc::new(Authenticator::new(Some(agent_credentials.clone())));
    let scans = ScanLimiter::default();
    let cluster = Cluster {
        name: config.name.clone(),
        replica: replica.clone(),
        backend_slot: backend_slot.clone(),
        agent_credentials: Some(agent_credentials.clone()),
        authenticator: authenticator.clone(),
        scans: scans.clone(),
        own: config.own.clone(),
        server_stability: Arc::new(ServerStability::new(SystemTime::now())),
    };
    event_log::watch(&cluster, &context);
    let renewal = CertRenewal {
        agent_credentials: agent_credentials.clone(),
        tls: tls.clone(),
        pool: pool.clone(),
        replica: replica.clone(),
        join: config.join.clone(),
        context: context.clone(),
    };
    // The port is 0 until this agent listens. Another process may be using the configured port.
    let addr = SocketAddr::new(config.advertise.ip(), 0);
    let peer_info = PeerInfo::without_cluster(rng::random(), addr);
    let mut startup = Startup {
        pool,
        tls,
        agent_credentials,
        peer_service: Arc::new(PeerService::new(
            peer_info,
            scans,
            cluster.server_stability.contacts.clone(),
        )),
        config,
        context,
        metrics: metrics.clone(),
        replica,
        backend_slot,
        authenticator,
        listening: closing.child(),
        closing,
    };
    let prober = Prober { pool: startup.pool.clone(), peer_service: startup.peer_service.clone() };
    startup.backend_slot.set_prober(prober);
    if startup.config.may_serve() || startup.config.follower_role() == Role::Relay {
        startup.listen()?;
    }
    let identity_store = identity_store.filter(|_| startup.config.may_serve());
    startup.resume_or_join(identity_store, writer).await?;
    renewal.spawn(metrics);
    Ok(cluster)
}

/// An agent that is starting, and has not taken its place in the cluster yet.
struct Startup {
    config: Config,
    context: TaskContext,
    metrics: Metrics,
    tls: PeerTls,
    agent_credentials: Arc<AgentCredentials>,
    pool: ConnectionPool,
    peer_service: Arc<PeerService>,
    replica: Replica,
    backend_slot: Arc<BackendSlot>,
    authenticator: Arc<Authenticator>,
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
    fn listen(&mut self) -> Result<(), ClusterError> {
        let listener = self.config.environment.network.listen("cluster.bind", self.config.bind)?;
        if self.config.advertise.port() == 0 {
            let bound = listener.local_addr().map_err(|source| ClusterError::File {
                path: PathBuf::from("cluster.bind"),
                source,
            })?;
            self.config.advertise.set_port(bound.port());
        }
        self.peer_service.introduce(|peer_info| peer_info.addr = self.config.advertise);
        let followers = self.metrics.register(
            "cluster_followers",
            "Edges and relays that replicate from this agent",
            Gauge::default(),
        );
        let (credentials, tracer) = (&self.agent_credentials, &self.config.tracer);
        let services = services(&self.peer_service, credentials, &self.replica, followers, tracer);
        serve(listener, &self.tls, services, &self.context.tasks, &self.listening);
        Ok(())
    }

    /// Opens the log, or starts to join. Permanent errors are returned here. Everything that
    /// depends on other agents continues in the background.
    async fn resume_or_join(
        self,
        identity_store: Option<IdentityStore>,
        writer: Writer,
    ) -> Result<(), ClusterError> {
        let Some(identity_store) = identity_store else {
            self.spawn(writer, None, None);
            return Ok(());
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
            None if alone => identity_store.bootstrap(self.agent_credentials.bootstrap()?)?,
            None => {
                self.spawn(writer, Some(identity_store), None);
                return Ok(());
            }
        };
        match self.open_log(&identity_store, me).await {
            Ok(ready) => self.serve(me, identity_store, ready, writer).await,
            Err(ClusterError::Log(error)) if error.is_loss() => {
                tracing::error!(%error, "this server rejoins as a new member");
                identity_store.forget()?;
                self.agent_credentials.forget();
                self.spawn(writer, Some(identity_store), None);
                Ok(())
            }
            Err(ClusterError::Log(damage)) if damage.is_damage() => {
                if self.others(&identity_store).is_empty() {
                    return Err(ClusterError::Damaged(damage));
                }
                self.spawn(writer, Some(identity_store), Some(UnusableLog::Damaged(damage)));
                Ok(())
            }
            Err(error) => Err(error),
        }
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
        let (tasks, context, closing) =
            (self.context.tasks.clone(), self.context.clone(), self.closing.clone());
        tasks.spawn("cluster arrival", async move {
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
                    wait_for_quorum(&self.pool, &others, status_board, &damage).await;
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
        if let Some(me) =
            self.agent_credentials.me().filter(|me| me.role == self.config.follower_role())
        {
            let admission = self.follower_admission(identity_store.as_ref())?;
            resumed(&self.config.name, me.id, me.role);
            self.follow(me.id, admission, writer);
            return Ok(());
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
             server prints one, and cluster.token_file names the file it is in"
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
        let advice = advice(me.is_some(), eligible, &met);
        let why = match (decide(me.as_ref(), met), identity_store) {
            (BootstrapDecision::Bootstrap, Some(identity_store)) => {
                let me = identity_store.bootstrap(self.agent_credentials.bootstrap()?)?;
                let ready = self.open_log(identity_store, me).await?;
                return Ok(JoinAttempt::Server(me, identity_store.clone(), Box::new(ready)));
            }
            (BootstrapDecision::Promise(promise), Some(identity_store)) => {
                identity_store.write(|identity| identity.promise = promise)?;
                return Ok(JoinAttempt::Promised);
            }
            (BootstrapDecision::Bootstrap | BootstrapDecision::Promise(_), None) => {
                JoinRejection::NotYet("cluster.join names no other agent".to_owned())
            }
            (BootstrapDecision::Join(addr, member), Some(identity_store))
                if !*rejected_as_server && self.serves(identity_store, &member) =>
            {
                match self.join(identity_store, addr, &member).await? {
                    Ok(me) => {
                        joined(&self.config.name, me.node, Role::Server, addr);
                        let ready = self.open_log(identity_store, me).await?;
                        return Ok(JoinAttempt::Server(
                            me,
                            identity_store.clone(),
                            Box::new(ready),
                        ));
                    }
                    Err(why) => {
                        let is_auto = self.config.role == ConfiguredRole::Auto;
                        *rejected_as_server = is_auto && why.may_concern_role();
                        why
                    }
                }
            }
            (BootstrapDecision::Join(addr, member), identity_store) => {
                let admission = self.follower_admission(identity_store)?;
                match join_any(&self.agent_credentials, &self.pool, addr, &member, &admission).await
                {
                    Ok(admitted) => {
                        joined(&self.config.name, admitted.node, admission.role, addr);
                        return Ok(JoinAttempt::Follower(admitted.node, admission));
                    }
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
        let (mut me, mut loss) = (None, None);
        if let Some(identity_store) = identity_store {
            me = identity_store.candidate()?;
            names.extend(identity_store.peers());
            loss = identity_store.loss();
        }
        self.peer_service.introduce(|peer_info| peer_info.candidate = me.clone());
        let mut met = discover(&self.pool, &names, &self.peer_service.peer_info()).await;
        met.extend(loss.map(Discovered::Unreachable));
        Ok((me, met))
    }

    /// Returns true if this agent should be a server of the cluster that `member` belongs to.
    fn serves(&self, identity_store: &IdentityStore, member: &PeerInfo) -> bool {
        let wanted = identity_store.asked_as_server() || member.wants_servers;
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
            None => self.agent_credentials.follower_nonce()?,
        };
        Ok(self.admission(self.config.follower_role(), nonce))
    }

    fn admission(&self, role: Role, nonce: u128) -> Admission {
        Admission {
            name: self.config.name.clone(),
            nonce,
            role,
            peer_addr: self.config.advertise,
            client_urls: self.config.client_urls.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: self.config.level,
            token: None,
        }
    }

    /// Asks to join as a server. The nonce is durable before the request is sent, and the response
    /// before the log is opened.
    async fn join(
        &self,
        identity_store: &IdentityStore,
        addr: SocketAddr,
        member: &PeerInfo,
    ) -> Result<Result<LocalMember, JoinRejection>, ClusterError> {
        let admission = self.admission(Role::Server, identity_store.nonce()?);
        let asked = join_any(&self.agent_credentials, &self.pool, addr, member, &admission).await;
        if let Ok(admitted) = asked {
            identity_store.admit(admitted)?;
        }
        Ok(asked)
    }

    async fn open_log(
        &self,
        identity_store: &IdentityStore,
        me: LocalMember,
    ) -> Result<remora_raft::PreparedRaft, ClusterError> {
        let (timings, sizes, level) = (self.config.timings, self.config.sizes, self.config.level);
        let shape = |config: &mut remora_raft::Config| {
            config.heartbeat = timings.heartbeat;
            config.sizes = sizes;
            config.election_min = timings.election_min;
            config.election_max = timings.election_max;
            config.proposal_timeout = timings.proposal_timeout();
            config.level = level;
        };
        identity_store.open(me, shape).await
    }

    /// Runs the agent as a server, with its open log.
    async fn serve(
        self,
        me: LocalMember,
        identity_store: IdentityStore,
        ready: remora_raft::PreparedRaft,
        writer: Writer,
    ) -> Result<(), ClusterError> {
        let peer_addresses = Arc::new(PeerAddresses::new(self.replica.clone()));
        let raft_transport = RaftTransport {
            cluster: me.cluster,
            me: me.node,
            peer_addresses: peer_addresses.clone(),
            pool: self.pool.clone(),
        };
        let raft = ready.run(writer, Arc::new(raft_transport), &self.metrics).await?;
        let parts = ServerParts {
            me,
            raft,
            replica: self.replica.clone(),
            peer_addresses,
            pool: self.pool.clone(),
            peer_info: self.peer_service.peer_info(),
            authenticator: self.authenticator.clone(),
            metrics: self.metrics.clone(),
        };
        let server = Server::start(parts, &self.context);
        if self.peer_service.member_role.set(MemberRole::Server(server.clone())).is_err() {
            return Err(ClusterError::Bootstrap("the member role was set twice".to_owned()));
        }
        if me.founder && !self.replica.snapshot().is_bootstrapped() {
            self.begin_cluster(&server).await?;
            bootstrapped(&self.config.name, me, self.config.join.is_empty());
        }
        let reads =
            ReadBatcher::start(&self.context, Arc::downgrade(&server), self.replica.clone());
        self.backend_slot.set_reads(reads);
        self.open(&server, &identity_store);
        watch_conflicts(&self.replica, &self.context);
        let own = self.admission(Role::Server, 0);
        let (join, configured_settings, timings) =
            (self.config.join, self.config.configured_settings, self.config.timings);
        let replicas_differ = self.metrics.register(
            "cluster_replicas_differ",
            "1 while the servers' state checksums differ",
            Gauge::default(),
        );
        let (peer_service, agent_credentials, context) =
            (self.peer_service, self.agent_credentials, self.context);
        let server_tasks = ServerTasks {
            server,
            peer_service,
            agent_credentials,
            own,
            join,
            configured_settings,
            timings,
            identity_store,
            replicas_differ,
            context,
        };
        server_tasks.spawn(self.closing);
        Ok(())
    }

    /// Starts serving clients: at once, or once the `cluster.expect` servers of a bootstrap vote.
    fn open(&self, server: &Arc<Server>, identity_store: &IdentityStore) {
        if identity_store.expects() == 0 {
            self.backend_slot.open(Backend::Server(server.clone()));
            self.context.status_board.clear(SUBJECT);
            return;
        }
        let bootstrap_wait = BootstrapWait {
            bootstrap: self.peer_service.bootstrap.clone(),
            server: server.clone(),
            backend_slot: self.backend_slot.clone(),
            identity_store: identity_store.clone(),
            status_board: self.context.status_board.clone(),
        };
        bootstrap_wait.begin();
        let stop = self.context.shutdown.clone();
        self.context.tasks.spawn("bootstrap", async move {
            stop.or(bootstrap_wait.run()).await;
        });
    }

    async fn begin_cluster(&self, server: &Server) -> Result<(), ClusterError> {
        let failed = |why: String| ClusterError::Bootstrap(why);
        server.raft.bootstrap().await.map_err(|error| failed(error.to_string()))?;
        let founding = ClusterBootstrap {
            cluster: server.me.cluster,
            lineage: rng::random(),
            settings: self.config.settings.clone(),
            founder: self.admission(Role::Server, rng::random()),
            trust: self.agent_credentials.bootstrap_trust()?,
            acl: self.config.acl.clone().map(Box::new),
        };
        match retry::propose(server, &Command::Bootstrap(founding)).await {
            Ok((Effect { outcome: Outcome::Refused(refusal), .. }, _)) => {
                Err(failed(refusal.to_string()))
            }
            Ok(_) => {
                // Waits, so that the agent is ready when its start returns.
                let _ = server.raft.status().wait_for(|status| status.synced).await;
                Ok(())
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }
}
