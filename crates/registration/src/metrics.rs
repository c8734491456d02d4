//! Metrics of registrations.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use remora_telemetry::Metrics;

/// Metrics of this agent's instances, catalog updates and heartbeats.
#[derive(Clone)]
pub(super) struct RegistrationMetrics {
    pub(super) services: Gauge,
    pub(super) failures: Counter,
    pub(super) missed_beats: Counter,
}

impl RegistrationMetrics {
    pub(super) fn new(metrics: &Metrics) -> RegistrationMetrics {
        let services = "Instances that this agent runs, those of Remora itself included";
        let failures = "Failed catalog updates of this agent";
        let missed = "Heartbeats of this agent that were not acknowledged";
        RegistrationMetrics {
            services: metrics.register("presence_services", services, Gauge::default()),
            failures: metrics.register("presence_failures", failures, Counter::default()),
            missed_beats: metrics.register("presence_missed_beats", missed, Counter::default()),
        }
    }
}
