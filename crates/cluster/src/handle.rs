//! The handle through which the frontends use the cluster.

pub mod acl_bootstrap;
mod admin;
pub mod audit;
mod audit_targets;
mod authenticate;
pub mod client_forwarding;
pub mod etcd_trailer;
pub mod event_log;
mod export;
mod liveness;
mod name_claim;
mod own_tokens;
pub mod probe;
pub mod restore;
pub mod server_stability;

use std::sync::Arc;
use std::time::SystemTime;

use futures::FutureExt;
use tokio::time::timeout;

use remora_model::{LeaseId, NodeId, NodeName, Revision, SessionId, limits};
use remora_replica::{Replica, Watch};
use remora_state::{Command, HistoryPage, HistoryQuery, Outcome, State, Topic};

use crate::backend::{Backend, BackendSlot};
use crate::edge::history;
use crate::membership::credentials::AgentCredentials;
use crate::membership::login::Authenticator;
use crate::peer::error::{ProposeError, ReadError};
use crate::peer::export::ScanLimiter;
use crate::peer::messages::Heartbeat;
use crate::peer::own_tokens::OwnTokens;
use crate::peer::retry;
use crate::peer::status::{ClusterStatus, HeaderInfo, TtlStatus};
use crate::server::propagation::is_sent_everywhere;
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

/// Handle of the cluster for all frontends. Its inner futures are boxed. The frontends' own futures
/// would otherwise contain everything down to the connection that a call is sent on.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) name: NodeName,
    pub(crate) replica: Replica,
    pub(crate) backend_slot: Arc<BackendSlot>,
    /// `None` in tests of the modules that use the cluster.
    pub(crate) agent_credentials: Option<Arc<AgentCredentials>>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) scans: ScanLimiter,
    pub(crate) own: OwnTokens,
    pub(crate) server_stability: Arc<ServerStability>,
}

impl Cluster {
    /// Returns the name of this agent's node.
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the state that this agent has right now, however stale. Never waits.
    pub fn snapshot(&self) -> Arc<State> {
        self.replica.snapshot()
    }

