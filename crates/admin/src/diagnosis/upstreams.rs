//! Problems of this agent's upstreams: no instance to send to, ejected instances, failing requests.

use std::collections::BTreeMap;
use std::time::SystemTime;

use remora_admin_api::{AgentStatus, BoardEntry, Kind, Level, Problem, UpstreamInstance};
use remora_lifecycle::Subject;
use remora_text::shell::remora_command;
use remora_text::units::count;

use super::facts::since;
use super::nodes::{NodeState, Nodes};
use super::services::Services;

/// Fewer errors in a minute say nothing about the share of failing requests.
const MIN_ERRORS: u64 = 5;

/// Returns the problems that no node or service explains, and adds the others to their causes.
pub(super) fn find(
    status: &AgentStatus,
    nodes: &mut Nodes,
    services: &mut Services,
    now: SystemTime,
) -> Vec<Problem> {
    let mut upstreams: BTreeMap<&str, Vec<&UpstreamInstance>> = BTreeMap::new();
    for instance in status.upstreams.iter().flatten() {
        upstreams.entry(&instance.service).or_default().push(instance);
    }
    let mut problems = Vec::new();
    for entry in status.board_problems() {
        let (label, service) = match Subject::parse(&entry.subject) {
            Subject::Upstream(label) => (label.to_owned(), label),
            Subject::DeniedFallback(label, listener) => (format!("{label} at {listener}"), label),
            _ => continue,
        };
        let rows = upstreams.get(label.as_str()).map(Vec::as_slice).unwrap_or_default();
        // A label that only looks like a denied fallback has instances.
        let service = if rows.is_empty() { service } else { label.as_str() };
        let problem = without_instances(&label, service, entry, rows, now);
        problems.extend(attribute_to_service(problem, nodes, services));
    }
    for (label, instances) in upstreams {
        problems.extend(with_ejections(label, &instances, nodes));
        problems.extend(with_failing_requests(status, label, &instances));
    }
    problems
}

fn without_instances(
    label: &str,
    service: &str,
    entry: &BoardEntry,
    rows: &[&UpstreamInstance],
    now: SystemTime,
) -> Problem {
    let fails_calls = rows.iter().any(|row| row.recent_unserved > 0);
    let level =
        if fails_calls || entry.level == "failed" { Level::Critical } else { Level::Warning };
    Problem {
        command: remora_command(&["upstreams"], service),
        since: since(entry, now),
        ..Problem::new(level, Kind::Upstream, label, entry.text.clone())
    }
}

/// Lists the problem where that of its service is listed. Returns it if the service has none.
pub(super) fn attribute_to_service(
    mut problem: Problem,
    nodes: &mut Nodes,
    services: &mut Services,
) -> Option<Problem> {
    let causes = services.behind_upstream(&problem.name);
    let Some(causes) = causes.filter(|_| problem.kind == Kind::Upstream) else {
        return Some(problem);
    };
    problem.level = problem.level.max(causes.level);
    for name in &causes.nodes {
        if let Some(node) = nodes.get_mut(name) {
            node.problem.effects.push(problem.clone());
        }
    }
    if let Some(service) = &mut causes.own {
        service.effects.push(problem);
    }
    None
}

/// Returns whether at least half of the calls have failed. The traffic view uses the same verdict.
pub(crate) fn is_mostly_failing(errors: u64, requests: u64) -> bool {
    errors > 0 && errors >= requests.div_ceil(2)
}

/// Returns a problem if most calls fail for their clients. The counts of the instances cannot show
/// that: they lack the calls that clients gave up on, and include attempts that were retried.
fn with_failing_requests(
    status: &AgentStatus,
    label: &str,
    rows: &[&UpstreamInstance],
) -> Option<Problem> {
    // The lack of an instance is a problem of its own, which ends as soon as one returns.
    if !rows.iter().any(|row| row.is_usable()) {
        return None;
    }
    let (mut errors, mut requests) = (0, 0);
    for total in status.upstream_totals.iter().flatten().filter(|total| total.service == label) {
        let calls = total.recent_requests.unwrap_or((total.recent.rate * 60.0) as u64);
        errors += total.recent.recent_errors.saturating_sub(total.recent_unserved);
        requests += calls.saturating_sub(total.recent_unserved);
    }
    let summary = format!("most requests fail: {errors} errors in the last minute");
    (errors >= MIN_ERRORS && is_mostly_failing(errors, requests)).then(|| Problem {
        command: remora_command(&["upstreams"], label),
        ..Problem::new(Level::Warning, Kind::Upstream, label, summary)
    })
}

/// Returns a problem if instances are ejected or suspect, unless they all are on one node that is down.
fn with_ejections(label: &str, rows: &[&UpstreamInstance], nodes: &mut Nodes) -> Option<Problem> {
    // Several listeners may balance over the same instances.
    let mut instances = BTreeMap::new();
    for row in rows {
        let Some(instance) = &row.instance else { continue };
        let known = instances.entry((&instance.node, &instance.id)).or_insert(None);
        if !row.is_usable() {
            *known = Some(instance);
        }
    }
    let ejected: Vec<_> = instances.values().flatten().collect();
    let first = ejected.first()?;
    let level = if ejected.len() == instances.len() { Level::Critical } else { Level::Warning };
    let has = |state| rows.iter().any(|row| row.state == state);
    let state = match (has("ejected"), has("suspect")) {
        (true, true) => "ejected or suspect",
        (false, true) => "suspect",
        (_, false) => "ejected",
    };
    let mut summary =
        format!("{} of {} {state}", ejected.len(), count(instances.len(), "instance"));
    if has("fallback") && !has("ok") {
        summary += ": traffic goes to a fallback";
    }
    let problem = Problem {
        command: remora_command(&["upstreams"], label),
        ..Problem::new(level, Kind::Upstream, label, summary)
    };
    let problem = problem.with_output(&format!("{} on {}: {}", first.id, first.node, first.reason));
    let is_one_node = ejected.iter().all(|row| row.node == first.node);
    match nodes.get_mut(&first.node) {
        Some(node) if is_one_node && node.state != NodeState::Degraded => {
            node.problem.effects.push(problem);
            None
        }
        _ => Some(problem),
    }
}
