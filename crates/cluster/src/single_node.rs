//! A cluster of one without a log, for the frontends' tests.

#![allow(clippy::expect_used, clippy::panic, reason = "only tests run it")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use remora_model::{Applied, ClusterTime, NodeId, NodeName, Revision, Role};
use remora_replica::Writer;
use remora_state::{
    Admission, ClusterBootstrap, Command, Outcome, Proposal, Settings, SnapshotScope, Trust,
};
use remora_telemetry::Metrics;

use crate::backend::{Backend, BackendSlot};
use crate::handle::Cluster;
use crate::handle::server_stability::ServerStability;
use crate::membership::login::Authenticator;
use crate::peer::config::Config;
use crate::peer::export::ScanLimiter;
use crate::peer::messages::Heartbeat;
use crate::peer::own_tokens::OwnTokens;
use crate::peer::status::{ClusterStatus, RaftRole, TtlStatus};

/// The backend for tests: applies commands directly, without Raft.
pub struct SingleNode {
    writer: Mutex<Writer>,
    /// Every request to the leader waits for this lock. Tests hold it to do something in between.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// True if this agent is cut off from the leader.
    cut: AtomicBool,
    /// Another client's command, which is applied in one batch with every proposal.
    behind: Mutex<Option<Command>>,
}

impl SingleNode {
    pub async fn propose(&self, command: Command) -> (Outcome, Revision) {
        self.turn().await;
        let behind = self.behind.lock().clone();
        self.decide([command].into_iter().chain(behind))
    }

    pub async fn turn(&self) {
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

    pub fn keep_alive(&self, heartbeat: Heartbeat) -> TtlStatus {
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

    pub fn cluster_status(&self) -> ClusterStatus {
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
}

impl Cluster {
    /// Creates a bootstrapped cluster whose only member is `name`.
    pub fn solo(name: NodeName) -> Cluster {
        Cluster::solo_trusting(name, Trust::default())
    }

    /// Like `solo`, with a certificate authority.
    pub fn solo_trusting(name: NodeName, trust: Trust) -> Cluster {
        let (cluster, writer) = Cluster::blank(name.clone());
        let (writer, cut) = (Mutex::new(writer), AtomicBool::new(false));
        let solo = SingleNode { writer, turn: Arc::default(), cut, behind: Mutex::default() };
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
        cluster.backend_slot.open(Backend::SingleNode(Arc::new(solo)));
        cluster
    }

    /// Holds up proposals and linearizable reads until the guard is dropped.
    pub async fn hold(&self) -> OwnedMutexGuard<()> {
        self.alone().turn.clone().lock_owned().await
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

    fn alone(&self) -> &SingleNode {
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
        let config = Config::new(name.clone(), None);
        let backend_slot = Arc::new(BackendSlot::new(&config, &Metrics::default()));
        let authenticator = Arc::new(Authenticator::new(None));
        let scans = ScanLimiter::default();
        let own = OwnTokens::default();
        let server_stability = Arc::new(ServerStability::new(SystemTime::now()));
        let agent_credentials = None;
        (
            Cluster {
                name,
                replica,
                backend_slot,
                agent_credentials,
                authenticator,
                scans,
                own,
                server_stability,
            },
            writer,
        )
    }
}
