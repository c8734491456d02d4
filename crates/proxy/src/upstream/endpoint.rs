//! One instance: address, load, health, idle connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use remora_model::Endpoint;

use super::departure::Departure;
use super::metrics::InstanceMetrics;
use super::pool::Pool;
use super::versions::Versions;
use crate::balance::{PassiveHealth, PeakEwma, SetMember};
use crate::transport::connect::address;

/// An instance that connections are made to. It lives as long as the instance is in the set,
/// whatever else changes there, and as long as a request to it is in flight.
pub(crate) struct EndpointTarget {
    pub endpoint: Endpoint,
    pub load: Arc<PeakEwma>,
    pub health: Arc<PassiveHealth>,
    pub pool: Pool,
    /// The versions of HTTP that the instance is known to support.
    pub versions: Mutex<Versions>,
    pub has_served_http1: AtomicBool,
    /// The number of responses over HTTP/2. It wraps around.
    pub http2_responses: AtomicU32,
    /// The hash key of the sticky session that had the last error.
    pub last_failed_session: Mutex<Option<u64>>,
    pub meter: InstanceMetrics,
    pub departure: Departure,
    /// Wakes the requests that wait for the instance when its check falls silent.
    check_silenced: Notify,
    /// Identifies the instance for consistent hashing.
    identity: String,
    /// When the instance joined the set. None: it was there from the start.
    joined: Option<Duration>,
    /// The reason of the last ejection.
    reason: Mutex<String>,
}

/// Identifies an instance at an address: everything but the weight.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct EndpointKey<'e> {
    datacenter: Option<&'e str>,
    node: &'e str,
    id: &'e str,
    host: &'e str,
    port: u16,
    socket: Option<&'e str>,
}

impl<'e> EndpointKey<'e> {
    pub(crate) fn of(endpoint: &'e Endpoint) -> EndpointKey<'e> {
        let Endpoint { datacenter, node, id, host, port, socket, weight: _ } = endpoint;
        let datacenter = datacenter.as_deref();
        EndpointKey { datacenter, node, id, host, port: *port, socket: socket.as_deref() }
    }
}

/// A target in one endpoint set. Its weight may differ in the next one.
pub(crate) struct WeightedTarget {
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
        let Some(joined) = self.target.joined.filter(|_| !self.slow_start.is_zero()) else {
            return 1.0;
        };
        let age = now.saturating_sub(joined);
        // A new instance needs a few requests to warm up, so its share is never zero.
        (age.as_secs_f64() / self.slow_start.as_secs_f64()).clamp(0.05, 1.0)
    }
}

impl EndpointTarget {
    /// `joined`: when the instance joined the set. `load`: that of an earlier membership if some of
    /// its requests are still open.
    pub(crate) fn new(
        endpoint: Endpoint,
        joined: Option<Duration>,
        load: Arc<PeakEwma>,
        meter: InstanceMetrics,
    ) -> EndpointTarget {
        EndpointTarget {
            identity: format!("{}/{}", endpoint.qualified_node(), endpoint.id),
            endpoint,
            load,
            health: Arc::default(),
            pool: Pool::default(),
            versions: Mutex::default(),
            last_failed_session: Mutex::default(),
            has_served_http1: AtomicBool::new(false),
            http2_responses: AtomicU32::new(0),
            meter,
            departure: Departure::default(),
            check_silenced: Notify::new(),
            joined,
            reason: Mutex::default(),
        }
    }

    /// Returns the target for the same instance after a reload has changed the upstream's settings.
    /// It keeps what was observed, but no connections.
    pub(crate) fn successor(&self, meter: InstanceMetrics) -> EndpointTarget {
        let successor = EndpointTarget {
            health: self.health.clone(),
            reason: Mutex::new(self.reason()),
            ..EndpointTarget::new(self.endpoint.clone(), self.joined, self.load.clone(), meter)
        };
        successor.departure.set_guess(self.departure.is_guess());
        successor
    }

    pub(crate) fn set_check_silent(&self, is_silent: bool) {
        self.load.silence.set_check_silent(is_silent);
        if is_silent {
            self.check_silenced.notify_waiters();
        }
    }

    pub(crate) async fn until_check_silent(&self) {
        let silenced = self.check_silenced.notified();
        if !self.load.silence.is_check_silent() {
            silenced.await;
        }
    }

    /// Returns whether the instance is out of the set. If it comes back, new requests use another
    /// target, which shares the load of this one.
    pub(crate) fn has_departed(&self) -> bool {
        self.departure.has_begun()
    }

    /// Returns `host:port` or `unix:PATH`, for logs and errors.
    pub(crate) fn address(&self) -> String {
        address(&self.endpoint)
    }

    /// Records why the instance was ejected.
    pub(crate) fn set_ejection_reason(&self, reason: &str) {
        reason.clone_into(&mut self.reason.lock());
    }

    /// Returns why the instance was ejected last; empty if it never was.
    pub(crate) fn reason(&self) -> String {
        self.reason.lock().clone()
    }
}
