//! How stale this agent's state is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use remora_lifecycle::{Level, StatusBoard, subject};
use remora_model::{limits, nanos};

use super::DnsContext;

/// How often the last contact is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The age class of this agent's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// The state was never received.
    Nothing,
    Current,
    /// Out of contact for so long that answers say so.
    Stale,
    /// Out of contact for longer than `dns.max_stale`.
    Expired,
}

impl Freshness {
    /// Classifies a state that has been received.
    fn of(last_contact: Duration, max_stale: Option<Duration>) -> Freshness {
        match max_stale {
            Some(max) if last_contact > max => Freshness::Expired,
            _ if last_contact > limits::DNS_STALE => Freshness::Stale,
            _ => Freshness::Current,
        }
    }
}

/// Shared by all workers and connections, and read for each batch of queries.
#[derive(Clone)]
pub struct Staleness {
    max_stale: Option<Duration>,
    /// Set once the agent has received the state, which it then keeps.
    synced: Arc<AtomicBool>,
    /// The time without contact at the last check, in nanoseconds.
    last_contact: Arc<AtomicU64>,
}

impl Staleness {
    pub fn new(max_stale: Option<Duration>) -> Staleness {
        Staleness { max_stale, synced: Arc::default(), last_contact: Arc::default() }
    }

    /// Returns the result of the last check. Calls `is_synced` until it has returned true once.
    pub fn now(&self, is_synced: impl FnOnce() -> bool) -> Freshness {
        if !self.synced.load(Ordering::Relaxed) {
            if !is_synced() {
                return Freshness::Nothing;
            }
            self.synced.store(true, Ordering::Relaxed);
        }
        let last_contact = Duration::from_nanos(self.last_contact.load(Ordering::Relaxed));
        Freshness::of(last_contact, self.max_stale)
    }

    fn find(&self, last_contact: Duration) -> Freshness {
        self.last_contact.store(nanos(last_contact), Ordering::Relaxed);
        Freshness::of(last_contact, self.max_stale)
    }
}

/// Checks the last contact periodically, for the metric, the status board and the answers.
pub(super) async fn watch(front: DnsContext, status_board: StatusBoard) {
    let DnsContext { cluster, counts, staleness, .. } = front;
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        let cluster_status = cluster.cluster_status();
        counts.staleness.set(cluster_status.last_contact.as_secs_f64());
        match staleness.find(cluster_status.last_contact) {
            Freshness::Expired => {
                let max = staleness.max_stale.unwrap_or_default();
                let text = format!(
                    "no contact with the cluster for longer than dns.max_stale ({max:?}): \
                     DNS responds with SERVFAIL"
                );
                status_board.set(subject::DNS_STALENESS, Level::Failed, text);
            }
            Freshness::Stale => {
                let text = "no contact with the cluster: DNS answers may be out of date";
                status_board.set(subject::DNS_STALENESS, Level::Warning, text);
            }
            Freshness::Nothing | Freshness::Current => status_board.clear(subject::DNS_STALENESS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_becomes_stale_and_then_expires() {
        let second = Duration::from_secs(1);
        let bounded = Staleness::new(Some(30 * second));
        assert_eq!(bounded.now(|| false), Freshness::Nothing);
        assert_eq!(bounded.now(|| true), Freshness::Current);
        for (contact, want) in [
            (limits::DNS_STALE, Freshness::Current),
            (limits::DNS_STALE + second, Freshness::Stale),
            (30 * second, Freshness::Stale),
            (31 * second, Freshness::Expired),
            (Duration::ZERO, Freshness::Current),
        ] {
            bounded.find(contact);
            assert_eq!(bounded.now(|| unreachable!()), want, "{contact:?}");
        }
        assert_eq!(Staleness::new(None).find(1000 * limits::DNS_STALE), Freshness::Stale);
        // A limit below that applies, too.
        let strict = Staleness::new(Some(second));
        assert_eq!(strict.find(2 * second), Freshness::Expired);
    }
}
