//! Limits the watches of a stream and of the agent. Each one holds its keys until it is cancelled.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use remora_model::{KeyRange, limits};

use super::watcher::WatchRejected;

/// About the memory of a watch without its keys.
const WATCH_BYTES: usize = 1024;

static AGENT: Semaphore = Semaphore::const_new(limits::WATCHES);

/// The watches that one stream may still create.
pub(super) struct WatchQuota(Arc<Semaphore>);

/// The share of one watch, which is released when this is dropped.
pub(super) struct WatchPermit {
    _stream: OwnedSemaphorePermit,
    _agent: SemaphorePermit<'static>,
}

impl Default for WatchQuota {
    fn default() -> WatchQuota {
        WatchQuota(Arc::new(Semaphore::new(limits::WATCHES_PER_STREAM)))
    }
}

impl WatchQuota {
    pub(super) fn acquire(&self, range: &KeyRange) -> Result<WatchPermit, WatchRejected> {
        let weight = 1 + (range.key.len() + range.end.len()) / WATCH_BYTES;
        let weight = u32::try_from(weight).unwrap_or(u32::MAX);
        let stream = self.0.clone().try_acquire_many_owned(weight);
        match (stream, AGENT.try_acquire_many(weight)) {
            (Ok(stream), Ok(agent)) => Ok(WatchPermit { _stream: stream, _agent: agent }),
            _ => Err(WatchRejected::TooMany),
        }
    }
}
