//! The status of upstreams and their instances, for operators.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use remora_admin_api::{InstanceDetails, Recent, UpstreamInstance, UpstreamTotal};

use super::Proxy;
use crate::balance::RecentSummary;
use crate::config::Listen;
use crate::listener::Listener;
use crate::message::failure::Failure;
use crate::upstream::traffic::Traffic;
use crate::upstream::{Upstream, suspects};

const REFUTED: &str = "it has refused a connection, and gets no calls until its agent is back";

fn recent(summary: RecentSummary) -> Recent {
    let RecentSummary { rate, failed, unserved: _, p50, p99 } = summary;
    Recent {
        rate: tenths(rate),
        recent_errors: failed,
        p50_ms: p50.map(millis),
        p99_ms: p99.map(millis),
    }
}

fn millis(time: Duration) -> f64 {
    tenths(time.as_secs_f64() * 1000.0)
}

fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Returns the upstreams of a listener: of one service, or of those that requests have named.
pub(crate) fn upstreams(listener: &Listener) -> Vec<Arc<Upstream>> {
    let own = listener.upstream.load_full();
    if !own.config.is_for_every_service() {
        return vec![own];
    }
    let mut all = listener.services.upstreams();
    // Requests that fail before their service has an upstream count for the listener's own.
    if own.meter.recent.summary(own.now()).unserved > 0 {
        all.push(own);
    }
    all
}

pub(crate) fn total(listen: &Listen, upstream: &Upstream) -> UpstreamTotal {
    let targets = upstream.targets();
    let summary = upstream.meter.recent.summary(upstream.now());
    UpstreamTotal {
        service: upstream.label.clone(),
        listen: listen.to_string(),
        active: targets.iter().map(|target| target.load.outstanding()).sum(),
        recent_requests: Some(upstream.meter.recent.counts(upstream.now()).requests),
        recent_unserved: summary.unserved,
        recent: recent(summary),
    }
}

pub(crate) fn instances(listen: &Listen, upstream: &Upstream) -> Vec<UpstreamInstance> {
    let now = upstream.now();
    upstream.review_suspects(now);
    let summary = upstream.meter.recent.summary(now);
    let empty = UpstreamInstance {
        service: upstream.label.clone(),
        listen: listen.to_string(),
        state: "none".to_owned(),
        recent_unserved: summary.unserved,
        errors: Some(upstream.meter.unserved.get()),
        recent: recent(summary),
        unreadable: None,
        instance: None,
    };
    let targets = upstream.targets_by_priority();
    if targets.is_empty() {
        let unreadable = upstream
            .set()
            .err()
            .filter(|why| *why != Failure::NoInstance && !upstream.config.is_for_every_service());
        return vec![UpstreamInstance {
            unreadable: unreadable.map(|why| why.to_string()),
            ..empty
        }];
    }
    let rows = targets.into_iter().map(|(priority, target)| {
        let until = target.health.ejected_until(now);
        let state = match priority {
            _ if target.health.is_out(now) || target.departure.is_refuted() => "ejected",
            _ if target.load.silence.is_suspect() => "suspect",
            0 => "ok",
            _ => "fallback",
        };
        let observed = InstanceDetails {
            node: target.endpoint.qualified_node().to_string(),
            id: target.endpoint.id.to_string(),
            address: target.address(),
            weight: target.endpoint.weight,
            active: target.load.outstanding(),
            latency_ms: millis(target.load.latency(now)),
            refusals: target.meter.series.counts.refusals.get(),
            ejections: target.meter.series.counts.ejections.get(),
            reason: match state {
                _ if target.departure.is_refuted() => REFUTED.to_owned(),
                "suspect" => suspects::REASON.to_owned(),
                _ => target.reason(),
            },
            ejected_until: until.map(|until| date(until.saturating_sub(now))),
        };
        UpstreamInstance {
            state: state.to_owned(),
            errors: Some(target.meter.series.counts.errors.get()),
            recent: recent(target.meter.recent.summary(now)),
            instance: Some(observed),
            ..empty.clone()
        }
    });
    rows.collect()
}

/// Returns the timestamp at the end of this period, with a precision of seconds.
fn date(period: Duration) -> String {
    humantime::format_rfc3339_seconds(SystemTime::now() + period).to_string()
}

impl Proxy {
    /// Returns the service, the listener and the traffic of each upstream that has had any since
    /// the previous call. It resets the counts, so there can be only one caller.
    pub fn take_traffic(&self) -> Vec<(String, String, Traffic)> {
        let active = self.upstreams().into_iter().filter_map(|(listen, upstream)| {
            let traffic = upstream.meter.recent.take();
            let has_traffic = traffic != Traffic::default();
            has_traffic.then(|| (upstream.label.clone(), listen.to_string(), traffic))
        });
        active.collect()
    }
}
