//! Starts the backend and the tasks of a server.

use std::sync::Arc;

use remora_identity::LocalMember;
use remora_lifecycle::rng;
use remora_model::Role;
use remora_replica::Writer;
use remora_state::{Admission, CloseOn, ClusterBootstrap, Command, Effect, Outcome};

use super::Startup;
use super::bootstrap_wait;
use crate::backend::{Backend, Phase};
use crate::membership::foreign_token::report_foreign_token;
use crate::membership::identity_store::IdentityStore;
use crate::membership::join_log::bootstrapped;
use crate::membership::name_conflict::watch_conflicts;
use crate::peer::addresses::PeerAddresses;
use crate::peer::error::ClusterError;
use crate::peer::raft_transport::RaftTransport;
use crate::peer::retry;
use crate::peer::status::SUBJECT;
use crate::server::Server;
use crate::server::authenticator::Authenticator;
use crate::server::backend::ServerParts;
use crate::server::join_list;
use crate::server::tasks::ServerTasks;

impl Startup {
    /// Runs the agent as a server, with its open log.
    pub(super) async fn serve(
        self,
        me: LocalMember,
        identity_store: IdentityStore,
        ready: remora_raft::PreparedRaft,
        writer: Writer,
    ) -> Result<(), ClusterError> {
        let authenticator = Authenticator::new(
            Some(self.agent_credentials.clone()),
            self.config.environment.clock.clone(),
            self.cluster.token_cache.clone(),
            self.cluster.password_hasher.clone(),
        )?
        .with_service_account(self.config.access.use_service_account);
        let initial_access = authenticator.initial_access(&self.config.access).await;
        let initial_access = initial_access.map_err(|error| ClusterError::Config {
            key: "etcd.root_password_file",
            why: error.to_string(),
        })?;
        let peer_addresses = Arc::new(PeerAddresses::new(self.replica.clone()));
        let raft_transport = RaftTransport {
            cluster: me.cluster,
            me: me.node,
            peer_addresses: peer_addresses.clone(),
            pool: self.pool.clone(),
        };
        let raft = ready.run(writer, Arc::new(raft_transport), &self.metrics).await?;
        let is_new = !self.replica.snapshot().is_bootstrapped();
        let parts = ServerParts {
            credentials: self.agent_credentials.clone(),
            me,
            raft,
            replica: self.replica.clone(),
            peer_addresses,
            pool: self.pool.clone(),
            peer_info: self.peer_service.peer_info(),
            authenticator,
            initial_access,
            may_be_updating: is_new || identity_store.files().has_restart_mark(),
            has_kept_revision: self.config.pod_revision.is_some()
                && self.config.pod_revision == identity_store.files().marked_revision(),
        };
        let server = Server::start(parts, &self.config, &self.metrics, &self.context);
        self.backend_slot.publish(Phase::WaitingForVoters(server.clone()));
        // A server whose snapshot does not fit into its memory has an empty state too.
        if me.founder && !self.replica.snapshot().is_bootstrapped() && !server.raft.lacks_memory() {
            self.begin_cluster(&server).await?;
            bootstrapped(&self.config.name, me, self.config.join.is_empty());
        }
        self.open(&server, &identity_store);
        watch_conflicts(&self.replica, &self.context);
        report_foreign_token(&self.agent_credentials, &self.context.status_board);
        let replicas_differ = self
            .metrics
            .gauge("cluster_replicas_differ", "1 while the servers' state checksums differ");
        if self.config.expect == 1 {
            let status_board = self.context.status_board.clone();
            let check = join_list::check(server.clone(), self.config.join.clone(), status_board);
            self.context.spawn_until_shutdown("join list", check);
        }
        let backend_slot = self.backend_slot;
        let server_tasks = ServerTasks {
            server,
            is_bootstrapping: Box::new(move || backend_slot.is_waiting_for_voters()),
            agent_credentials: self.agent_credentials,
            config: self.config,
            identity_store,
            replicas_differ,
            writes: self.peer_service.writes.clone(),
            context: self.context,
        };
        server_tasks.spawn(self.closing);
        Ok(())
    }

    /// Starts serving clients: at once, or once the `cluster.expect` servers of a bootstrap vote.
    fn open(&self, server: &Arc<Server>, identity_store: &IdentityStore) {
        if identity_store.expects() == 0 {
            self.backend_slot.publish(Phase::Serving(Backend::Server(server.clone())));
            self.context.status_board.clear(SUBJECT);
            return;
        }
        let slot = self.backend_slot.clone();
        let status_board = self.context.status_board.clone();
        let wait = bootstrap_wait::run(server.clone(), slot, identity_store.clone(), status_board);
        self.context.spawn_until_shutdown("bootstrap", wait);
    }

    async fn begin_cluster(&self, server: &Server) -> Result<(), ClusterError> {
        let failed = |why: String| ClusterError::Bootstrap(why);
        server.raft.bootstrap().await.map_err(|error| failed(error.to_string()))?;
        let (trust, token) = self.agent_credentials.bootstrap_trust(&self.config.first_servers)?;
        let founding = ClusterBootstrap {
            cluster: server.me.cluster,
            lineage: rng::random(),
            settings: self.config.settings.clone(),
            founder: Admission { token, ..self.config.admission(Role::Server, rng::random()) },
            trust,
            acl: self.config.acl.clone().map(Box::new),
        };
        let command = match server.initial_access.clone() {
            Some(access) => Command::Close(CloseOn::Bootstrap(founding.into()), access.into()),
            None => Command::Bootstrap(founding),
        };
        match retry::propose(server, &command).await {
            Ok((Effect { outcome: Outcome::Refused(refusal), .. }, _)) => {
                Err(failed(refusal.to_string()))
            }
            Ok(_) => {
                // Waits, so that the agent is ready when its start returns.
                let _ = server.raft.watch_status().wait_for(|status| status.synced).await;
                Ok(())
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }
}
