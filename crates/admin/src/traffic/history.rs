//! A bounded history of traffic, in intervals that are numbered from 1.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;

use remora_dns::QueryTotals;
use remora_http::RequestTotals;
use remora_proxy::Traffic;

/// The intervals that are kept.
const MAX_INTERVALS: u32 = 120;
/// The upstreams with a history of their own. Further ones count only in the sum.
const MAX_UPSTREAMS: usize = 128;

/// The counts at the end of an interval.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// Since the agent's start, as is `dns`.
    pub api: RequestTotals,
    pub dns: QueryTotals,
    /// The service, the listener, and the traffic within the interval.
    pub upstreams: Vec<(String, String, Traffic)>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    newest: u32,
    api_totals: RequestTotals,
    dns_totals: QueryTotals,
    api: Series,
    dns: Series,
    all_upstreams: Series,
    /// By service and listener.
    upstreams: BTreeMap<(String, String), Series>,
}

/// The intervals that had traffic, oldest first.
#[derive(Debug, Default)]
struct Series(VecDeque<(u32, Traffic)>);

#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The number of values that a list reaches once the agent has run long enough.
    capacity: u32,
    api: Columns,
    dns: Columns,
    all_upstreams: Columns,
    /// Only those with traffic in these intervals.
    upstreams: Vec<UpstreamColumns>,
    /// False if there is no room for another upstream, so that a missing one may have had traffic.
    complete: bool,
}

/// One value per interval, oldest first.
#[derive(Debug, Serialize)]
struct Columns {
    requests: Vec<u64>,
    errors: Vec<u64>,
}

#[derive(Debug, Serialize)]
struct UpstreamColumns {
    service: String,
    listen: String,
    #[serde(flatten)]
    counts: Columns,
    /// The mean. None: there was no response.
    latency_ms: Vec<Option<f64>>,
}

impl History {
    /// Returns the number of intervals that have ended.
    pub(super) fn intervals(&self) -> u32 {
        self.newest
    }

    pub(super) fn record(&mut self, interval: u32, sample: Sample) {
        self.newest = interval;
        self.expire();

        let Sample { api, dns, upstreams } = sample;
        let requests = api.requests.saturating_sub(self.api_totals.requests);
        self.api
            .push(interval, counts(requests, api.errors.saturating_sub(self.api_totals.errors)));
        self.api_totals = api;
        let queries = dns.queries.saturating_sub(self.dns_totals.queries);
        self.dns.push(interval, counts(queries, dns.errors.saturating_sub(self.dns_totals.errors)));
        self.dns_totals = dns;

        let mut sum = Traffic::default();
        for (service, listen, traffic) in upstreams {
            sum.requests += traffic.requests;
            sum.errors += traffic.errors;
            let key = (service, listen);
            if self.upstreams.len() < MAX_UPSTREAMS || self.upstreams.contains_key(&key) {
                self.upstreams.entry(key).or_default().push(interval, traffic);
            }
        }
        self.all_upstreams.push(interval, sum);
    }

    fn oldest(&self) -> u32 {
        self.newest.saturating_sub(MAX_INTERVALS) + 1
    }

    fn expire(&mut self) {
        let oldest = self.oldest();
        let totals = [&mut self.api, &mut self.dns, &mut self.all_upstreams];
        for series in totals.into_iter().chain(self.upstreams.values_mut()) {
            series.0.retain(|(interval, _)| *interval >= oldest);
        }
        self.upstreams.retain(|_, series| !series.0.is_empty());
    }

    pub(super) fn report(&self) -> Report {
        let upstreams = self.upstreams.iter().map(|((service, listen), series)| UpstreamColumns {
            service: service.clone(),
            listen: listen.clone(),
            counts: self.columns(series),
            latency_ms: self.column(series, mean_latency_ms),
        });
        Report {
            capacity: MAX_INTERVALS,
            api: self.columns(&self.api),
            dns: self.columns(&self.dns),
            all_upstreams: self.columns(&self.all_upstreams),
            upstreams: upstreams.collect(),
            complete: self.upstreams.len() < MAX_UPSTREAMS,
        }
    }