    /// Returns the state at the requested consistency. Waits up to `limits::LEADER_TIMEOUT` for a
    /// leader.
    pub async fn read(&self, consistency: Consistency) -> Result<Arc<State>, ReadError> {
        if let Some(Backend::Edge(edge)) = self.backend_slot.backend()
            && let Some(why) = edge.outdated()
        {
            return Err(ReadError::Outdated(why));
        }
        if consistency == Consistency::Local {
            return if self.is_synced() { Ok(self.snapshot()) } else { Err(ReadError::NotSynced) };
        }
        match self.backend_slot.backend() {
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(solo)) => {
                solo.turn().await;
                Ok(self.snapshot())
            }
            Some(_) | None => match self.backend_slot.reads() {
                Some(reads) => reads.read().await,
                None => Err(ReadError::NotSynced),
            },
        }
    }

    /// Returns this agent's state once it has synced. An older state may lack the rules that forbid
    /// a request. Waits up to `limits::LEADER_TIMEOUT` if the agent has joined.
    pub async fn synced(&self) -> Result<Arc<State>, ReadError> {
        match (self.read(Consistency::Local).await, self.backend_slot.backend()) {
            (Err(ReadError::NotSynced), Some(backend)) => {
                // The next read tells whether it was in time.
                let _ = timeout(limits::LEADER_TIMEOUT, backend.synced()).boxed().await;
                self.read(Consistency::Local).await
            }
            (known, _) => known,
        }
    }

    fn is_synced(&self) -> bool {
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => server.is_synced(),
            Some(Backend::Edge(edge)) => edge.is_synced(),
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(_)) => true,
            None => false,
        }
    }

    /// Reads past revisions. An agent without a history asks a server, for up to
    /// `limits::LEADER_TIMEOUT`. The server has applied at least as much of the log as this agent.
    pub async fn read_history(&self, query: &HistoryQuery) -> Result<HistoryPage, ReadError> {
        match self.backend_slot.backend() {
            Some(Backend::Edge(edge)) => {
                history::read_via_upstream(edge, &self.replica, query).boxed().await
            }
            _ => Ok(self.snapshot().read_history(query)),
        }
    }

    /// Has the leader log and apply a command. When it returns, the outcome is visible in
    /// `snapshot` of this agent. Waits up to `limits::LEADER_TIMEOUT` for a leader. A command that
    /// may have been applied is not retried: its outcome is `ProposeError::Unknown`.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        Ok(self.apply(command).await?.0)
    }

    /// Like `propose`, and also returns the key space's revision right after the command.
    async fn apply(&self, command: Command) -> Result<(Outcome, Revision), ProposeError> {
        let proposing = self.backend_slot.proposing();
        let applied = match self.backend_slot.backend() {
            Some(Backend::Server(server)) => {
                let command = self.authenticator.seal(command);
                retry::propose_and_wait(&**server, &self.replica, &command).boxed().await
            }
            Some(Backend::Edge(edge)) => {
                retry::propose_and_wait(&**edge, &self.replica, &command).boxed().await
            }
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(solo)) => {
                Ok(solo.propose(self.authenticator.seal(command)).await)
            }
            None => Err(ProposeError::NotSynced),
        };
        proposing.ended(applied.is_ok());
        applied
    }

    /// Waits until all that this agent has applied has reached the other agents: every server and
    /// relay has applied it, and has sent it to the agents that replicate from it. Returns false if
    /// one of them does not confirm that in time.
    pub async fn reached_all(&self) -> bool {
        let index = self.snapshot().applied().index;
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => is_sent_everywhere(server, index).await,
            Some(Backend::Edge(edge)) => edge.is_sent_everywhere(index).await,
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(_)) => true,
            None => false,
        }
    }

    /// Sends a heartbeat to the leader. Idempotent, and never logged.
    pub async fn keep_alive(&self, subject: KeepAlive) -> Result<TtlStatus, ReadError> {
        self.ask(|me| match subject {
            KeepAlive::Presence => Heartbeat::Presence(me),
            KeepAlive::Lease(id) => Heartbeat::Lease(id),
            KeepAlive::Session(id) => Heartbeat::Session(id),
        })
        .await
    }

    /// Returns the remaining TTL of a lease. Asks the leader, and renews nothing.
    pub async fn lease_left(&self, id: LeaseId) -> Result<TtlStatus, ReadError> {
        self.ask(|_| Heartbeat::LeaseLeft(id)).await
    }

    async fn ask(
        &self,
        heartbeat: impl FnOnce(NodeId) -> Heartbeat,
    ) -> Result<TtlStatus, ReadError> {
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => {
                retry::keep_alive(&**server, heartbeat(server.id())).boxed().await
            }
            Some(Backend::Edge(edge)) => {
                retry::keep_alive(&**edge, heartbeat(edge.id())).boxed().await
            }
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(solo)) => Ok(solo.keep_alive(heartbeat(NodeId(1)))),
            None => Err(ReadError::NotSynced),
        }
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
        self.agent_credentials.as_ref()?.ends()
    }

    /// Returns since when a server has been up or down without a break, but no longer than this
    /// agent has observed it.
    pub fn stable_since(&self, server: NodeId) -> SystemTime {
        self.server_stability.since(server)
    }

    /// Returns the id and the term for response headers. Cheaper than `cluster_status`.
    pub fn header_info(&self) -> HeaderInfo {
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => server.header_info(),
            Some(Backend::Edge(edge)) => edge.header_info(),
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(_)) => HeaderInfo { id: NodeId(1), term: 1 },
            None => HeaderInfo { id: NodeId(0), term: 0 },
        }
    }

    /// Returns this agent's current status in the cluster.
    pub fn cluster_status(&self) -> ClusterStatus {
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => server.cluster_status(),
            Some(Backend::Edge(edge)) => edge.cluster_status(),
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(solo)) => solo.cluster_status(),
            None => self.backend_slot.cluster_status(),
        }
    }
}
