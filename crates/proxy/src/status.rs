//! The status of upstreams and their instances, for operators.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::balance::RecentSummary;

use super::config::Listen;
use super::listener::Listener;
use super::upstream::Upstream;

/// An instance of an upstream. An upstream without any has one row that says so.
#[derive(Debug, Clone, Serialize)]
pub struct InstanceStatus {
    /// The service, or `tag.service`.
    pub service: String,
    pub listen: String,
    /// `ok`; `ejected` because its requests failed; or `none`: there is no healthy instance.
    pub state: &'static str,
    /// See [`UpstreamTotal::recent_unserved`]. It is the same in all rows of an upstream.
    pub recent_unserved: u64,
    #[serde(flatten)]
    pub instance: Option<InstanceDetails>,
    /// Takes the place of `instance` in the state `none`.
    #[serde(flatten)]
    pub outage: Option<Outage>,
}

/// The figures of an upstream without instances.
#[derive(Debug, Clone, Serialize)]
pub struct Outage {
    /// Requests and connections that got no instance since the agent's start.
    pub errors: u64,
    #[serde(flatten)]
    pub recent: Recent,
}

/// An instance with the load and errors that the proxy has observed.
#[derive(Debug, Clone, Serialize)]
pub struct InstanceDetails {
    pub node: String,
    pub id: String,
    pub address: String,
    pub weight: u16,
    /// Requests, or connections over TCP, that the instance handles now.
    pub active: u32,
    /// Smoothed, in milliseconds.
    pub latency_ms: f64,
    pub errors: u64,
    pub ejections: u64,
    /// The reason of the last ejection; empty if there was none.
    pub reason: String,
    /// The end of the ejection (RFC 3339, UTC). None: the instance is not ejected, or its trial is
    /// due.
    pub ejected_until: Option<String>,
    #[serde(flatten)]
    pub recent: Recent,
}

/// Statistics of the last minute.
#[derive(Debug, Clone, Serialize)]
pub struct Recent {
    /// Requests, TCP connections or UDP sessions per second, failed attempts included. For an
    /// upstream, the rate and the errors include what got no instance.
    pub rate: f64,
    pub recent_errors: u64,
    /// Half of the responses began within this time. None: there were none.
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

impl From<RecentSummary> for Recent {
    fn from(summary: RecentSummary) -> Recent {
        let RecentSummary { rate, failed, unserved: _, p50, p99 } = summary;
        let millis = |time: Duration| tenths(time.as_secs_f64() * 1000.0);
        Recent {
            rate: tenths(rate),
            recent_errors: failed,
            p50_ms: p50.map(millis),
            p99_ms: p99.map(millis),
        }
    }
}

/// An upstream with all its instances, including those that have left.
#[derive(Debug, Clone, Serialize)]
pub struct UpstreamTotal {
    pub service: String,
    pub listen: String,
    pub active: u32,
    /// Requests and connections of the last minute that got no instance.
    pub recent_unserved: u64,
    #[serde(flatten)]
    pub recent: Recent,
}

fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Returns the upstreams of a listener: of one service, or of those that requests have named.
pub(super) fn upstreams(listener: &Listener) -> Vec<Arc<Upstream>> {
    let own = listener.upstream.load_full();
    if !own.config.is_for_every_service() {
        return vec![own];
    }
    let mut all = listener.services.upstreams();
    // Requests that fail before their service has an upstream count for the listener's own.
    if own.meter.summary(own.now()).unserved > 0 {
        all.push(own);
    }
    all
}

pub(super) fn total(listen: &Listen, upstream: &Upstream) -> UpstreamTotal {
    let targets = upstream.targets();
    let summary = upstream.meter.summary(upstream.now());
    UpstreamTotal {
        service: upstream.label.clone(),
        listen: listen.to_string(),
        active: targets.iter().map(|target| target.load.outstanding()).sum(),
        recent_unserved: summary.unserved,
        recent: summary.into(),
    }
}

pub(super) fn instances(listen: &Listen, upstream: &Upstream) -> Vec<InstanceStatus> {
    let now = upstream.now();
    let summary = upstream.meter.summary(now);
    let row = |state, instance, outage| InstanceStatus {
        service: upstream.label.clone(),
        listen: listen.to_string(),
        state,
        recent_unserved: summary.unserved,
        instance,
        outage,
    };
    let targets = upstream.targets();
    if targets.is_empty() {
        let outage = Outage { errors: upstream.meter.unserved_total(), recent: summary.into() };
        return vec![row("none", None, Some(outage))];
    }
    let rows = targets.into_iter().map(|target| {
        let until = target.health.ejected_until(now);
        let is_ejected = target.health.is_ejected() || until.is_some();
        let state = if is_ejected { "ejected" } else { "ok" };
        let observed = InstanceDetails {
            node: target.endpoint.node.to_string(),
            id: target.endpoint.id.to_string(),
            address: target.address(),
            weight: target.endpoint.weight,
            active: target.load.outstanding(),
            latency_ms: tenths(target.load.latency(now).as_secs_f64() * 1000.0),
            errors: target.meter.series.errors(),
            ejections: target.meter.series.ejections(),
            reason: target.reason(),
            ejected_until: until.map(|until| date(until.saturating_sub(now))),
            recent: target.meter.recent.summary(now).into(),
        };
        row(state, Some(observed), None)
    });
    rows.collect()
}

/// Returns the timestamp at the end of this period, with a precision of seconds.
fn date(period: Duration) -> String {
    humantime::format_rfc3339_seconds(SystemTime::now() + period).to_string()
}
