//! Holds the backend; empty until the agent has joined.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use remora_model::{NodeId, Role};
use remora_telemetry::{Counter, Gauge, Histogram, Metrics, latencies};

use super::Backend;
use crate::handle::probe::Prober;
use crate::peer::config::Config;
use crate::peer::read_batch::ReadBatcher;
use crate::peer::status::ClusterStatus;
use crate::server::Server;

/// Holds the backend once the agent has joined, and the metrics of proposals.
pub struct BackendSlot {
    backend: OnceLock<Backend>,
    /// A server that bootstraps a cluster with others, before the cluster serves requests.
    waiting_server: OnceLock<Arc<Server>>,
    prober: OnceLock<Prober>,
    reads: OnceLock<ReadBatcher>,
    expected_role: Role,
    since: Instant,
    proposals: Counter,
    failures: Counter,
    pending: Gauge,
    durations: Histogram,
}

/// A proposal in flight, until its outcome is known or the caller is cancelled.
pub struct ProposalGuard<'a> {
    slot: &'a BackendSlot,
    begun: Instant,
}

impl ProposalGuard<'_> {
    pub fn ended(self, ok: bool) {
        self.slot.proposals.inc();
        self.slot.durations.observe(self.begun.elapsed().as_secs_f64());
        if !ok {
            self.slot.failures.inc();
        }
    }
}

impl Drop for ProposalGuard<'_> {
    fn drop(&mut self) {
        self.slot.pending.dec();
    }
}

impl BackendSlot {
    pub fn new(config: &Config, metrics: &Metrics) -> BackendSlot {
        let failures = metrics.register(
            "cluster_proposal_failures",
            "Commands proposed by this agent whose outcome is unknown",
            Counter::default(),
        );
        let known = "etcd_server_proposals_failed";
        metrics.register_unprefixed(
            known,
            "Commands proposed by this agent whose outcome is unknown",
            failures.clone(),
        );
        BackendSlot {
            backend: OnceLock::new(),
            waiting_server: OnceLock::new(),
            prober: OnceLock::new(),
            reads: OnceLock::new(),
            expected_role: if config.may_serve() { Role::Server } else { config.follower_role() },
            since: Instant::now(),
            proposals: metrics.register(
                "cluster_proposals",
                "Commands proposed by this agent",
                Counter::default(),
            ),
            failures,
            pending: metrics.register_unprefixed(
                "etcd_server_proposals_pending",
                "Commands proposed by this agent that are in flight",
                Gauge::default(),
            ),
            durations: metrics.register(
                "cluster_proposal_seconds",
                "Time until a command that this agent has proposed is applied, or has failed",
                latencies(),
            ),
        }
    }

    /// Sets the backend once the agent has joined. It stays until the agent stops.
    pub fn open(&self, backend: Backend) {
        // Called only once.
        let _ = self.backend.set(backend);
    }

    /// Sets a server that has joined, but must not serve requests before `open`.
    pub fn hold(&self, server: Arc<Server>) {
        // Called only once.
        let _ = self.waiting_server.set(server);
    }

    /// Sets the batcher for linearizable reads.
    pub fn set_reads(&self, reads: ReadBatcher) {
        // Called only once.
        let _ = self.reads.set(reads);
    }

    pub fn reads(&self) -> Option<&ReadBatcher> {
        self.reads.get()
    }

    pub fn backend(&self) -> Option<&Backend> {
        self.backend.get()
    }

    /// Sets the prober, which introduces this agent to others.
    pub fn set_prober(&self, prober: Prober) {
        // Called only once.
        let _ = self.prober.set(prober);
    }

    pub fn prober(&self) -> Option<&Prober> {
        self.prober.get()
    }

    pub fn proposing(&self) -> ProposalGuard<'_> {
        self.pending.inc();
        ProposalGuard { slot: self, begun: Instant::now() }
    }

    /// Returns the status of an agent that has not joined yet.
    pub fn cluster_status(&self) -> ClusterStatus {
        if let Some(server) = self.waiting_server.get() {
            let cluster_status = server.cluster_status();
            return ClusterStatus {
                leader: None,
                leader_addr: None,
                synced: false,
                ..cluster_status
            };
        }
        ClusterStatus {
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
        }
    }
}
