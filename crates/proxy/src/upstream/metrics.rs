//! Metrics per upstream.

use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use remora_http::GRPC_CODES;
use remora_model::Endpoint;
use remora_telemetry::{Labels, Metrics};

use super::instance_series::{InstanceSeries, SeriesHandle};
use super::traffic::UpstreamRequests;
use crate::balance::RecentRequests;

const STATUS_CLASSES: [&str; 6] = ["other", "1xx", "2xx", "3xx", "4xx", "5xx"];

/// The metric families of all upstreams.
pub(crate) struct ProxyMetrics {
    instances: Arc<InstanceSeries>,
    grpc_calls: Family<Labels, Counter>,
    requests: Family<Labels, Counter>,
    connections: Family<Labels, Counter>,
    connect_failures: Family<Labels, Counter>,
    refused: Family<Labels, Counter>,
    unserved: Family<Labels, Counter>,
    dropped_datagrams: Family<Labels, Counter>,
    active: Family<Labels, Gauge>,
    endpoints: Family<Labels, Gauge>,
}

/// The metrics of one instance.
pub(crate) struct InstanceMetrics {
    pub series: SeriesHandle,
    /// Statistics of the last minute, for `status`. Scrapers compute them from the other metrics.
    pub recent: RecentRequests,
}

impl InstanceMetrics {
    /// Records that a response has begun after this time.
    pub(crate) fn responded(&self, now: Duration, latency: Duration) {
        self.series.responded(latency);
        self.timed(now, latency);
    }

    /// Records an attempt with a latency, for the statistics only.
    pub(crate) fn timed(&self, now: Duration, latency: Duration) {
        self.recent.responded(now, latency);
    }

    /// Records an attempt without a latency: one that got no response, or a UDP session.
    pub(crate) fn untimed(&self, now: Duration) {
        self.recent.untimed(now);
    }

    pub(crate) fn failed(&self, now: Duration) {
        self.series.failed();
        self.recent.failed(now);
    }
}

/// The metrics of one upstream, looked up once so that counting takes no lock.
pub(crate) struct UpstreamMetrics {
    service: String,
    families: Arc<ProxyMetrics>,
    /// By the first digit of the status. The first one counts all other statuses.
    requests: [Counter; 6],
    /// By status code. A series exists only once a call has ended with its code.
    grpc_calls: [OnceLock<Counter>; GRPC_CODES.len()],
    connections: Counter,
    pub connect_failures: Counter,
    pub refused: Counter,
    /// Requests and connections for this service that got no instance since the agent's start.
    pub unserved: Counter,
    /// The calls of clients in the last minute, for `status`.
    pub recent: Arc<UpstreamRequests>,
    active: Gauge,
    pub endpoints: Gauge,
}

impl ProxyMetrics {
    pub(crate) fn new(metrics: &Metrics) -> ProxyMetrics {
        let counters = |name: &str, help: &str| metrics.register(name, help, Family::default());
        let gauges = |name: &str, help: &str| metrics.register(name, help, Family::default());
        ProxyMetrics {
            instances: Arc::new(InstanceSeries::new(metrics)),
            grpc_calls: counters("proxy_grpc_calls", "gRPC calls by service and status code"),
            requests: counters("proxy_requests", "Requests by service and class of status"),
            connections: counters("proxy_connections", "Accepted connections by service"),
            connect_failures: counters(
                "proxy_connect_failures",
                "Instances that could not be connected to, by service",
            ),
            refused: counters("proxy_refused", "Connections rejected by the limit, by service"),
            unserved: counters(
                "proxy_unserved",
                "Requests and connections that got no instance, by service",
            ),
            dropped_datagrams: counters(
                "proxy_dropped_datagrams",
                "UDP datagrams that were not delivered, by service and reason",
            ),
            active: gauges("proxy_active", "Connections open now, by service"),
            endpoints: gauges("proxy_endpoints", "Instances in the balancing set, by service"),
        }
    }

    /// Removes the gauge of a service that has no upstream any more. Its counters stay.
    pub(crate) fn forget(&self, service: &str) {
        self.endpoints.remove(&vec![("service", service.to_owned())]);
    }

    /// Removes the series of an HTTP service that [`ProxyMetrics::forget`] leaves.
    pub(crate) fn forget_traffic(&self, service: &str) {
        let label = ("service", service.to_owned());
        for class in STATUS_CLASSES {
            self.requests.remove(&vec![label.clone(), ("class", class.to_owned())]);
        }
        for code in GRPC_CODES {
            self.grpc_calls.remove(&vec![label.clone(), ("code", code.to_owned())]);
        }
        let labels = vec![label];
        for family in [&self.connections, &self.connect_failures, &self.refused, &self.unserved] {
            family.remove(&labels);
        }
        self.active.remove(&labels);
    }

