//! One instance: address, load, health, idle connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use remora_lifecycle::Shutdown;
use remora_model::Endpoint;

use super::http2::Http2Pool;
use super::metrics::InstanceMetrics;
use super::pool::Pool;
use crate::balance::{PassiveHealth, PeakEwma, SetMember};

/// An instance that connections are made to. It lives as long as the instance is in the set,
/// whatever else changes there, and as long as a request to it is in flight.
pub(super) struct EndpointTarget {
    pub endpoint: Endpoint,
    pub load: Arc<PeakEwma>,
    pub health: PassiveHealth,
    pub pool: Pool,
    pub http2: Http2Pool,
    pub meter: InstanceMetrics,
    /// Begins when a failing check removes the instance from the set.
    pub failing: Shutdown,
    /// Begins when the instance leaves the set for any reason.
    pub removed: Shutdown,
    /// Identifies the instance for consistent hashing.
    identity: String,
    /// When the instance joined the set.
    joined: Duration,
    /// When the instance last began a response, in milliseconds of the upstream's clock.
    last_response: AtomicU64,
    /// The reason of the last ejection.
    reason: Mutex<String>,
}

/// Identifies an instance at an address: everything but the weight.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct EndpointKey<'e> {
    node: &'e str,
    id: &'e str,
    host: &'e str,
    port: u16,
    socket: Option<&'e str>,
}

impl<'e> EndpointKey<'e> {
    pub(super) fn of(endpoint: &'e Endpoint) -> EndpointKey<'e> {
        let Endpoint { node, id, host, port, socket, weight: _ } = endpoint;
        EndpointKey { node, id, host, port: *port, socket: socket.as_deref() }
    }
}

/// A target in one endpoint set. Its weight may differ in the next one.
pub(super) struct WeightedTarget {
    pub target: Arc<EndpointTarget>,
    pub weight: u16,
    /// The time over which a new instance's share of the traffic rises to its full weight.
    pub slow_start: Duration,
}

impl SetMember for WeightedTarget {
    fn weight(&self) -> u16 {
        self.weight
    }

    fn load(&self) -> &PeakEwma {
        &self.target.load
    }

    fn identity(&self) -> &[u8] {
        self.target.identity.as_bytes()
    }

    fn warmth(&self, now: Duration) -> f64 {
        if self.slow_start.is_zero() {
            return 1.0;
        }
        let age = now.saturating_sub(self.target.joined);
        // A new instance needs a few requests to warm up, so its share is never zero.
        (age.as_secs_f64() / self.slow_start.as_secs_f64()).clamp(0.05, 1.0)
    }
}

impl EndpointTarget {
    /// `joined`: when the instance joined the set.
    pub(super) fn new(
        endpoint: Endpoint,
        joined: Duration,
        meter: InstanceMetrics,
    ) -> EndpointTarget {
        let identity = format!("{}/{}", endpoint.node, endpoint.id);
        let (load, health, pool, http2, failing, removed, last_response, reason) =
            Default::default();
        EndpointTarget {
            endpoint,
            load,
            health,
            pool,
            http2,
            meter,
            failing,
            removed,
            identity,
            joined,
            last_response,
            reason,
        }
    }

    /// Returns `host:port` or `unix:PATH`, for logs and errors.
    pub(super) fn address(&self) -> String {
        address(&self.endpoint)
    }

    /// Records why the instance was ejected.
    pub(super) fn set_ejection_reason(&self, reason: &str) {
        reason.clone_into(&mut self.reason.lock());
    }

    /// Returns why the instance was ejected last; empty if it never was.
    pub(super) fn reason(&self) -> String {
        self.reason.lock().clone()
    }

    /// Records that the instance has begun a response.
    pub(super) fn record_response(&self, now: Duration) {
        self.last_response.store(millis(now), Ordering::Relaxed);
    }

    /// Returns when the instance last began a response, to any client.
    pub(super) fn last_response(&self) -> Duration {
        Duration::from_millis(self.last_response.load(Ordering::Relaxed))
    }
}

/// Returns `host:port` or `unix:PATH`.
pub(super) fn address(endpoint: &Endpoint) -> String {
    match (&endpoint.socket, endpoint.ip()) {
        (Some(path), _) => format!("unix:{path}"),
        (None, Some(ip)) => SocketAddr::new(ip, endpoint.port).to_string(),
        (None, None) => format!("{}:{}", endpoint.host, endpoint.port),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
