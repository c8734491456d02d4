//! A cluster of one without a log, for the frontends' tests.

#![allow(clippy::expect_used, clippy::panic, reason = "only tests run it")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use zeroize::Zeroizing;

use remora_model::{AclId, Applied, ClusterTime, NodeId, NodeName, Revision, Role};
use remora_replica::{Replica, Writer};
use remora_state::{
    Admission, ClusterBootstrap, Command, Outcome, Proposal, Settings, SnapshotScope, State, Trust,
};
use remora_telemetry::Metrics;

use crate::backend::operations::Operations;
use crate::backend::{Backend, BackendSlot, Phase};
use crate::dispatch::handler::PeerService;
use crate::handle::Cluster;
use crate::membership::credentials::AgentCredentials;
use crate::membership::login::{AuthenticatedCaller, Credential};
use crate::peer::config::Config;
use crate::peer::error::{ProposeError, ReadError};
use crate::peer::messages::admin::AdminRequest;
use crate::peer::messages::auth::{JwtLogin, JwtLoginError, LoggedIn, LoginError};
use crate::peer::messages::{Heartbeat, PeerInfo};
use crate::peer::status::{ClusterStatus, HeaderInfo, RaftRole, TtlStatus};
use crate::server::authenticator::Authenticator;
use crate::server::leader::admin::{AdminError, NO_OTHER_VOTER};
use crate::server::leader::removal_plan::RemovalError;

/// The backend for tests: applies commands directly, without Raft.
pub struct SingleNode {
    writer: Mutex<Writer>,
    replica: Replica,
    authenticator: Authenticator,
    /// Every request to the leader waits for this lock. Tests hold it to do something in between.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// True if this agent is cut off from the leader.
    cut: AtomicBool,
    /// Another client's command, which is applied in one batch with every proposal.
    behind: Mutex<Option<Command>>,
}

impl SingleNode {
    async fn turn(&self) {
        drop(self.turn.lock().await);
    }

    /// Applies the commands and publishes them at once, as Raft does. Returns the outcome of the
    /// first command, and the revision after it.
    fn decide(&self, commands: impl IntoIterator<Item = Command>) -> (Outcome, Revision) {
        let mut writer = self.writer.lock();
        let mut apply = |command| {
            let at = Applied { term: 1, index: writer.state().applied().index + 1 };
            let outcome = writer.apply(at, &Proposal { stamp: ClusterTime(at.index), command });
            (outcome, writer.state().revision())
        };
        let mut commands = commands.into_iter();
        let first = commands.next().map(&mut apply);
        commands.map(apply).for_each(drop);
        writer.publish();
        first.expect("a command")
    }

    fn ttl_status(&self, heartbeat: Heartbeat) -> TtlStatus {
        let writer = self.writer.lock();
        match heartbeat {
            Heartbeat::Presence(_) => TtlStatus::For(Duration::from_secs(10)),
            Heartbeat::Lease(id) | Heartbeat::LeaseLeft(id) => match writer.state().lease(id) {
                Some(lease) => TtlStatus::For(lease.ttl),
                None => TtlStatus::Gone,
            },
            Heartbeat::Session(id) => {
                match writer.state().session(id).and_then(|row| row.def.ttl) {
                    Some(ttl) => TtlStatus::For(ttl),
                    None => TtlStatus::Gone,
                }
            }
        }
    }
}

impl Operations for SingleNode {
    fn is_synced(&self) -> bool {
        true
    }

    fn until_synced(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn header_info(&self) -> HeaderInfo {
        HeaderInfo { id: NodeId(1), term: 1 }
    }

    fn cluster_status(&self) -> ClusterStatus {
        ClusterStatus {
            id: NodeId(1),
            role: Role::Server,
            raft: Some(RaftRole::Leader),
            leader: (!self.cut.load(Ordering::Relaxed)).then_some(NodeId(1)),
            leader_addr: Some(([127, 0, 0, 1], 8300).into()),
            term: 1,
            committed: 0,
            voters: vec![NodeId(1)],
            membership: 1,
            synced: true,
            last_contact: Duration::ZERO,
            upstream: None,
        }
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ReadError>> {
        async move {
            self.turn().await;
            Ok(self.replica.snapshot())
        }
        .boxed()
    }

    fn apply(&self, command: Command) -> BoxFuture<'_, Result<(Outcome, Revision), ProposeError>> {
        let command = self.authenticator.seal(command);
        async move {
            self.turn().await;
            let behind = self.behind.lock().clone();
            Ok(self.decide([command].into_iter().chain(behind)))
        }
        .boxed()
    }

    fn keep_alive(&self, heartbeat: Heartbeat) -> BoxFuture<'_, Result<TtlStatus, ReadError>> {
        ready(Ok(self.ttl_status(heartbeat))).boxed()
    }

