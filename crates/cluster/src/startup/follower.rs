//! Starts the backend and the tasks of an edge or relay.

use std::sync::Arc;

use tokio::sync::watch;

use remora_identity::JoinToken;
use remora_lifecycle::Shutdown;
use remora_model::{NodeId, Role};
use remora_replica::Writer;
use remora_state::{Admission, SnapshotScope, State, Topic};

use super::Startup;
use crate::backend::{Backend, Phase};
use crate::edge::Edge;
use crate::edge::catalog_file::{CatalogFile, Owner};
use crate::edge::changed_token;
use crate::edge::deleted_policies;
use crate::edge::history_file;
use crate::edge::local_node::LocalNode;
use crate::edge::passthrough::RelayedNetwork;
use crate::edge::receiver::ReplicationReceiver;
use crate::edge::recovery_grace;
use crate::edge::rejoin::Rejoin;
use crate::edge::relay::Relay;
use crate::edge::selector::Selector;
use crate::edge::source_search::Sources;
use crate::membership::identity_store::IdentityStore;
use crate::membership::lost_files;
use crate::peer::status::SUBJECT;
use crate::peer::survey::OpenSurveys;
use crate::replication::apply_stream::{RequestOptions, StreamApplier};
use crate::replication::checksum::ChecksumComparison;
use crate::replication::messages::FollowedHistory;

impl Startup {
    /// Runs the agent as an edge or relay, without a log.
    pub(super) fn follow(self, id: NodeId, admission: Admission, mut writer: Writer) {
        // The state was created as a server's, and is still empty. An edge's state keeps no
        // history.
        writer.install(State::new(SnapshotScope::Shared));
        let me = Arc::new(LocalNode::new(id, admission.role, admission.level));
        let relays = me.role == Role::Relay;
        if !relays {
            writer.disable_feed();
            self.listening.begin();
        }
        let history = self.keep_history();
        let surveys = OpenSurveys::default();
        let (receiver, selector) =
            self.build_receiver(me.clone(), writer, history, surveys.clone());
        let (bypass_writer, bypass) = remora_replica::new(SnapshotScope::Shared);
        let edge = Edge::start(
            me,
            [self.replica.clone(), bypass],
            self.pool.clone(),
            selector,
            self.cluster.token_cache.clone(),
            surveys,
            &self.context,
        );
        let backend = if relays {
            let relay = Relay::new(edge.clone(), self.peer_service.peer_info());
            Backend::Relay(Arc::new(relay))
        } else {
            Backend::Edge(edge.clone())
        };
        self.backend_slot.publish(Phase::Serving(backend));
        self.context.status_board.clear(SUBJECT);
        self.context.status_board.clear(lost_files::SUBJECT);
        self.context.tasks.spawn("follower", receiver.run(edge.clone(), bypass_writer));
        self.context
            .spawn_until_shutdown("recovery grace", recovery_grace::run(self.replica.clone()));
        self.keep_catalog(edge.clone(), history);
        if let Some(store) = self.agent_credentials.identity_store.clone() {
            let task = save_servers(edge.clone(), store, self.context.shutdown.clone());
            self.context.tasks.spawn("peers noted", task);
        }
        self.keep_membership(edge, admission);
    }

    fn build_receiver(
        &self,
        me: Arc<LocalNode>,
        writer: Writer,
        history: Option<FollowedHistory>,
        surveys: OpenSurveys,
    ) -> (ReplicationReceiver, Arc<Selector>) {
        let differed = self.metrics.counter(
            "cluster_edge_differed",
            "Times this agent's state differed from the servers' and was fetched again",
        );
        let options = RequestOptions::new(history, me.role == Role::Relay, self.config.max_extent);
        let applier =
            StreamApplier::new(writer, options, me.level, ChecksumComparison::new(differed));
        let (upstream, watched) = watch::channel(None);
        let selector = Arc::new(Selector::new(me.clone(), self.replica.clone(), watched));
        let direct = self.pool.with_network(self.config.environment.network.clone());
        let for_gateway = selector.clone();
        let sources = Sources {
            me,
            replica: self.replica.clone(),
            selector: selector.clone(),
            streams: RelayedNetwork::over(direct, move || for_gateway.gateway()),
            requests: self.pool.clone(),
            join: self.config.join.clone(),
        };
        let context = self.context.clone();
        (ReplicationReceiver::new(context, sources, applier, upstream, surveys), selector)
    }

    /// Serves the stored catalog until the first sync, and stores the next ones.
    fn keep_catalog(&self, edge: Arc<Edge>, history: Option<FollowedHistory>) {
        let credentials = &self.agent_credentials;
        let Some((dir, cluster)) = credentials.dir().zip(credentials.cluster()) else { return };
        let owner = Owner { cluster, agent: edge.id(), history };
        let clock = self.config.environment.clock.clone();
        let (context, expects_acls) = (self.context.clone(), self.config.acl.is_some());
        let file = CatalogFile { dir: dir.clone(), clock, context, expects_acls };
        self.context.tasks.spawn("catalog file", async move { file.run(&edge, owner).await });
    }

    /// Returns the history that the agent followed before its start, and stores the next ones.
    fn keep_history(&self) -> Option<FollowedHistory> {
        let dir = self.agent_credentials.dir()?;
        let history = history_file::load(dir);
        let status_board = self.context.status_board.clone();
        let task =
            history_file::keep_current(dir.clone(), self.replica.clone(), history, status_board);
        self.context.spawn_until_shutdown("history file", task);
        history
    }

    /// Spawns the tasks that keep the agent's name and its row in the member table.
    fn keep_membership(self, edge: Arc<Edge>, admission: Admission) {
        let writes = self.peer_service.writes.clone();
        let Startup { agent_credentials, config, context, closing, .. } = self;
        let rejoin = Rejoin {
            edge: edge.clone(),
            agent_credentials: agent_credentials.clone(),
            join: config.join,
            admission,
            status_board: context.status_board.clone(),
        };
        // An agent without a data directory has just joined with its token.
        let token = config.data_dir.and(agent_credentials.token().map(JoinToken::id));
        let tasks = context.tasks.clone();
        tasks.spawn("edge admission", async move {
            let addr = rejoin.admission.peer_addr.ip();
            let membership = async {
                tokio::join!(
                    rejoin.run(),
                    edge.stay_admitted(&rejoin),
                    edge.keep_name(addr, &context.status_board),
                    deleted_policies::report(&edge, &context.status_board),
                    changed_token::apply(&rejoin, token),
                )
            };
            // An agent that has released its name may serve clients for a while. It must not take
            // the name back from a successor.
            edge.released.or(membership).await;
            context.shutdown.begun().await;
            writes.drain().await;
            closing.begin();
        });
    }
}

/// Stores the servers' addresses for the next start. Behind a relay, they may be unreachable.
async fn save_servers(edge: Arc<Edge>, store: IdentityStore, shutdown: Shutdown) {
    let mut watch = edge.replica.watch([Topic::Members]);
    loop {
        let source_changed = edge.selector.source_changed();
        let servers: Vec<_> = edge.replica.snapshot().servers().map(|it| it.peer_addr).collect();
        if edge.cluster_status().upstream.is_some_and(|source| servers.contains(&source)) {
            store.save_peers(servers).await;
        }
        tokio::select! {
            () = watch.changed() => {}
            () = source_changed => {}
            // Only here, so that no write outlasts the agent.
            () = shutdown.begun() => return,
        }
    }
}
