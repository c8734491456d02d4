//! How far this agent has come in joining its cluster, and its backend once it has one.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio::time::Instant;

use remora_model::{NodeId, Role};

use super::Backend;
use crate::edge::Edge;
use crate::peer::config::Config;
use crate::peer::status::ClusterStatus;
use crate::server::Server;

/// The phases of an agent, in their order. It never returns to an earlier one.
#[derive(Clone)]
pub enum Phase {
    Joining,
    /// A server that answers other agents, but serves no clients before its new cluster has enough
    /// voters. Most servers leave this phase at once.
    WaitingForVoters(Arc<Server>),
    Serving(Backend),
}

/// The phase of this agent. The startup publishes it, and the handle and the dispatcher of other
/// agents' requests read it. Every request does so several times, so a read takes no lock.
pub struct BackendSlot {
    phase: ArcSwap<Phase>,
    pub phase_changed: Notify,
    /// The role that this agent reports while it joins.
    expected_role: Role,
    since: Instant,
}

impl BackendSlot {
    pub fn new(config: &Config) -> BackendSlot {
        BackendSlot {
            phase: ArcSwap::from_pointee(Phase::Joining),
            phase_changed: Notify::new(),
            expected_role: if config.may_serve() { Role::Server } else { config.follower_role() },
            since: Instant::now(),
        }
    }

    pub fn publish(&self, phase: Phase) {
        self.phase.store(Arc::new(phase));
        self.phase_changed.notify_waiters();
    }

    pub fn phase(&self) -> Phase {
        Phase::clone(&self.phase.load())
    }

    pub fn is_waiting_for_voters(&self) -> bool {
        matches!(**self.phase.load(), Phase::WaitingForVoters(_))
    }

    /// Calls `inspect` with the backend if this agent serves clients. Unlike `backend`, this does
    /// not write to a reference count that all threads share.
    pub fn with_backend<T>(&self, inspect: impl FnOnce(&Backend) -> T) -> Option<T> {
        let phase = self.phase.load();
        match &**phase {
            Phase::Serving(backend) => Some(inspect(backend)),
            Phase::Joining | Phase::WaitingForVoters(_) => None,
        }
    }

    /// Returns the backend if this agent serves clients.
    pub fn backend(&self) -> Option<Backend> {
        self.with_backend(Backend::clone)
    }

    /// Waits until this agent serves clients.
    pub async fn until_serving(&self) -> Backend {
        loop {
            let changed = self.phase_changed.notified();
            match self.backend() {
                Some(backend) => return backend,
                None => changed.await,
            }
        }
    }

    /// Returns the server if this agent is one, and serves clients.
    pub fn server(&self) -> Option<Arc<Server>> {
        match self.backend()? {
            Backend::Server(server) => Some(server),
            _ => None,
        }
    }

    /// Returns the edge if this agent has joined as an edge or a relay.
    pub fn edge(&self) -> Option<Arc<Edge>> {
        self.with_backend(|backend| backend.edge().cloned())?
    }

    pub fn cluster_status(&self) -> ClusterStatus {
        let phase = self.phase.load();
        match &**phase {
            Phase::Serving(backend) => backend.cluster_status(),
            Phase::WaitingForVoters(server) => ClusterStatus {
                leader: None,
                leader_addr: None,
                synced: false,
                ..server.cluster_status()
            },
            Phase::Joining => ClusterStatus {
                id: NodeId(0),
                role: self.expected_role,
                raft: None,
                leader: None,
                leader_addr: None,
                term: 0,
                committed: 0,
                voters: Vec::new(),
                membership: 0,
                synced: false,
                last_contact: self.since.elapsed().max(Duration::from_millis(1)),
                upstream: None,
            },
        }
    }
}
