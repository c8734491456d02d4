//! Idle connections to one instance.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use remora_model::limits;

use super::stream::Stream;

/// A connection is not used this shortly before the instance closes it: the request might cross the
/// close, and could not be repeated. Node's client keeps the same margin.
const CLOSE_MARGIN: Duration = Duration::from_secs(1);

/// Connection pool of one instance, for HTTP/1 clients.
#[derive(Default)]
pub(super) struct Pool {
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// Sorted by idle time, the longest first.
    streams: VecDeque<IdleStream>,
    /// The instance has been removed, so no connection is kept any more.
    retired: bool,
}

struct IdleStream {
    stream: Stream,
    since: Duration,
    /// None if the instance has not announced when it closes the connection.
    expires: Option<Instant>,
}

impl Pool {
    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock()
    }

    /// Returns a connection that seems to be alive. Drops the dead ones that it finds.
    pub(super) fn take(&self) -> Option<Stream> {
        loop {
            let IdleStream { mut stream, expires, .. } = self.idle().streams.pop_back()?;
            if expires.is_none_or(|expires| Instant::now() < expires) && stream.is_reusable() {
                return Some(stream);
            }
        }
    }

    /// Keeps a connection. The instance closes it after `idle_timeout`, if that is set.
    pub(super) fn put(&self, now: Duration, stream: Stream, idle_timeout: Option<Duration>) {
        let usable = idle_timeout.map(|timeout| timeout - CLOSE_MARGIN.min(timeout / 2));
        let expires = usable.and_then(|usable| Instant::now().checked_add(usable));
        let mut idle = self.idle();
        if idle.retired {
            return;
        }
        idle.streams.push_back(IdleStream { stream, since: now, expires });
        if idle.streams.len() > limits::POOL_IDLE {
            idle.streams.pop_front();
        }
    }

    /// Closes all connections. One was found dead, so the others, which are older, may be dead too.
    pub(super) fn clear(&self) {
        let streams = std::mem::take(&mut self.idle().streams);
        drop(streams);
    }

    /// Closes all connections, and keeps none from now on.
    pub(super) fn retire(&self) {
        self.idle().retired = true;
        self.clear();
    }

    /// Closes the connections that have been idle for longer than `most`.
    pub(super) fn prune(&self, now: Duration, most: Duration) {
        let mut idle = self.idle();
        while idle.streams.front().is_some_and(|oldest| now.saturating_sub(oldest.since) > most) {
            idle.streams.pop_front();
        }
    }
}
