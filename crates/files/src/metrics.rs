//! Metrics per file.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use remora_telemetry::{Labels, Metrics, short_times};

/// The metric families of all files.
#[derive(Clone)]
pub(super) struct FileMetrics {
    renders: Family<Labels, Counter>,
    writes: Family<Labels, Counter>,
    failures: Family<Labels, Counter>,
    waiting: Family<Labels, Gauge>,
    rendered_at: Family<Labels, Gauge>,
    durations: Histogram,
    pub(super) reloads: Counter,
    pub(super) reload_failures: Counter,
}

/// The metrics of a single file.
pub(super) struct FileMetric {
    pub(super) renders: Counter,
    pub(super) writes: Counter,
    pub(super) failures: Counter,
    /// 1 while a key is missing.
    pub(super) waiting: Gauge,
    /// When the file was last known to be up to date, in Unix seconds. For display only.
    pub(super) rendered_at: Gauge,
    /// Shared by all files.
    pub(super) durations: Histogram,
}

impl FileMetrics {
    pub(super) fn new(metrics: &Metrics) -> FileMetrics {
        let counters = |name: &str, help: &str| metrics.register(name, help, Family::default());
        let gauges = |name: &str, help: &str| metrics.register(name, help, Family::default());
        FileMetrics {
            renders: counters("files_renders", "Template renders"),
            writes: counters("files_writes", "File writes"),
            failures: counters("files_failures", "Failed renders and writes"),
            waiting: gauges("files_waiting", "1 while a file waits for a missing key or instance"),
            rendered_at: gauges(
                "files_rendered_timestamp_seconds",
                "Unix time of the last successful render",
            ),
            durations: metrics.register(
                "files_render_seconds",
                "Time to render a file, to check it and to write it",
                short_times(),
            ),
            reloads: metrics.counter("files_reloads", "Reload commands that succeeded"),
            reload_failures: metrics
                .counter("files_reload_failures", "Reload commands that failed"),
        }
    }

    /// Removes the metrics of a file that is no longer managed.
    pub(super) fn forget(&self, file: &str) {
        let labels = labels(file);
        for family in [&self.renders, &self.writes, &self.failures] {
            family.remove(&labels);
        }
        for family in [&self.waiting, &self.rendered_at] {
            family.remove(&labels);
        }
    }

    pub(super) fn of(&self, file: &str) -> FileMetric {
        let labels = labels(file);
        FileMetric {
            renders: self.renders.get_or_create(&labels).clone(),
            writes: self.writes.get_or_create(&labels).clone(),
            failures: self.failures.get_or_create(&labels).clone(),
            waiting: self.waiting.get_or_create(&labels).clone(),
            rendered_at: self.rendered_at.get_or_create(&labels).clone(),
            durations: self.durations.clone(),
        }
    }
}

fn labels(file: &str) -> Labels {
    vec![("file", file.to_owned())]
}
