//! Counts the frames that HTTP/2 connections have taken and not yet sent.
//!
//! Each stream holds only a few small frames, but a connection may have thousands of streams. The
//! frames cannot be taken back, and waiting for them would let stalled streams block the others. So a
//! connection with a full backlog starts no further response.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;

use remora_model::limits;

use super::memory_limit;

/// Memory for the bookkeeping of one queued frame.
const FRAME_OVERHEAD: usize = 384;

/// The bytes of all backlogs.
static TOTAL: AtomicUsize = AtomicUsize::new(0);

/// The backlog of one connection.
#[derive(Clone, Default)]
pub(crate) struct Backlog(Arc<Counters>);

#[derive(Default)]
struct Counters {
    bytes: AtomicUsize,
    has_warned: AtomicBool,
}

/// A frame that counts until the connection drops it.
struct Unsent {
    data: Bytes,
    backlog: Backlog,
}

impl Backlog {
    pub(super) fn is_full(&self) -> bool {
        let bytes = self.0.bytes.load(Relaxed);
        let max = memory_limit() / limits::RESPONSE_BACKLOG_DIVISOR;
        let is_full = exceeds_share(bytes, TOTAL.load(Relaxed), max);
        if is_full && !self.0.has_warned.swap(true, Relaxed) {
            tracing::warn!(bytes, "an HTTP/2 client does not read its responses: refusing more");
        }
        is_full
    }

    /// Counts a frame for as long as the connection holds the result.
    pub(super) fn count(&self, data: Bytes) -> Bytes {
        for counter in [&self.0.bytes, &TOTAL] {
            counter.fetch_add(data.len() + FRAME_OVERHEAD, Relaxed);
        }
        Bytes::from_owner(Unsent { data, backlog: self.clone() })
    }
}

/// A connection may hold as much as remains free, so stalled ones always leave room for others.
fn exceeds_share(own: usize, total: usize, max: usize) -> bool {
    own > max.saturating_sub(total).max(limits::RESPONSE_SMALL)
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        for counter in [&self.backlog.0.bytes, &TOTAL] {
            counter.fetch_sub(self.data.len() + FRAME_OVERHEAD, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stalled_connection_leaves_half_of_the_rest() {
        let (max, mut total) = (128 << 20, 0);
        for share in [64 << 20, 32 << 20, 16 << 20] {
            assert!(!exceeds_share(share, total + share, max));
            assert!(exceeds_share(share + 1, total + share + 1, max));
            total += share;
        }
        assert!(!exceeds_share(limits::RESPONSE_SMALL, 2 * max, max));
    }

    #[test]
    fn a_frame_counts_until_its_last_part_is_dropped() {
        let backlog = Backlog::default();
        let rest = backlog.count(vec![0; 100].into()).split_off(60);
        assert_eq!(backlog.0.bytes.load(Relaxed), 100 + FRAME_OVERHEAD);
        drop(rest);
        assert_eq!(backlog.0.bytes.load(Relaxed), 0);
    }
}
