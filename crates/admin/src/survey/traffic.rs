//! Adds up the calls of all agents, by caller and callee.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use remora_access::Resource;
use remora_admin_api::{
    CallCounts, CallDetails, CallStats, CalledInstance, CallingHost, Calls, ClusterTraffic,
    InstanceCalls, LastError, Level, UpstreamCalls,
};
use remora_model::{Index, Member, Source};

use super::audience::{Audience, limit_rows};
use super::scheduler::Results;
use crate::diagnosis::is_mostly_failing;

/// A node with more services is named itself, because their list would identify it no better.
const MAX_NAMED_SERVICES: usize = 3;
/// The share of failed calls from which a row is marked.
const WARNING_RATIO: f64 = 0.01;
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
        let level = if is_mostly_failing(self.errors, self.requests) {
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

/// What is amiss with the upstreams of one host for one service, whether or not calls have failed.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Trouble {
    lacks_instance: bool,
    fails_open: bool,
    has_suspect: bool,
}

impl Trouble {
    fn add(&mut self, upstream: &UpstreamCalls) {
        self.lacks_instance |= !upstream.has_instance;
        self.fails_open |= upstream.fails_open;
        self.has_suspect |= upstream.has_suspect;
    }

    fn exists(self) -> bool {
        self != Trouble::default()
    }
}

#[derive(Default)]
struct Line {
    is_node: bool,
    services: Vec<String>,
    hosts: Vec<Trouble>,
    connections: u64,
    last_error: Option<LastError>,
    sum: Sum,
}

impl Line {
    fn add(&mut self, upstream: UpstreamCalls) {
        self.sum.add(&upstream.counts);
        self.connections += u64::from(upstream.connections);
        let errors = self.last_error.take().into_iter().chain(upstream.last_error);
        self.last_error = errors.min_by_key(|error| error.age_ms);
    }

    fn count_hosts(&self, has: impl Fn(&Trouble) -> bool) -> usize {
        self.hosts.iter().filter(|host| has(host)).count()
    }
}

/// Returns the calls between all services, or those from and to `service`.
pub(super) fn summarize(
    audience: &Audience<'_>,
    results: &Results,
    service: Option<&str>,
) -> ClusterTraffic {
    let mut lines: BTreeMap<(String, String), Line> = BTreeMap::new();
    let mut agents =
        audience.visit(results, Index::MAX, None, |member, upstreams: Vec<UpstreamCalls>| {
            let caller = CallerName::of(audience, member);
            // A host may have several upstreams for one service.
            let mut troubles: BTreeMap<String, Trouble> = BTreeMap::new();
            for upstream in upstreams {
                let Some(callee) = callee_of(audience, &upstream) else { continue };
                let is_selected = service.is_none_or(|name| {
                    name == upstream.service || caller.services.iter().any(|own| own == name)
                });
                if is_selected {
                    troubles.entry(callee.clone()).or_default().add(&upstream);
                    lines.entry((caller.name.clone(), callee)).or_default().add(upstream);
                }
            }
            for (callee, trouble) in troubles {
                let line = lines.entry((caller.name.clone(), callee)).or_default();
                if line.services.is_empty() {
                    (line.is_node, line.services) = (caller.is_node, caller.services.clone());
                }
                line.hosts.push(trouble);
            }
        });
    let rights = &audience.access.rights;
    agents.complete &= rights.sees_all(Resource::Service);
    let sees_errors = rights.sees_all(Resource::Service) && rights.sees_all(Resource::Node);
    let calls = lines.into_iter().map(|((caller, callee), line)| Calls {
        caller,
        caller_is_node: line.is_node,
        callee,
        hosts: line.hosts.len(),
        hosts_without_instance: line.count_hosts(|host| host.lacks_instance),
        hosts_failing_open: line.count_hosts(|host| host.fails_open),
        hosts_with_suspect: line.count_hosts(|host| host.has_suspect),
        connections: line.connections,
        stats: line.sum.stats(line.hosts.iter().any(|host| host.exists())),
        last_error: line.last_error.filter(|_| sees_errors).map(|error| error.text),
        caller_services: line.services,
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
        audience.visit(results, Index::MAX, None, |member, mut upstreams: Vec<UpstreamCalls>| {
            upstreams
                .retain(|upstream| callee_of(audience, upstream).is_some_and(|it| it == callee));
            if upstreams.is_empty() || CallerName::of(audience, member).name != caller {
                return;
            }
            let (mut sum, mut trouble) = (Sum::default(), Trouble::default());
            for upstream in &upstreams {
                sum.add(&upstream.counts);
                trouble.add(upstream);
            }
            let (has_instance, stats) = (!trouble.lacks_instance, sum.stats(trouble.exists()));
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
