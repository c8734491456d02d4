//! DNS metrics.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use remora_telemetry::{Labels, Metrics, latencies, short_times};

use super::responder::ResponseKind;
use super::wire::{Rcode, rtype};

/// Query types with a label of their own; all others count as "other".
const TYPES: [(u16, &str); 8] = [
    (rtype::A, "A"),
    (rtype::AAAA, "AAAA"),
    (rtype::SRV, "SRV"),
    (rtype::ANY, "ANY"),
    (rtype::TXT, "TXT"),
    (rtype::PTR, "PTR"),
    (rtype::SOA, "SOA"),
    (rtype::NS, "NS"),
];

/// All rcodes that this server sends.
const RCODES: [Rcode; 7] = [
    Rcode::NoError,
    Rcode::FormErr,
    Rcode::ServFail,
    Rcode::NxDomain,
    Rcode::NotImp,
    Rcode::Refused,
    Rcode::BadVers,
];

/// The queries since the agent's start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueryTotals {
    /// Answered or forwarded.
    pub queries: u64,
    /// Answered with SERVFAIL or REFUSED by this agent. The results of forwarding are not counted.
    pub errors: u64,
}

/// Metrics of queries, forwarding and connections.
#[derive(Clone)]
pub struct DnsMetrics {
    queries: Family<Labels, Counter>,
    /// Counters of the family by type and rcode, reached without a lock or an allocation.
    found: Arc<[[OnceLock<Counter>; RCODES.len()]; TYPES.len() + 1]>,
    forwarded: Counter,
    /// One value for all queries that were received together.
    pub responses: Histogram,
    pub forwards: Histogram,
    pub staleness: Gauge<f64, AtomicU64>,
    pub connections: Gauge,
    pub limited: Counter,
}

impl DnsMetrics {
    pub fn register(metrics: &Metrics) -> DnsMetrics {
        DnsMetrics {
            queries: metrics.register(
                "dns_queries",
                "DNS queries answered from the catalog, by type and rcode",
                Family::default(),
            ),
            found: Arc::default(),
            forwarded: metrics.counter("dns_forwarded", "DNS queries forwarded to other servers"),
            responses: metrics.register(
                "dns_response_seconds",
                "Time to answer the queries that arrived together, without forwarded ones",
                short_times(),
            ),
            forwards: metrics.register(
                "dns_forward_seconds",
                "Time until a forwarded query is answered",
                latencies(),
            ),
            staleness: metrics.register(
                "dns_staleness_seconds",
                "Time since the last contact with the leader",
                Gauge::default(),
            ),
            connections: metrics
                .gauge("dns_connections", "Open TCP connections of the DNS listeners"),
            limited: metrics.counter(
                "dns_limited",
                "DNS queries and connections dropped by the per-source limit",
            ),
        }
    }

    pub fn count(&self, kind: ResponseKind) {
        match kind {
            ResponseKind::Answered { qtype, rcode } => self.answered(qtype, rcode),
            ResponseKind::Outside { qtype } => self.answered(qtype, Rcode::NoError),
            ResponseKind::Forward { .. } => {
                self.forwarded.inc();
            }
            ResponseKind::Silent => {}
        }
    }

    pub fn totals(&self) -> QueryTotals {
        let mut totals = QueryTotals { queries: self.forwarded.get(), errors: 0 };
        for (counter, rcode) in self.found.iter().flat_map(|row| row.iter().zip(RCODES)) {
            let count = counter.get().map_or(0, |counter| counter.get());
            totals.queries += count;
            if matches!(rcode, Rcode::ServFail | Rcode::Refused) {
                totals.errors += count;
            }
        }
        totals
    }

    fn answered(&self, qtype: u16, rcode: Rcode) {
        let row = TYPES.iter().position(|(known, _)| *known == qtype).unwrap_or(TYPES.len());
        let column = RCODES.iter().position(|known| *known == rcode);
        let place = column.and_then(|column| self.found.get(row)?.get(column));
        let Some(place) = place else { return };
        let counter = place.get_or_init(|| {
            let qtype = TYPES.get(row).map_or("other", |(_, name)| name).to_owned();
            let labels = vec![("qtype", qtype), ("rcode", rcode.name().to_owned())];
            self.queries.get_or_create(&labels).clone()
        });
        counter.inc();
    }
}
