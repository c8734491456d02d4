//! `/v1/agent/metrics`, in Consul's JSON and in Prometheus' text format.

use std::time::{Duration, SystemTime};

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use remora_access::{Level, RequiredPermission, Resource};
use remora_telemetry::{Format, Kind, Sample, prometheus, samples};

use crate::blocking::cached_query;
use crate::context::ConsulContext;
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

/// How often a stream sends metrics: the length of Consul's intervals.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Metrics<'a> {
    timestamp: String,
    gauges: Vec<serde_json::Value>,
    points: [(); 0],
    counters: Vec<SampleJson<'a>>,
    samples: Vec<SampleJson<'a>>,
}

/// The values of a metric since the start of the agent. Consul's cover the last ten seconds.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SampleJson<'a> {
    name: &'a str,
    count: u64,
    rate: f64,
    sum: f64,
    min: f64,
    max: f64,
    mean: f64,
    stddev: f64,
    labels: &'a std::collections::BTreeMap<String, String>,
}

pub fn answer(call: &ConsulRequest<'_>) -> HttpResult {
    if call.params.get("format") == Some("prometheus") {
        let text = call.frontend.telemetry.metrics.encode();
        let mut response = response::with_body(Body::from(prometheus(&text)));
        let content_type = HeaderValue::from_static(Format::Prometheus.content_type());
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        return Ok(response);
    }
    Ok(with_metrics(call.frontend, |metrics| response::json(metrics, call.pretty())))
}

/// Handles `metrics/stream`: sends metrics until the client disconnects or loses its permission, or
/// the agent stops.
pub fn stream(call: &ConsulRequest<'_>) -> HttpResult {
    let frontend = call.frontend.clone();
    let permit = cached_query::admit_waiters(1)?;
    let lines = stream::unfold((frontend, permit), |(frontend, permit)| async move {
        frontend.shutdown.or(sleep(INTERVAL)).await?;
        let line = with_metrics(&frontend, |metrics| {
            serde_json::to_string(metrics).map(|text| text + "\n")
        });
        Some((Ok::<_, !>(Bytes::from(line.ok()?)), (frontend, permit)))
    });
    let agent = call.frontend.cluster.name().to_string();
    let denied = call.frontend.cluster.until_denied(&call.requester.caller, move |rights| {
        rights.may(RequiredPermission::Rule(Resource::Agent, &agent, Level::Read))
    });
    Ok(response::with_body(Body::from_stream(lines.take_until(denied))))
}

/// Passes the current metrics to `write`.
fn with_metrics<T>(frontend: &ConsulContext, write: impl FnOnce(&Metrics<'_>) -> T) -> T {
    let now = SystemTime::now();
    let up = now.duration_since(frontend.telemetry.started).unwrap_or_default();
    let found = samples(&frontend.telemetry.metrics.encode());
    let gauges = found.iter().filter_map(|sample| match sample.kind {
        Kind::Gauge(value) => {
            Some(json!({ "Name": sample.name, "Value": value, "Labels": sample.labels }))
        }
        _ => None,
    });
    write(&Metrics {
        timestamp: timestamp(now),
        gauges: gauges.collect(),
        points: [],
        counters: found.iter().filter_map(|sample| counter(sample, up)).collect(),
        samples: found.iter().filter_map(|sample| histogram(sample, up)).collect(),
    })
}

/// Formats a time as Go does: `2026-01-01 00:00:00 +0000 UTC`.
fn timestamp(at: SystemTime) -> String {
    let text = humantime::format_rfc3339_seconds(at).to_string();
    text.replace('T', " ").replace('Z', " +0000 UTC")
}

fn per_second(sum: f64, up: Duration) -> f64 {
    sum / up.as_secs_f64().max(1.0)
}

/// Converts a counter. Each increment is assumed to be 1.
fn counter(sample: &Sample, up: Duration) -> Option<SampleJson<'_>> {
    let Kind::Counter(sum) = sample.kind else { return None };
    let step = if sum > 0.0 { 1.0 } else { 0.0 };
    Some(SampleJson {
        name: &sample.name,
        count: sum as u64,
        rate: per_second(sum, up),
        sum,
        min: step,
        max: step,
        mean: step,
        stddev: 0.0,
        labels: &sample.labels,
    })
}

/// Converts a histogram. Minimum, maximum and deviation are estimated from the bounds of the
/// buckets that have values.
fn histogram(sample: &Sample, up: Duration) -> Option<SampleJson<'_>> {
    let Kind::Histogram { count, sum, buckets } = &sample.kind else { return None };
    let (mut lower, mut below) = (0.0, 0.0);
    let (mut min, mut max, mut squares) = (None, 0.0, 0.0);
    let mean = if *count > 0.0 { sum / count } else { 0.0 };
    for (bound, up_to) in buckets {
        // The last bucket has no upper bound, so its lower bound is used.
        let upper = if bound.is_finite() { *bound } else { lower };
        let here = up_to - below;
        if here > 0.0 {
            min.get_or_insert(lower);
            max = upper;
            let middle = f64::midpoint(lower, upper);
            squares += here * (middle - mean) * (middle - mean);
        }
        (lower, below) = (upper, *up_to);
    }
    let variance = if *count > 0.0 { squares / count } else { 0.0 };
    Some(SampleJson {
        name: &sample.name,
        count: *count as u64,
        rate: per_second(*sum, up),
        sum: *sum,
        min: min.unwrap_or_default(),
        max,
        mean,
        stddev: variance.sqrt(),
        labels: &sample.labels,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn histogram_statistics_are_estimated_from_buckets() {
        let buckets = vec![(1.0, 0.0), (2.0, 3.0), (4.0, 4.0), (f64::INFINITY, 4.0)];
        let kind = Kind::Histogram { count: 4.0, sum: 8.0, buckets };
        let sample = Sample { name: "t".to_owned(), labels: BTreeMap::new(), kind };
        let counted = histogram(&sample, Duration::from_secs(4)).unwrap();
        let shown = [counted.min, counted.max, counted.mean, counted.rate, counted.sum];
        assert_eq!(shown, [1.0, 4.0, 2.0, 2.0, 8.0]);
        // Three values of 1.5 and one of 3, with a mean of 2.
        assert!((counted.stddev - (1.75_f64 / 4.0).sqrt()).abs() < 1e-9, "{}", counted.stddev);
        assert!(counter(&sample, Duration::ZERO).is_none());
    }

    #[test]
    fn the_time_is_written_as_go_writes_it() {
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_225_600);
        assert_eq!(timestamp(at), "2026-01-01 00:00:00 +0000 UTC");
    }
}
