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

    /// Runs a proposal and records its result. One that is cancelled counts only as pending.
    pub async fn measure<T, E>(
        &self,
        proposal: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.pending.inc();
        let _pending = PendingGuard(&self.pending);
        let begun = Instant::now();
        let result = proposal.await;
        self.proposals.inc();
        self.durations.observe(begun.elapsed().as_secs_f64());
        if result.is_err() {
            self.failures.inc();
        }
        result
    }
}

/// A proposal in flight, until its outcome is known or the caller is cancelled.
struct PendingGuard<'a>(&'a Gauge);

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