    fn columns(&self, series: &Series) -> Columns {
        Columns {
            requests: self.column(series, |traffic| traffic.requests),
            errors: self.column(series, |traffic| traffic.errors),
        }
    }

    fn column<T>(&self, series: &Series, value: impl Fn(Traffic) -> T) -> Vec<T> {
        let mut points = series.0.iter().peekable();
        let values = (self.oldest()..=self.newest).map(|interval| {
            let point = points.next_if(|(number, _)| *number == interval);
            value(point.map(|(_, traffic)| *traffic).unwrap_or_default())
        });
        values.collect()
    }
}

impl Series {
    fn push(&mut self, interval: u32, traffic: Traffic) {
        if traffic != Traffic::default() {
            self.0.push_back((interval, traffic));
        }
    }
}

fn counts(requests: u64, errors: u64) -> Traffic {
    Traffic { requests, errors, ..Traffic::default() }
}

fn mean_latency_ms(traffic: Traffic) -> Option<f64> {
    let micros = traffic.latency.as_micros().checked_div(traffic.responses.into())?;
    Some(micros as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample_of(services: impl IntoIterator<Item = usize>, traffic: Traffic) -> Sample {
        let upstream = |number| (format!("service-{number}"), "127.0.0.1:1".to_owned(), traffic);
        Sample { upstreams: services.into_iter().map(upstream).collect(), ..Sample::default() }
    }

    #[test]
    fn totals_become_counts_per_interval_and_missed_intervals_are_empty() {
        let mut history = History::default();
        for (interval, total, errors) in [(1, 10, 1), (2, 10, 1), (4, 17, 3)] {
            let api = RequestTotals { requests: total, errors };
            let dns = QueryTotals { queries: 2 * total, errors: 2 * errors };
            history.record(interval, Sample { api, dns, upstreams: Vec::new() });
        }
        let Report { api, dns, .. } = history.report();
        assert_eq!([api.requests, api.errors], [[10, 0, 0, 7], [1, 0, 0, 2]]);
        assert_eq!([dns.requests, dns.errors], [[20, 0, 0, 14], [2, 0, 0, 4]]);
    }

    #[test]
    fn latency_is_the_mean_of_the_responses_and_absent_without_any() {
        let mut history = History::default();
        let latency = Duration::from_millis(5);
        history.record(1, sample_of([0], Traffic { responses: 2, latency, ..counts(3, 1) }));
        history.record(2, sample_of([0], counts(4, 4)));
        assert_eq!(history.report().upstreams[0].latency_ms, [Some(2.5), None]);
    }

    #[test]
    fn an_idle_agent_allocates_nothing() {
        let mut history = History::default();
        (1..=500).for_each(|interval| history.record(interval, Sample::default()));
        for series in [&history.api, &history.dns, &history.all_upstreams] {
            assert_eq!(series.0.capacity(), 0);
        }
        assert_eq!(history.report().api.requests, [0; MAX_INTERVALS as usize]);
    }

    #[test]
    fn upstreams_beyond_the_limit_count_in_the_sum_until_others_expire() {
        let mut history = History::default();
        for interval in 1..=200 {
            history.record(interval, sample_of(0..MAX_UPSTREAMS + 5, counts(1, 0)));
        }
        let report = history.report();
        assert_eq!((report.upstreams.len(), report.complete), (MAX_UPSTREAMS, false));
        assert_eq!(report.all_upstreams.requests.last(), Some(&(MAX_UPSTREAMS as u64 + 5)));
        assert!(history.upstreams.values().all(|series| series.0.len() == MAX_INTERVALS as usize));

        history.record(200 + MAX_INTERVALS, sample_of([MAX_UPSTREAMS], counts(1, 0)));
        let report = history.report();
        assert_eq!((report.upstreams.len(), report.complete), (1, true));
    }
}
