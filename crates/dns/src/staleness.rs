//! How stale this agent's state is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use remora_cluster::CatalogAge;
use remora_lifecycle::{Level, StatusBoard, subject};
use remora_model::limits;

use super::DnsContext;

/// How often the last contact is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The age class of this agent's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// This agent has no catalog.
    Nothing,
    Current,
    /// Out of contact for so long that answers say so, or the catalog is no longer replicated.
    Stale,
    /// Out of contact for longer than `dns.max_stale`.
    Expired,
}

impl Freshness {
    fn of(age: Option<CatalogAge>, max_stale: Option<Duration>) -> Freshness {
        match age {
            None => Freshness::Nothing,
            Some(age) if max_stale.is_some_and(|max| age.duration() > max) => Freshness::Expired,
            Some(CatalogAge::Replicated(age)) if age <= limits::DNS_STALE => Freshness::Current,
            Some(_) => Freshness::Stale,
        }
    }
}

/// Shared by all workers and connections, and read for each batch of queries.
#[derive(Clone)]
pub struct Staleness {
    max_stale: Option<Duration>,
    /// The catalog was current at the last check.
    is_current: Arc<AtomicBool>,
}

impl Staleness {
    pub fn new(max_stale: Option<Duration>) -> Staleness {
        Staleness { max_stale, is_current: Arc::default() }
    }

    /// Returns the freshness. A current catalog counts as that until the next check, so only
    /// queries in an outage pay for `age`, and its end shows at once.
    pub fn now(&self, age: impl FnOnce() -> Option<CatalogAge>) -> Freshness {
        if self.is_current.load(Ordering::Relaxed) { Freshness::Current } else { self.check(age()) }
    }

    fn check(&self, age: Option<CatalogAge>) -> Freshness {
        let freshness = Freshness::of(age, self.max_stale);
        self.is_current.store(freshness == Freshness::Current, Ordering::Relaxed);
        freshness
    }
}

/// Checks the last contact periodically, for the metric, the status board and the answers.
pub(super) async fn watch(front: DnsContext, status_board: StatusBoard) {
    let DnsContext { cluster, counts, staleness, .. } = front;
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        let (age, last_contact) = (cluster.catalog_age(), cluster.cluster_status().last_contact);
        staleness.check(age);
        counts.staleness.set(age.map_or(last_contact, CatalogAge::duration).as_secs_f64());
        // Every restart uses the last catalog for a moment, which is no problem.
        match Freshness::of(Some(CatalogAge::Replicated(last_contact)), staleness.max_stale) {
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
        use CatalogAge::{Last, Replicated};
        let second = Duration::from_secs(1);
        let bounded = Staleness::new(Some(30 * second));
        for (age, expected) in [
            (None, Freshness::Nothing),
            (Some(Last(second)), Freshness::Stale),
            (Some(Last(31 * second)), Freshness::Expired),
            (Some(Replicated(limits::DNS_STALE)), Freshness::Current),
            (Some(Replicated(limits::DNS_STALE + second)), Freshness::Stale),
            (Some(Replicated(30 * second)), Freshness::Stale),
            (Some(Replicated(31 * second)), Freshness::Expired),
        ] {
            bounded.check(age);
            assert_eq!(bounded.now(|| age), expected, "{age:?}");
        }
        assert_eq!(bounded.now(|| Some(Replicated(second))), Freshness::Current, "without a check");
        assert_eq!(bounded.now(|| unreachable!()), Freshness::Current);
        let unbounded = Staleness::new(None);
        assert_eq!(unbounded.check(Some(Replicated(1000 * limits::DNS_STALE))), Freshness::Stale);
        // A limit below that applies, too.
        let strict = Staleness::new(Some(second));
        assert_eq!(strict.check(Some(Replicated(2 * second))), Freshness::Expired);
    }
}