    pub(crate) fn upstream(self: &Arc<Self>, service: &str) -> UpstreamMetrics {
        let of = || vec![("service", service.to_owned())];
        let class = |class: &str| {
            let labels = vec![("service", service.to_owned()), ("class", class.to_owned())];
            self.requests.get_or_create(&labels).clone()
        };
        UpstreamMetrics {
            service: service.to_owned(),
            families: self.clone(),
            requests: STATUS_CLASSES.map(class),
            grpc_calls: Default::default(),
            connections: self.connections.get_or_create(&of()).clone(),
            connect_failures: self.connect_failures.get_or_create(&of()).clone(),
            refused: self.refused.get_or_create(&of()).clone(),
            unserved: self.unserved.get_or_create(&of()).clone(),
            recent: Arc::default(),
            active: self.active.get_or_create(&of()).clone(),
            endpoints: self.endpoints.get_or_create(&of()).clone(),
        }
    }
}

/// Why a datagram of a client or of an instance was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// The kernel's receive buffer was full.
    Overflow,
    /// Its client had to wait, and the queue for that was full.
    QueueFull,
    NoInstance,
    /// The instance's port is closed, or its host cannot be reached or resolved.
    Unreachable,
    /// The agent could not open a socket, even by evicting a session.
    NoSocket,
    /// The kernel or the network rejected this datagram, for example because of its size.
    SendFailed,
    /// An instance has the listener's own address.
    Loop,
    /// It still waited when the listener was closed.
    Closed,
}

impl DropReason {
    pub(crate) const ALL: [DropReason; 8] = [
        DropReason::Overflow,
        DropReason::QueueFull,
        DropReason::NoInstance,
        DropReason::Unreachable,
        DropReason::NoSocket,
        DropReason::SendFailed,
        DropReason::Loop,
        DropReason::Closed,
    ];

    fn as_str(self) -> &'static str {
        match self {
            DropReason::Overflow => "overflow",
            DropReason::QueueFull => "queue_full",
            DropReason::NoInstance => "no_instance",
            DropReason::Unreachable => "unreachable",
            DropReason::NoSocket => "no_socket",
            DropReason::SendFailed => "send_failed",
            DropReason::Loop => "loop",
            DropReason::Closed => "closed",
        }
    }
}

/// Counts a connection as open until dropped.
pub(crate) struct ConnectionGuard(Gauge, Arc<UpstreamRequests>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.dec();
        self.1.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl UpstreamMetrics {
    pub(crate) fn open(&self) -> ConnectionGuard {
        self.connections.inc();
        self.active.inc();
        self.recent.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionGuard(self.active.clone(), self.recent.clone())
    }

    /// Returns how many connections were accepted, and how many are open.
    pub(crate) fn uses(&self) -> (u64, i64) {
        (self.connections.get(), self.active.get())
    }

    /// Records that a request or a connection got no instance at all. `now` is from the upstream's
    /// clock.
    pub(crate) fn unserved(&self, now: Duration, why: &dyn Display) {
        self.unserved.inc();
        self.recent.unserved(now, why);
    }

    /// Records that the limit of connections has kept a client from an instance. That has a metric
    /// of its own, so it counts only in the recent statistics.
    pub(crate) fn limited(&self, now: Duration) {
        self.recent.unserved(now, &"the upstream is at `max_connections`");
    }

    pub(crate) fn instance(&self, endpoint: &Endpoint) -> InstanceMetrics {
        InstanceMetrics {
            series: self.families.instances.add(&self.service, endpoint),
            recent: RecentRequests::default(),
        }
    }

    /// Counts datagrams that were not delivered.
    pub(crate) fn dropped(&self, reason: DropReason, count: usize) {
        let labels =
            vec![("service", self.service.clone()), ("reason", reason.as_str().to_owned())];
        self.families.dropped_datagrams.get_or_create(&labels).inc_by(count as u64);
    }

    /// Counts a gRPC call by the name of its status code.
    pub(crate) fn grpc_call(&self, code: &str) {
        let mut counters = GRPC_CODES.iter().zip(&self.grpc_calls);
        let Some((_, counter)) = counters.find(|(name, _)| **name == code) else { return };
        let counter = counter.get_or_init(|| {
            let labels = vec![("service", self.service.clone()), ("code", code.to_owned())];
            self.families.grpc_calls.get_or_create(&labels).clone()
        });
        counter.inc();
    }

    pub(crate) fn request(&self, status: u16) {
        let class = usize::from(status / 100);
        if let Some(counter) = self.requests.get(class).or(self.requests.first()) {
            counter.inc();
        }
    }
}
