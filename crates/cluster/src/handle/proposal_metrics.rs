//! Metrics of the commands that this agent proposes.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

use remora_telemetry::{Metrics, latencies};

pub struct ProposalMetrics {
    proposals: Counter,
    failures: Counter,
    pending: Gauge,
    durations: Histogram,
}

impl ProposalMetrics {
    pub fn register(metrics: &Metrics) -> ProposalMetrics {
        let help = "Commands proposed by this agent whose outcome is unknown";
        let failures = metrics.counter("cluster_proposal_failures", help);
        metrics.register_unprefixed("etcd_server_proposals_failed", help, failures.clone());
        ProposalMetrics {
            proposals: metrics.counter("cluster_proposals", "Commands proposed by this agent"),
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

    /// Counts a proposal as pending until the guard is dropped.
    pub fn begin(&self) -> ProposalGuard<'_> {
        self.pending.inc();
        ProposalGuard { metrics: self, begun: Instant::now() }
    }
}

/// A proposal in flight, until its outcome is known or the caller is cancelled.
pub struct ProposalGuard<'a> {
    metrics: &'a ProposalMetrics,
    begun: Instant,
}

impl ProposalGuard<'_> {
    pub fn ended(self, ok: bool) {
        self.metrics.proposals.inc();
        self.metrics.durations.observe(self.begun.elapsed().as_secs_f64());
        if !ok {
            self.metrics.failures.inc();
        }
    }
}

impl Drop for ProposalGuard<'_> {
    fn drop(&mut self) {
        self.metrics.pending.dec();
    }
}
