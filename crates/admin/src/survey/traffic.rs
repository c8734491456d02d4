//! Adds up the calls of all agents, by caller and callee.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use remora_access::Resource;
use remora_admin_api::{
    CallCounts, CallDetails, CallStats, CalledInstance, CallingHost, Calls, ClusterTraffic,
    InstanceCalls, Level, UpstreamCalls,
};
use remora_model::{Index, Member, Source};

use super::audience::{Audience, limit_rows};
use super::scheduler::Results;

/// A node with more services is named itself, because their list would identify it no better.
const MAX_NAMED_SERVICES: usize = 3;
/// The shares of failed calls from which a row is marked.
const WARNING_RATIO: f64 = 0.01;
const CRITICAL_RATIO: f64 = 0.5;
/// Far above what an agent can carry. It keeps sums finite, whatever an agent reports.
const MAX_RATE: f64 = 1e9;

/// An agent cannot tell which of its apps has opened a connection, so they all are the caller.
struct CallerName {
    name: String,
    is_node: bool,
    services: Vec<String>,
}

impl CallerName {
    fn of(audience: &Audience<'_>, member: &Member) -> CallerName {
        let node = member.name.folded();
        let apps = audience.state.instances_on_node(&node).filter(|it| it.source != Source::System);
        let visible = apps.filter(|it| audience.access.visibility.service(&it.def.name));
        let services: BTreeSet<String> = visible.map(|it| it.def.name.to_lowercase()).collect();
        let services = Vec::from_iter(services);
        let is_node = !(1..=MAX_NAMED_SERVICES).contains(&services.len());
        let name = if is_node { member.name.to_string() } else { services.join(", ") };
        CallerName { name, is_node, services }
    }
}

/// Returns `name`, or `name@datacenter`.
fn qualify(name: &str, datacenter: Option<&str>) -> String {
    datacenter.map_or_else(|| name.to_owned(), |datacenter| format!("{name}@{datacenter}"))
}

/// Returns the name of a callee without its datacenter.
pub(super) fn service_of(callee: &str) -> &str {
    callee.rsplit_once('@').map_or(callee, |(service, _)| service)
}

/// Returns the callee of an upstream, if the caller may see it.
fn callee_of(audience: &Audience<'_>, upstream: &UpstreamCalls) -> Option<String> {
    let datacenter = upstream.datacenter.as_deref();
    let is_visible = audience.access.visibility.in_link(datacenter).service(&upstream.service);
    is_visible.then(|| qualify(&upstream.service, datacenter))
}

#[derive(Default)]
struct Sum {
    rate: f64,
    requests: u64,
    errors: u64,
    /// Responses by their latency in microseconds.
    latencies: BTreeMap<u64, u64>,
}

impl Sum {
    fn add(&mut self, counts: &CallCounts) {
        self.rate += counts.rate.clamp(0.0, MAX_RATE);
        self.requests = self.requests.saturating_add(counts.requests);
        self.errors = self.errors.saturating_add(counts.errors);
        for (latency, responses) in &counts.latencies {
            let sum = self.latencies.entry(*latency).or_default();
            *sum = sum.saturating_add(*responses);
        }
    }

    fn quantile_ms(&self, percent: u128) -> Option<f64> {
        let total: u128 = self.latencies.values().copied().map(u128::from).sum();
        let rank = (total * percent).div_ceil(100);
        let mut seen = 0;
        let (micros, _) = self.latencies.iter().find(|(_, responses)| {
            seen += u128::from(**responses);
            seen >= rank
        })?;
        Some(*micros as f64 / 1000.0)
    }

    /// `is_degraded` marks the row even if few calls fail.
    fn stats(&self, is_degraded: bool) -> CallStats {
        let error_ratio = self.errors as f64 / self.requests.max(self.errors).max(1) as f64;
        let level = if error_ratio >= CRITICAL_RATIO {
            Level::Critical
        } else if error_ratio >= WARNING_RATIO || is_degraded {
            Level::Warning
        } else {
            Level::Passing
        };
        CallStats {
            level,
            rate: (self.rate * 100.0).round() / 100.0,
            requests: self.requests,
            errors: self.errors,
            error_ratio,
            p50_ms: self.quantile_ms(50),
            p99_ms: self.quantile_ms(99),
        }
    }
}

/// Sorts the worst rows first, then the busiest. Returns how many exceed the limit, and drops them.
fn keep_worst<T>(rows: &mut Vec<T>, stats: impl Fn(&T) -> &CallStats) -> usize {
    rows.sort_by_key(|row| Reverse((stats(row).level, stats(row).requests)));
    limit_rows(rows)
}

