//! Idle connections to one instance.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::model::limits;

use super::stream::Stream;

/// Connection pool of one instance, for HTTP/1 clients.
#[derive(Default)]
pub(super) struct Pool {
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// Sorted by idle time, the longest first.
    streams: VecDeque<(Duration, Stream)>,
    /// The instance has been removed, so no connection is kept any more.
    retired: bool,
}

impl Pool {
    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a connection that seems to be alive. Drops the dead ones that it finds.
    pub(super) fn take(&self) -> Option<Stream> {
        loop {
            let (_, mut stream) = self.idle().streams.pop_back()?;
            if stream.is_reusable() {
                return Some(stream);
            }
        }
    }

    pub(super) fn put(&self, now: Duration, stream: Stream) {
        let mut idle = self.idle();
        if idle.retired {
            return;
        }
        idle.streams.push_back((now, stream));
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
        while idle.streams.front().is_some_and(|(since, _)| now.saturating_sub(*since) > most) {
            idle.streams.pop_front();
        }
    }
}
