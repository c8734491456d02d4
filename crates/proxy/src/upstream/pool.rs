//! Connections to one instance that requests can use.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use remora_model::limits;

use super::Upstream;
use super::endpoint::EndpointTarget;
use super::http2::{Http2Connection, Lease};
use crate::transport::stream::Stream;

/// A connection is not used this shortly before the instance closes it: the request might cross the
/// close, and could not be repeated. Node's client keeps the same margin.
const CLOSE_MARGIN: Duration = Duration::from_secs(1);

/// The connections to one instance, for clients of any version of HTTP.
#[derive(Default)]
pub(crate) struct Pool(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    /// Idle connections of HTTP/1, the oldest first.
    idle: VecDeque<IdleStream>,
    /// Connections of HTTP/2, which requests share.
    shared: Vec<Arc<Http2Connection>>,
    /// The instance has been removed, so no connection is kept any more.
    is_retired: bool,
    /// No connection is older than this. None without a maximum age.
    renewed: Option<Instant>,
}

struct IdleStream {
    stream: Stream,
    since: Instant,
    /// How long it may be idle. None if the instance has not announced when it closes it.
    max_idle_time: Option<Duration>,
}

impl IdleStream {
    fn is_usable(&mut self, max_idle_time: Option<Duration>) -> bool {
        max_idle_time.is_none_or(|max| self.since.elapsed() < max) && self.stream.is_reusable()
    }
}

impl Pool {
    /// Returns the newest idle connection that seems to be alive. `max_idle_time` applies unless
    /// the instance has announced its own timeout.
    pub(crate) fn take(&self, max_idle_time: Option<Duration>) -> Option<Stream> {
        loop {
            let mut idle = self.0.lock().idle.pop_back()?;
            if idle.is_usable(idle.max_idle_time.or(max_idle_time)) {
                return Some(idle.stream);
            }
        }
    }

    /// Keeps a connection that a request has `used`. The instance closes it after `idle_timeout`, if
    /// that is set.
    pub(crate) fn put(&self, used: Range<Instant>, stream: Stream, idle_timeout: Option<Duration>) {
        let max_idle_time = idle_timeout.map(|timeout| timeout - CLOSE_MARGIN.min(timeout / 2));
        let mut connections = self.0.lock();
        let is_aged = connections.renewed.is_some_and(|renewed| used.start < renewed);
        if !connections.is_retired && !is_aged && connections.idle.len() < limits::POOL_IDLE {
            connections.idle.push_back(IdleStream { stream, since: used.end, max_idle_time });
        }
    }

    /// Returns a stream of an HTTP/2 connection with room for one. Otherwise returns a connection
    /// to wait for: one that is being opened, or a new one from `open`.
    pub(crate) fn lease(
        &self,
        open: impl FnOnce() -> Arc<Http2Connection>,
    ) -> Result<Lease, Arc<Http2Connection>> {
        let mut connections = self.0.lock();
        if let Some(lease) = connections.shared.iter().find_map(|shared| shared.lease()) {
            return Ok(lease);
        }
        connections.shared.retain(|shared| !shared.is_closed());
        if let Some(opening) = connections.shared.iter().find(|shared| shared.is_opening()) {
            return Err(opening.clone());
        }
        let opening = open();
        if !connections.is_retired {
            connections.shared.push(opening.clone());
        }
        Err(opening)
    }

    /// Closes the idle connections of HTTP/1. One was dead, so the older ones may be dead too.
    pub(crate) fn clear_idle(&self) {
        let idle = std::mem::take(&mut self.0.lock().idle);
        drop(idle);
    }

    /// Gives up all connections if the oldest may have reached `max_age`. Their requests continue.
    pub(crate) fn renew(&self, max_age: Duration) {
        let mut connections = self.0.lock();
        if connections.renewed.is_none_or(|renewed| renewed.elapsed() >= max_age) {
            connections.renewed = Some(Instant::now());
            connections.idle.clear();
            connections.shared.clear();
        }
    }

    /// Closes all connections once their requests have ended, and keeps none from now on.
    pub(crate) fn retire(&self) {
        let retired = Connections { is_retired: true, ..Connections::default() };
        let connections = std::mem::replace(&mut *self.0.lock(), retired);
        drop(connections);
    }

    /// Closes the connections that the instance has closed, or that have been idle for too long.
    pub(crate) fn prune(&self, max_idle_time: Duration) {
        let mut connections = self.0.lock();
        connections.idle.retain_mut(|idle| {
            let max = idle.max_idle_time.map_or(max_idle_time, |own| own.min(max_idle_time));
            idle.is_usable(Some(max))
        });
        connections.shared.retain(|shared| !shared.is_closed() && !shared.is_unused(max_idle_time));
    }
}

/// The connections that belong to one client connection, at most one pool per service. NTLM and
/// Negotiate authenticate a connection, so whoever used it next would act as this client.
#[derive(Default)]
pub(crate) struct PrivatePools(Mutex<Vec<PrivatePool>>);

struct PrivatePool {
    label: String,
    target: Arc<EndpointTarget>,
    pool: Arc<Pool>,
}

impl PrivatePools {
    /// Returns the instance of this upstream at which the client has authenticated, if any.
    pub(crate) fn target(&self, upstream: &Upstream) -> Option<Arc<EndpointTarget>> {
        let mut pools = self.0.lock();
        let position = pools.iter().position(|private| private.label == upstream.label)?;
        let target = pools.get(position)?.target.clone();
        if upstream.targets().iter().any(|member| Arc::ptr_eq(member, &target)) {
            return Some(target);
        }
        pools.swap_remove(position);
        None
    }

    /// Returns the client's pool for this instance, which replaces one for another instance.
    pub(crate) fn pool(&self, upstream: &Upstream, target: &Arc<EndpointTarget>) -> Arc<Pool> {
        let mut pools = self.0.lock();
        if let Some(private) = pools.iter().find(|private| Arc::ptr_eq(&private.target, target)) {
            return private.pool.clone();
        }
        pools.retain(|private| private.label != upstream.label && !private.target.has_departed());
        let pool = Arc::<Pool>::default();
        let label = upstream.label.clone();
        pools.push(PrivatePool { label, target: target.clone(), pool: pool.clone() });
        pool
    }
}