#[derive(Default)]
struct Line {
    is_node: bool,
    services: Vec<String>,
    hosts: usize,
    hosts_without_instance: usize,
    sum: Sum,
}

/// Returns the calls between all services, or those from and to `service`.
pub(super) fn summarize(
    audience: &Audience<'_>,
    results: &Results,
    service: Option<&str>,
) -> ClusterTraffic {
    let mut lines: BTreeMap<(String, String), Line> = BTreeMap::new();
    let mut agents =
        audience.visit(results, Index::MAX, |member, upstreams: Vec<UpstreamCalls>| {
            let caller = CallerName::of(audience, member);
            // A host may have several upstreams for one service.
            let mut has_instance: BTreeMap<String, bool> = BTreeMap::new();
            for upstream in upstreams {
                let Some(callee) = callee_of(audience, &upstream) else { continue };
                let is_selected = service.is_none_or(|name| {
                    name == upstream.service || caller.services.iter().any(|own| own == name)
                });
                if is_selected {
                    *has_instance.entry(callee.clone()).or_insert(true) &= upstream.has_instance;
                    lines
                        .entry((caller.name.clone(), callee))
                        .or_default()
                        .sum
                        .add(&upstream.counts);
                }
            }
            for (callee, has_instance) in has_instance {
                let line = lines.entry((caller.name.clone(), callee)).or_default();
                if line.services.is_empty() {
                    (line.is_node, line.services) = (caller.is_node, caller.services.clone());
                }
                line.hosts += 1;
                line.hosts_without_instance += usize::from(!has_instance);
            }
        });
    agents.complete &= audience.access.rights.sees_all(Resource::Service);
    let calls = lines.into_iter().map(|((caller, callee), line)| Calls {
        caller,
        caller_is_node: line.is_node,
        caller_services: line.services,
        callee,
        hosts: line.hosts,
        hosts_without_instance: line.hosts_without_instance,
        stats: line.sum.stats(line.hosts_without_instance > 0),
    });
    let mut calls: Vec<Calls> = calls.collect();
    let omitted = keep_worst(&mut calls, |row| &row.stats);
    ClusterTraffic { calls, omitted, agents }
}

#[derive(Default)]
struct Target {
    address: String,
    ejected_by: usize,
    sum: Sum,
}

/// Returns the hosts and the instances behind one row of [`summarize`].
pub(super) fn itemize(
    audience: &Audience<'_>,
    results: &Results,
    caller: &str,
    callee: &str,
) -> CallDetails {
    let mut hosts = Vec::new();
    let mut targets: BTreeMap<(String, String), Target> = BTreeMap::new();
    let mut agents =
        audience.visit(results, Index::MAX, |member, mut upstreams: Vec<UpstreamCalls>| {
            upstreams
                .retain(|upstream| callee_of(audience, upstream).is_some_and(|it| it == callee));
            if upstreams.is_empty() || CallerName::of(audience, member).name != caller {
                return;
            }
            let mut sum = Sum::default();
            upstreams.iter().for_each(|upstream| sum.add(&upstream.counts));
            let has_instance = upstreams.iter().all(|upstream| upstream.has_instance);
            let stats = sum.stats(!has_instance);
            hosts.push(CallingHost { node: member.name.to_string(), has_instance, stats });

            let mut ejected = BTreeSet::new();
            let instances = upstreams.into_iter().flat_map(|upstream| upstream.instances);
            for instance in instances.filter(|instance| is_visible(audience, instance)) {
                let key = (qualify(&instance.node, instance.datacenter.as_deref()), instance.id);
                let is_new_ejection = instance.is_ejected && ejected.insert(key.clone());
                let target = targets.entry(key).or_default();
                target.address = instance.address;
                target.ejected_by += usize::from(is_new_ejection);
                target.sum.add(&instance.counts);
            }
        });
    let rights = &audience.access.rights;
    agents.complete &= rights.sees_all(Resource::Service) && rights.sees_all(Resource::Node);
    let instances = targets.into_iter().map(|((node, id), target)| CalledInstance {
        node,
        id,
        address: target.address,
        ejected_by: target.ejected_by,
        stats: target.sum.stats(target.ejected_by > 0),
    });
    let mut instances: Vec<CalledInstance> = instances.collect();
    let omitted =
        keep_worst(&mut hosts, |row| &row.stats) + keep_worst(&mut instances, |row| &row.stats);
    CallDetails { hosts, instances, omitted, agents }
}

fn is_visible(audience: &Audience<'_>, instance: &InstanceCalls) -> bool {
    let access = &audience.access;
    // An answer does not name the service of a fallback, so that may be any.
    access.visibility.in_link(instance.datacenter.as_deref()).node(&instance.node)
        && (!instance.is_fallback || access.rights.sees_all(Resource::Service))
}
