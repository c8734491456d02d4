//! Metrics in Prometheus' older text format, and as samples.
//!
//! Both are derived from the OpenMetrics text. `remora top` needs that parser in any case, because
//! it reads `/metrics` from another process. Inside the agent, prometheus-client offers no cheaper
//! way: its encoders cannot be extended, the members of a family and the buckets of a histogram are
//! private, and its protobuf encoder needs `protoc` or protox in the build.

use std::collections::{BTreeMap, BTreeSet};

/// The value of one metric at a moment.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub kind: Kind,
}

/// The type and the value of a sample.
#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    Gauge(f64),
    /// The total since the start.
    Counter(f64),
    Histogram {
        count: f64,
        sum: f64,
        /// Upper bounds, each with the number of values up to it.
        buckets: Vec<(f64, f64)>,
    },
}

/// The text format that a scraper reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// The format that the registry writes.
    OpenMetrics,
    /// Prometheus' own text format.
    Prometheus,
}

impl Format {
    /// Returns the format that an `Accept` header prefers (RFC 9110, section 12.5.1); OpenMetrics
    /// if it has no preference.
    pub fn accepted(accept: &str) -> Format {
        let openmetrics = quality(accept, "application", "openmetrics-text");
        let prometheus = quality(accept, "text", "plain");
        if prometheus > openmetrics { Format::Prometheus } else { Format::OpenMetrics }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Returns the weight of a media type: that of the most specific range, and the highest of equally
/// specific ones.
fn quality(accept: &str, kind: &str, subtype: &str) -> f32 {
    let ranges = accept.split(',').filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let (a, b) = parts.next()?.split_once('/')?;
        let closeness = match (a.eq_ignore_ascii_case(kind), b.eq_ignore_ascii_case(subtype)) {
            (true, true) => 2,
            (true, false) if b == "*" => 1,
            (false, _) if a == "*" && b == "*" => 0,
            _ => return None,
        };
        let weight = parts.find_map(|part| part.strip_prefix("q="));
        Some((closeness, weight.map_or(1.0_f32, |weight| weight.parse().unwrap_or(0.0))))
    });
    let best = ranges.max_by(|one, other| one.0.cmp(&other.0).then(one.1.total_cmp(&other.1)));
    best.map_or(0.0, |(_, weight)| weight)
}

/// Converts OpenMetrics to Prometheus' own text format (0.0.4). Its comments name a counter with
/// the suffix `_total`, and it has no end marker.
pub fn prometheus(openmetrics: &str) -> String {
    let mut out = String::with_capacity(openmetrics.len());
    let counter = |line| typed(line).filter(|(_, kind)| *kind == "counter").map(|(name, _)| name);
    let counters: BTreeSet<&str> = openmetrics.lines().filter_map(counter).collect();
    for line in openmetrics.lines().filter(|line| *line != "# EOF" && !line.starts_with("# UNIT "))
    {
        let comment = ["# HELP ", "# TYPE "].iter().find_map(|begin| {
            let (name, rest) = line.strip_prefix(begin)?.split_once(' ')?;
            counters.contains(name).then(|| format!("{begin}{name}_total {rest}"))
        });
        let line = comment.as_deref().unwrap_or(line);
        out.push_str(line);
        out.push('\n');
    }
    out
}

fn typed(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("# TYPE ")?.split_once(' ')
}

/// Returns all samples in the text, in order.
pub fn samples(openmetrics: &str) -> Vec<Sample> {
    let mut found: Vec<Sample> = Vec::new();
    let (mut family, mut kind) = ("", "");
    for line in openmetrics.lines() {
        if let Some((name, what)) = typed(line) {
            (family, kind) = (name, what);
        }
        if line.starts_with('#') {
            continue;
        }
        let Some((series, value)) = line.rsplit_once(' ') else { continue };
        let Ok(value) = value.parse::<f64>() else { continue };
        let (name, mut labels) = match series.split_once('{') {
            Some((name, labels)) => (name, read_labels(labels)),
            None => (series, BTreeMap::new()),
        };
        let suffix = name.strip_prefix(family).unwrap_or_default();
        match (kind, suffix) {
            ("counter", _) => found.push(sample(name, labels, Kind::Counter(value))),
            ("histogram", suffix) => {
                let bound = labels.remove("le").and_then(|bound| bound.parse::<f64>().ok());
                histogram(&mut found, family, labels, (suffix, bound, value));
            }
            _ => found.push(sample(name, labels, Kind::Gauge(value))),
        }
    }
    found
}

