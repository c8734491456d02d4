//! The calls of the last minute, in a form that a server can add up over all agents.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use remora_admin_api::{CallCounts, InstanceCalls, LastError, UpstreamCalls};
use remora_model::limits;

use super::Proxy;
use crate::balance::RecentCounts;
use crate::upstream::Upstream;

/// An error may list many attempts, and an answer has a size limit.
const MAX_ERROR_CHARS: usize = 200;

impl Proxy {
    /// Returns the calls of each upstream, with the instances of the services that `has_details`
    /// accepts.
    pub fn calls(&self, has_details: &dyn Fn(&str) -> bool) -> Vec<UpstreamCalls> {
        let calls = self.upstreams().into_iter().map(|(_, upstream)| {
            let service = upstream.config.service.to_lowercase();
            let (calls, now) = (&upstream.meter.recent, upstream.now());
            upstream.review_suspects(now);
            let (targets, counts) = (upstream.targets(), convert(&calls.counts(now)));
            let (error_age, error) = calls.last_error(now);
            // A listener for all services has the connections, and each service only requests.
            let connections = match calls.connections.load(Ordering::Relaxed) {
                0 => targets.iter().map(|target| target.load.outstanding()).sum(),
                open => open,
            };
            UpstreamCalls {
                datacenter: upstream.config.datacenter.as_ref().map(ToString::to_string),
                has_instance: !targets.is_empty(),
                fails_open: upstream.fails_open(),
                has_suspect: targets.iter().any(|target| target.load.silence.is_suspect()),
                connections,
                last_error: (counts.errors > 0).then(|| LastError {
                    age_ms: u64::try_from(error_age.as_millis()).unwrap_or(u64::MAX),
                    text: error.chars().take(MAX_ERROR_CHARS).collect(),
                }),
                counts,
                instances: if has_details(&service) { instances(&upstream) } else { Vec::new() },
                service,
            }
        });
        calls.collect()
    }
}

/// Returns the instances that matter most: those that fail, then the busiest.
fn instances(upstream: &Upstream) -> Vec<InstanceCalls> {
    let now = upstream.now();
    let instances =
        upstream.targets_by_priority().into_iter().map(|(priority, target)| InstanceCalls {
            datacenter: target.endpoint.datacenter.as_ref().map(ToString::to_string),
            node: target.endpoint.node.to_string(),
            id: target.endpoint.id.to_string(),
            address: target.address(),
            is_fallback: priority > 0,
            is_ejected: target.health.is_out(now) || target.load.silence.is_suspect(),
            counts: convert(&target.meter.recent.counts(now)),
        });
    let mut instances: Vec<InstanceCalls> = instances.collect();
    instances.sort_by_key(|it| Reverse((it.is_ejected, it.counts.errors, it.counts.requests)));
    instances.truncate(limits::SURVEY_INSTANCES);
    instances
}

fn convert(counts: &RecentCounts) -> CallCounts {
    let latencies = counts.histogram().map(|(latency, responses)| {
        (u64::try_from(latency.as_micros()).unwrap_or(u64::MAX), responses)
    });
    CallCounts {
        rate: counts.rate,
        requests: counts.requests,
        errors: counts.failed,
        latencies: latencies.collect(),
    }
}
