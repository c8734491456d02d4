//! Rates, errors and latencies of upstreams: the difference of the agent's metrics at two moments.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use remora_telemetry::{Kind, Sample, samples};

/// The agent's counters for each upstream, cumulative since its start.
#[derive(Debug, Default)]
pub(super) struct Counts(BTreeMap<String, UpstreamCounters>);

#[derive(Debug, Default, Clone)]
struct UpstreamCounters {
    requests: f64,
    failed_requests: f64,
    connections: f64,
    failed_connections: f64,
    /// Requests and connections that got no instance.
    unserved: f64,
    open: f64,
    /// Latency histogram over all instances: upper bound in seconds, and cumulative count.
    responses: Vec<(f64, f64)>,
}

/// The traffic of an upstream between two moments.
#[derive(Debug, Default, Serialize)]
pub(super) struct UpstreamTraffic {
    pub service: String,
    pub instances: usize,
    /// Instances that are not ejected.
    pub usable: usize,
    /// Open connections.
    pub open: f64,
    /// Requests per second, or connections per second for a TCP upstream.
    pub calls_per_s: f64,
    pub errors_per_s: f64,
    /// None if no instance has responded.
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

impl Counts {
    /// Reads the metrics of an agent.
    pub(super) fn read(openmetrics: &str) -> Counts {
        let mut counts = Counts::default();
        for Sample { name, labels, kind } in samples(openmetrics) {
            let Some(service) = labels.get("service") else { continue };
            let counters = counts.0.entry(service.clone()).or_default();
            match (name.as_str(), kind) {
                ("remora_proxy_requests_total", Kind::Counter(value)) => {
                    counters.requests += value;
                    if labels.get("class").is_some_and(|class| class == "5xx") {
                        counters.failed_requests += value;
                    }
                }
                ("remora_proxy_connections_total", Kind::Counter(value)) => {
                    counters.connections += value;
                }
                ("remora_proxy_connect_failures_total", Kind::Counter(value)) => {
                    counters.failed_connections += value;
                }
                ("remora_proxy_unserved_total", Kind::Counter(value)) => counters.unserved += value,
                ("remora_proxy_active", Kind::Gauge(value)) => counters.open += value,
                ("remora_proxy_response_seconds", Kind::Histogram { buckets, .. }) => {
                    add(&mut counters.responses, &buckets);
                }
                _ => {}
            }
        }
        counts
    }
}

/// Adds the buckets of another instance. All have the same bounds.
fn add(sum: &mut Vec<(f64, f64)>, buckets: &[(f64, f64)]) {
    if sum.is_empty() {
        sum.extend(buckets);
        return;
    }
    for ((_, sum), (_, count)) in sum.iter_mut().zip(buckets) {
        *sum += count;
    }
}

impl UpstreamTraffic {
    pub(super) fn between(
        service: &str,
        (before, now): (&Counts, &Counts),
        elapsed: Duration,
    ) -> UpstreamTraffic {
        let of = |counts: &Counts| counts.0.get(service).cloned().unwrap_or_default();
        let (before, now) = (of(before), of(now));
        // An agent that has restarted counts from 0 again.
        let increase = |before: f64, now: f64| if now < before { now } else { now - before };
        let rate = |before, now| increase(before, now) / elapsed.as_secs_f64().max(0.001);
        let unserved = rate(before.unserved, now.unserved);
        let (calls_per_s, errors_per_s) = if now.requests > 0.0 {
            // The counts overlap: an unserved request gets 503, unless it is a gRPC call.
            let errors = f64::max(rate(before.failed_requests, now.failed_requests), unserved);
            (rate(before.requests, now.requests), errors)
        } else {
            let errors = rate(before.failed_connections, now.failed_connections) + unserved;
            (rate(before.connections, now.connections), errors)
        };
        let earlier = |nth: usize| before.responses.get(nth).map_or(0.0, |(_, count)| *count);
        let responses = now.responses.iter().enumerate();
        let responses: Vec<_> = responses
            .map(|(nth, (bound, count))| (*bound, increase(earlier(nth), *count)))
            .collect();
        UpstreamTraffic {
            service: service.to_owned(),
            open: now.open,
            calls_per_s,
            errors_per_s,
            p50_ms: quantile(&responses, 0.5),
            p99_ms: quantile(&responses, 0.99),
            ..UpstreamTraffic::default()
        }
    }
}

/// Returns a latency quantile in milliseconds, interpolated within its bucket as in Prometheus.
fn quantile(buckets: &[(f64, f64)], share: f64) -> Option<f64> {
    let all = buckets.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
    let rank = share * all;
    let (mut low, mut below) = (0.0, 0.0);
    for (bound, count) in buckets {
        if *count >= rank {
            let part = (rank - below) / (count - below).max(f64::MIN_POSITIVE);
            let seconds = if bound.is_finite() { low + (bound - low) * part } else { low };
            return Some((seconds * 10_000.0).round() / 10.0);
        }
        (low, below) = (*bound, *count);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(requests: u32, errors: u32, quick: u32, slow: u32) -> Counts {
        let all = quick + slow;
        Counts::read(&format!(
            "# TYPE remora_proxy_requests counter\n\
             remora_proxy_requests_total{{service=\"web\",class=\"2xx\"}} {requests}\n\
             remora_proxy_requests_total{{service=\"web\",class=\"5xx\"}} {errors}\n\
             # TYPE remora_proxy_active gauge\n\
             remora_proxy_active{{service=\"web\"}} 3\n\
             # TYPE remora_proxy_response_seconds histogram\n\
             remora_proxy_response_seconds_bucket{{le=\"0.001\",service=\"web\",node=\"a\"}} {quick}\n\
             remora_proxy_response_seconds_bucket{{le=\"0.1\",service=\"web\",node=\"a\"}} {all}\n\
             remora_proxy_response_seconds_bucket{{le=\"+Inf\",service=\"web\",node=\"a\"}} {all}\n\
             # TYPE remora_proxy_connections counter\n\
             remora_proxy_connections_total{{service=\"db\"}} {requests}\n\
             # EOF\n"
        ))
    }

    #[test]
    fn rates_are_those_of_the_interval() {
        let (before, now) = (counts(100, 10, 5, 5), counts(120, 14, 15, 15));
        let traffic =
            |service| UpstreamTraffic::between(service, (&before, &now), Duration::from_secs(2));
        let web = traffic("web");
        assert_eq!((web.calls_per_s, web.errors_per_s, web.open), (12.0, 2.0, 3.0));
        assert_eq!((web.p50_ms, web.p99_ms), (Some(1.0), Some(98.0)));
        let db = traffic("db");
        assert_eq!((db.calls_per_s, db.errors_per_s, db.p50_ms), (10.0, 0.0, None));
        assert_eq!(traffic("none").calls_per_s, 0.0);
    }

    #[test]
    fn calls_without_an_instance_are_errors_in_every_protocol() {
        for (protocol, family, labels) in [
            ("TCP", "remora_proxy_connections", ""),
            ("HTTP", "remora_proxy_requests", ",class=\"5xx\""),
            ("gRPC", "remora_proxy_requests", ",class=\"2xx\""),
        ] {
            let now = Counts::read(&format!(
                "# TYPE {family} counter\n\
                 {family}_total{{service=\"web\"{labels}}} 8\n\
                 # TYPE remora_proxy_unserved counter\n\
                 remora_proxy_unserved_total{{service=\"web\"}} 8\n\
                 # EOF\n"
            ));
            let elapsed = Duration::from_secs(2);
            let web = UpstreamTraffic::between("web", (&Counts::default(), &now), elapsed);
            assert_eq!((web.calls_per_s, web.errors_per_s), (4.0, 4.0), "{protocol}");
        }
    }

    #[test]
    fn an_agent_that_restarted_counts_from_zero() {
        let second = Duration::from_secs(1);
        let after = (&counts(100, 0, 9, 9), &counts(7, 0, 1, 0));
        let web = UpstreamTraffic::between("web", after, second);
        assert_eq!((web.calls_per_s, web.p99_ms), (7.0, Some(1.0)));
    }
}
