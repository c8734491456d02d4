//! The calls of an upstream as its clients have seen them. Each counts once, however many instances
//! were tried for it.

use std::fmt::{Display, Write as _};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::balance::{RecentCounts, RecentRequests, RecentSummary};

/// The traffic of an upstream between two calls of `Proxy::take_traffic`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The requests of clients. Connections over TCP, sessions over UDP.
    pub requests: u64,
    pub errors: u64,
    /// The requests that have a latency.
    pub responses: u64,
    /// The sum of these latencies.
    pub latency: Duration,
}

/// Counts each request both for the last minute and for the next [`Traffic`].
#[derive(Debug, Default)]
pub(crate) struct UpstreamRequests {
    recent: RecentRequests,
    responses: AtomicU64,
    latency_micros: AtomicU64,
    untimed: AtomicU64,
    errors: AtomicU64,
    /// When the last call has failed, and why.
    last_error: Mutex<(Duration, String)>,
    /// The open connections of clients.
    pub connections: AtomicU32,
}

impl UpstreamRequests {
    pub(crate) fn responded(&self, now: Duration, latency: Duration) {
        self.recent.responded(now, latency);
        self.responses.fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latency_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub(crate) fn untimed(&self, now: Duration) {
        self.recent.untimed(now);
        self.untimed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn continued(&self, now: Duration) {
        self.recent.continued(now);
    }

    /// Records that a call which is counted already has failed.
    pub(crate) fn failed(&self, now: Duration, why: &dyn Display) {
        self.recent.failed(now);
        self.record_error(now, why);
    }

    pub(crate) fn unserved(&self, now: Duration, why: &dyn Display) {
        self.recent.unserved(now);
        self.untimed.fetch_add(1, Ordering::Relaxed);
        self.record_error(now, why);
    }

    fn record_error(&self, now: Duration, why: &dyn Display) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        let (at, text) = &mut *self.last_error.lock();
        *at = now;
        text.clear();
        // Writing to a string cannot fail.
        let _ = write!(text, "{why}");
    }

    /// Returns how long ago the last call has failed, and why. The text is empty if none has.
    pub(crate) fn last_error(&self, now: Duration) -> (Duration, String) {
        let (at, text) = &*self.last_error.lock();
        (now.saturating_sub(*at), text.clone())
    }

    pub(crate) fn summary(&self, now: Duration) -> RecentSummary {
        self.recent.summary(now)
    }

    pub(crate) fn counts(&self, now: Duration) -> RecentCounts {
        self.recent.counts(now)
    }

    pub(crate) fn take(&self) -> Traffic {
        let take = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed);
        let responses = take(&self.responses);
        Traffic {
            requests: responses + take(&self.untimed),
            errors: take(&self.errors),
            responses,
            latency: Duration::from_micros(take(&self.latency_micros)),
        }
    }
}
