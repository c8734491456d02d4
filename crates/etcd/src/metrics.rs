//! Metrics of etcd's API, under etcd's names.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use remora_telemetry::Metrics;

use remora_etcd_proto::TxnResponse;
use remora_etcd_proto::response_op::Response;

use super::grpc_metrics::GrpcMetrics;

/// Metrics of etcd's API. Clones share their counters.
#[derive(Clone, Default)]
pub struct EtcdMetrics {
    pub(super) ranges: Counter,
    pub(super) puts: Counter,
    pub(super) deletes: Counter,
    txns: Counter,
    pub(super) granted: Counter,
    pub(super) revoked: Counter,
    pub(super) renewed: Counter,
    pub(super) streams: Gauge,
    pub(super) watchers: Gauge,
    pub(super) slow: Gauge,
    pub(super) handled: GrpcMetrics,
}

impl EtcdMetrics {
    pub(super) fn new(metrics: &Metrics) -> EtcdMetrics {
        let count = |name, help| metrics.register_unprefixed(name, help, Counter::default());
        let gauge = |name, help| metrics.register_unprefixed(name, help, Gauge::default());
        EtcdMetrics {
            ranges: count("etcd_mvcc_range", "Ranges that this agent has read for clients"),
            puts: count("etcd_mvcc_put", "Put requests from this agent's clients"),
            deletes: count("etcd_mvcc_delete", "Delete requests from this agent's clients"),
            txns: count("etcd_mvcc_txn", "Client transactions with several operations"),
            granted: count("etcd_debugging_lease_granted", "Leases granted through this agent"),
            revoked: count("etcd_debugging_lease_revoked", "Leases revoked through this agent"),
            renewed: count("etcd_debugging_lease_renewed", "Leases renewed through this agent"),
            streams: gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams"),
            watchers: gauge(
                "etcd_debugging_mvcc_watcher_total",
                "Open watches on all watch streams",
            ),
            slow: gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Watchers whose client reads slower than events arrive",
            ),
            handled: GrpcMetrics::new(metrics),
        }
    }

    /// Counts each operation that was executed, including those of nested transactions.
    pub(super) fn txn(&self, done: &TxnResponse) {
        for response in done.responses.iter().filter_map(|done| done.response.as_ref()) {
            match response {
                Response::ResponseRange(_) => self.ranges.inc(),
                Response::ResponsePut(_) => self.puts.inc(),
                Response::ResponseDeleteRange(_) => self.deletes.inc(),
                Response::ResponseTxn(inner) => {
                    self.txn(inner);
                    continue;
                }
            };
        }
        if done.responses.len() > 1 {
            self.txns.inc();
        }
    }
}

/// A part of a gauge's value, which is subtracted on drop.
pub(super) struct GaugeGuard {
    gauge: Gauge,
    count: i64,
}

impl GaugeGuard {
    pub(super) fn new(gauge: &Gauge, count: usize) -> GaugeGuard {
        let mut held = GaugeGuard { gauge: gauge.clone(), count: 0 };
        held.set(count);
        held
    }

    pub(super) fn set(&mut self, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.gauge.inc_by(count - self.count);
        self.count = count;
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_counts_until_it_is_dropped() {
        let gauge = Gauge::default();
        let mut one = GaugeGuard::new(&gauge, 2);
        let other = GaugeGuard::new(&gauge, 3);
        one.set(4);
        assert_eq!(gauge.get(), 7);
        drop(one);
        assert_eq!(gauge.get(), 3);
        drop(other);
        assert_eq!(gauge.get(), 0);
    }
}
