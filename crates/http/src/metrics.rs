//! HTTP metrics by route class and status.

use std::sync::OnceLock;
use std::time::Instant;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use remora_telemetry::{Metrics, short_times};

type Labels = [(&'static str, &'static str); 2];
type Durations = Family<[(&'static str, &'static str); 1], Histogram, fn() -> Histogram>;

/// Metrics of all API frontends of an agent: clones share the counters.
#[derive(Clone)]
pub struct HttpMetrics {
    answered: Family<Labels, Counter>,
    durations: Durations,
    api_requests: Counter,
    api_errors: Counter,
}

/// The responses of the HTTP and gRPC APIs since the agent's start. Those of the web UI, probes and
/// status pages are left out, so that watching an agent does not look like load.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestTotals {
    pub requests: u64,
    /// Responses with a 5xx status or its equivalent in gRPC.
    pub errors: u64,
}

impl HttpMetrics {
    pub fn new(metrics: &Metrics) -> HttpMetrics {
        let help = "HTTP requests handled, by class of route and class of status";
        let answered = metrics.register("http_requests", help, Family::default());
        let help = "Time until a response begins, by class of route, without requests that wait \
                    for a change or a lock";
        let durations = Durations::new_with_constructor(short_times);
        let durations = metrics.register("http_response_seconds", help, durations);
        HttpMetrics {
            answered,
            durations,
            api_requests: Counter::default(),
            api_errors: Counter::default(),
        }
    }

    pub fn totals(&self) -> RequestTotals {
        RequestTotals { requests: self.api_requests.get(), errors: self.api_errors.get() }
    }

    /// Returns the metrics of one class of routes.
    pub fn route(&self, route: &'static str) -> RouteMetrics {
        let (successes, durations) = Default::default();
        RouteMetrics { all: self.clone(), route, successes, durations }
    }

    /// Records how long a response took. A request that waits for a change is not to be recorded.
    pub fn time(&self, route: &'static str, begun: Instant) {
        self.durations_of(route).observe(begun.elapsed().as_secs_f64());
    }

    /// Counts a response. `route` is a fixed name such as `kv`, never a path that a client chose.
    pub fn count(&self, route: &'static str, status: http::StatusCode) {
        self.responses_of(route, status).inc();
        self.add_to_totals(route, status);
    }

    fn durations_of(&self, route: &'static str) -> Histogram {
        self.durations.get_or_create(&[("route", route)]).clone()
    }

    fn responses_of(&self, route: &'static str, status: http::StatusCode) -> Counter {
        let status = match status.as_u16() / 100 {
            1 => "1xx",
            2 => "2xx",
            3 => "3xx",
            4 => "4xx",
            _ => "5xx",
        };
        self.answered.get_or_create(&[("route", route), ("status", status)]).clone()
    }

    fn add_to_totals(&self, route: &'static str, status: http::StatusCode) {
        if route != "web" {
            self.api_requests.inc();
            if status.is_server_error() {
                self.api_errors.inc();
            }
        }
    }
}

/// The metrics of a class of API routes, without a search for their labels in each request. A series
/// still appears only with its first request.
pub struct RouteMetrics {
    all: HttpMetrics,
    route: &'static str,
    successes: OnceLock<Counter>,
    durations: OnceLock<Histogram>,
}

impl RouteMetrics {
    /// Like [`HttpMetrics::time`].
    pub fn time(&self, begun: Instant) {
        let find = || self.all.durations_of(self.route);
        self.durations.get_or_init(find).observe(begun.elapsed().as_secs_f64());
    }

    /// Like [`HttpMetrics::count`].
    pub fn count(&self, status: http::StatusCode) {
        if !status.is_success() {
            return self.all.count(self.route, status);
        }
        self.successes.get_or_init(|| self.all.responses_of(self.route, status)).inc();
        self.all.add_to_totals(self.route, status);
    }
}
