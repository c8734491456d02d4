//! The metrics registry.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

/// Label names and values of one metric in a family.
pub type Labels = Vec<(&'static str, String)>;

/// A registry of metrics, which are exposed as `remora_<name>`.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
    /// Metrics with the names of another product, without a prefix.
    unprefixed: Arc<Mutex<Registry>>,
}

/// A metric whose value is read at every scrape.
pub struct Reading {
    /// Exposed as it is, except for the suffix of a counter.
    pub name: &'static str,
    pub help: &'static str,
    pub value: Value,
}

/// The type and the value of a [`Reading`].
pub enum Value {
    Gauge(i64),
    /// Exposed as `<name>_total`.
    Counter(u64),
}

/// Returns a histogram for times of 0.25 ms to 8 s, in seconds.
pub fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.00025, 2.0, 16))
}

/// Returns a histogram for work that mostly takes microseconds, of 10 µs to 5 s, in seconds.
pub fn short_times() -> Histogram {
    Histogram::new(exponential_buckets(0.00001, 3.0, 13))
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics {
            registry: Arc::new(Mutex::new(Registry::with_prefix("remora"))),
            unprefixed: Arc::default(),
        }
    }
}

impl Metrics {
    /// Adds a metric to the registry and returns it.
    pub fn register<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        self.registry.lock().register(name, help, metric.clone());
        metric
    }

    /// Registers a counter without labels.
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        self.register(name, help, Counter::default())
    }

    /// Registers a gauge without labels.
    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        self.register(name, help, Gauge::default())
    }

    /// Adds a metric with the name that another product uses, without a prefix.
    pub fn register_unprefixed<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        self.unprefixed.lock().register(name, help, metric.clone());
        metric
    }

    /// Adds metrics without a prefix, whose values are read at every scrape.
    pub fn read_unprefixed(&self, readings: impl Fn() -> Vec<Reading> + Send + Sync + 'static) {
        self.unprefixed.lock().register_collector(Box::new(Readings(readings)));
    }

    /// Returns the OpenMetrics text exposition.
    pub fn encode(&self) -> String {
        let mut out = String::new();
        // Writing into a String cannot fail.
        for registry in [&self.registry, &self.unprefixed] {
            let registry = registry.lock();
            let _ = text::encode_registry(&mut out, &registry);
        }
        let _ = text::encode_eof(&mut out);
        out
    }
}

struct Readings<F>(F);

impl<F> fmt::Debug for Readings<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Readings")
    }
}

impl<F: Fn() -> Vec<Reading> + Send + Sync + 'static> Collector for Readings<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Reading { name, help, value } in (self.0)() {
            let metric: &dyn EncodeMetric = match value {
                Value::Gauge(value) => &ConstGauge::new(value),
                Value::Counter(value) => &ConstCounter::new(value),
            };
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_of_other_products_have_no_prefix() {
        let metrics = Metrics::default();
        metrics.register("own", "Ours", Counter::<u64>::default()).inc();
        metrics.register_unprefixed("other_product", "Theirs", Gauge::<i64>::default()).set(7);
        metrics.read_unprefixed(|| {
            vec![
                Reading { name: "a_size", help: "A size", value: Value::Gauge(-1) },
                Reading { name: "a_count", help: "A count", value: Value::Counter(3) },
            ]
        });
        let text = metrics.encode();
        for line in ["remora_own_total 1", "other_product 7", "a_size -1", "a_count_total 3"] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
        assert!(text.ends_with("# EOF\n") && text.matches("# EOF").count() == 1, "{text}");
    }
}