    fn is_sent_everywhere(&self, _: u64) -> BoxFuture<'_, bool> {
        ready(true).boxed()
    }

    fn authenticate<'a>(
        &'a self,
        credential: &'a Credential,
    ) -> BoxFuture<'a, Result<AuthenticatedCaller, ReadError>> {
        ready(Ok(self.authenticator.authenticate(credential))).boxed()
    }

    fn login<'a>(
        &'a self,
        name: &'a str,
        password: Zeroizing<String>,
    ) -> BoxFuture<'a, Result<String, LoginError>> {
        async move { self.authenticator.login(&self.replica.snapshot(), name, password).await }
            .boxed()
    }

    fn jwt_login(&self, _: JwtLogin) -> BoxFuture<'_, Result<LoggedIn, JwtLoginError>> {
        ready(Err(JwtLoginError::NoMethod)).boxed()
    }

    fn node_secret(&self) -> BoxFuture<'_, Option<Zeroizing<String>>> {
        ready(self.authenticator.node_secret(&self.replica.snapshot(), self.cluster_status().id))
            .boxed()
    }

    fn reveal<'a>(
        &'a self,
        accessor: AclId,
        _: &'a AuthenticatedCaller,
    ) -> BoxFuture<'a, Option<Zeroizing<String>>> {
        let state = self.replica.snapshot();
        ready(state.secret(accessor).and_then(|sealed| self.authenticator.open(sealed))).boxed()
    }

    fn admin_request(&self, request: AdminRequest) -> BoxFuture<'_, Result<(), AdminError>> {
        ready(Err(AdminError::Refused(refusal_of(request)))).boxed()
    }
}

/// Returns why the only server cannot carry out an operator's request.
fn refusal_of(request: AdminRequest) -> String {
    match request {
        AdminRequest::TransferLeader(Some(id)) | AdminRequest::RemoveServer(id) => match id {
            NodeId(1) => RemovalError::LastVoter.explain(&id.to_string()),
            _ => RemovalError::Unknown.explain(&id.to_string()),
        },
        AdminRequest::TransferLeader(None) | AdminRequest::Promote(_) => NO_OTHER_VOTER.to_owned(),
    }
}

impl Cluster {
    /// Creates a bootstrapped cluster whose only member is `name`.
    pub fn solo(name: NodeName) -> Cluster {
        Cluster::solo_trusting(name, Trust::default())
    }

    /// Like `solo`, with a certificate authority.
    pub fn solo_trusting(name: NodeName, trust: Trust) -> Cluster {
        let (cluster, writer) = Cluster::blank(name.clone());
        let authenticator = Authenticator::new(
            None,
            Arc::new(SystemTime::now),
            cluster.token_cache.clone(),
            cluster.password_hasher.clone(),
        );
        let solo = SingleNode {
            writer: Mutex::new(writer),
            replica: cluster.replica.clone(),
            authenticator: authenticator.expect("the keys can be derived"),
            turn: Arc::default(),
            cut: AtomicBool::new(false),
            behind: Mutex::default(),
        };
        let founder = Admission {
            name,
            nonce: 1,
            role: Role::Server,
            peer_addr: ([127, 0, 0, 1], 8300).into(),
            client_urls: vec!["http://127.0.0.1:2379".to_owned()],
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: remora_state::LEVEL,
            token: None,
        };
        let settings = Settings::default();
        let founding =
            ClusterBootstrap { cluster: 1, lineage: 1, settings, founder, trust, acl: None };
        solo.decide([Command::Bootstrap(founding)]);
        cluster.backend_slot.publish(Phase::Serving(Backend::SingleNode(Arc::new(solo))));
        cluster
    }

    /// Holds up proposals and linearizable reads until the guard is dropped.
    pub async fn hold(&self) -> OwnedMutexGuard<()> {
        let turn = self.alone().turn.clone();
        turn.lock_owned().await
    }

    /// Sets whether this agent is cut off from the leader.
    pub fn cut(&self, cut: bool) {
        self.alone().cut.store(cut, Ordering::Relaxed);
    }

    /// Applies another client's command, ahead of all requests that `hold` delays.
    pub fn overtake(&self, command: Command) -> Outcome {
        self.alone().decide([command]).0
    }

    /// Sets a command that is applied right after every proposal, in the same batch.
    pub fn crowd(&self, command: Command) {
        *self.alone().behind.lock() = Some(command);
    }

    fn alone(&self) -> Arc<SingleNode> {
        match self.backend_slot.backend() {
            Some(Backend::SingleNode(solo)) => solo,
            _ => panic!("a cluster of more than one"),
        }
    }

    /// Creates an agent that has not joined a cluster yet.
    pub fn outside(name: NodeName) -> Cluster {
        Cluster::blank(name).0
    }

    fn blank(name: NodeName) -> (Cluster, Writer) {
        let (writer, replica) = remora_replica::new(SnapshotScope::Server);
        let config = Config::new(name, None);
        let credentials = AgentCredentials::load(&config, None, replica.clone())
            .expect("there is nothing to load");
        let backend_slot = Arc::new(BackendSlot::new(&config));
        let peer_info = PeerInfo::without_cluster(0, config.advertise);
        let peer_service = Arc::new(PeerService::new(backend_slot, peer_info));
        let cluster =
            Cluster::new(&config, replica, peer_service, None, credentials, &Metrics::default());
        (cluster, writer)
    }
}