fn sample(name: &str, labels: BTreeMap<String, String>, kind: Kind) -> Sample {
    Sample { name: name.to_owned(), labels, kind }
}

/// Adds a line of a histogram to the sample of its earlier lines.
fn histogram(
    found: &mut Vec<Sample>,
    family: &str,
    labels: BTreeMap<String, String>,
    (suffix, bound, value): (&str, Option<f64>, f64),
) {
    let last = found.last();
    if !last.is_some_and(|last| last.name == family && last.labels == labels) {
        let empty = Kind::Histogram { count: 0.0, sum: 0.0, buckets: Vec::new() };
        found.push(sample(family, labels, empty));
    }
    let Some(Sample { kind: Kind::Histogram { count, sum, buckets }, .. }) = found.last_mut()
    else {
        return;
    };
    match (suffix, bound) {
        ("_count", _) => *count = value,
        ("_sum", _) => *sum = value,
        ("_bucket", Some(bound)) => buckets.push((bound, value)),
        _ => {}
    }
}

/// Parses labels such as `a="1",b="x\"y"}`.
fn read_labels(text: &str) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let mut rest = text;
    while let Some((name, after)) = rest.split_once("=\"") {
        let mut value = String::new();
        let mut chars = after.chars();
        while let Some(c) = chars.next() {
            match c {
                '"' => break,
                '\\' => value.extend(chars.next().map(|c| if c == 'n' { '\n' } else { c })),
                c => value.push(c),
            }
        }
        labels.insert(name.trim_start_matches(',').to_owned(), value);
        rest = chars.as_str();
    }
    labels
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::family::Family;
    use prometheus_client::metrics::gauge::Gauge;

    use super::super::{Labels, Metrics, latencies};
    use super::*;

    fn metrics() -> Metrics {
        let metrics = Metrics::default();
        metrics.register("size", "Size", Gauge::<i64>::default()).set(-3);
        let asked: Family<Labels, Counter> = metrics.register("asked", "Asked", Family::default());
        asked.get_or_create(&vec![("of", "a\"b\\c\nd".to_owned()), ("n", "1".to_owned())]).inc();
        let times = metrics.register("times", "Times", latencies());
        times.observe(0.001);
        times.observe(3.0);
        metrics
    }

    #[test]
    fn registered_metrics_parse_as_samples() {
        let found = samples(&metrics().encode());
        let labels = BTreeMap::from([
            ("of".to_owned(), "a\"b\\c\nd".to_owned()),
            ("n".to_owned(), "1".to_owned()),
        ]);
        assert_eq!(found[0], sample("remora_size", BTreeMap::new(), Kind::Gauge(-3.0)));
        assert_eq!(found[1], sample("remora_asked_total", labels, Kind::Counter(1.0)));
        let Kind::Histogram { count, sum, buckets } = &found[2].kind else { panic!("{found:?}") };
        assert_eq!((*count, *sum, found.len()), (2.0, 3.001, 3));
        assert_eq!(buckets.last(), Some(&(f64::INFINITY, 2.0)));
        assert!(buckets.iter().any(|(bound, below)| *bound < 2.0 && *below == 1.0));
    }

    #[test]
    fn a_scraper_is_given_the_format_that_it_prefers() {
        use Format::{OpenMetrics, Prometheus};
        // The headers of Telegraf, of Prometheus 2 and 3, and of old scrapers.
        let telegraf = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;\
                        encoding=delimited;q=0.7,text/plain;version=0.0.4;q=0.3";
        let two = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;\
                   version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        let three = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
                     text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        let text_first = "text/plain;version=0.0.4, application/openmetrics-text;q=0.5";
        for (accept, format) in [
            ("", OpenMetrics),
            ("*/*", OpenMetrics),
            (two, OpenMetrics),
            (three, OpenMetrics),
            (telegraf, Prometheus),
            (text_first, Prometheus),
            ("text/plain", Prometheus),
            ("Text/Plain; version=0.0.4, */*; q=0.1", Prometheus),
            ("application/openmetrics-text; q=0, */*", Prometheus),
            ("text/*;q=0.5, application/*;q=0.4", Prometheus),
        ] {
            assert_eq!(Format::accepted(accept), format, "{accept}");
        }
    }

    #[test]
    fn prometheus_format_names_counters_with_total() {
        let text = prometheus(&metrics().encode());
        assert!(text.contains("# TYPE remora_asked_total counter\nremora_asked_total{"), "{text}");
        assert!(text.contains("# TYPE remora_size gauge\nremora_size -3\n"), "{text}");
        assert!(!text.contains("# EOF"), "{text}");
    }
}
