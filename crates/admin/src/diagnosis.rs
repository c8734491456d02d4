//! Diagnoses a cluster from what one agent knows: which problems there are, and which of them cause
//! the others. It is a pure function behind `/status/problems`, `remora status` and `remora top`.

mod agent;
mod clocks;
mod cluster;
mod facts;
mod nodes;
mod reports;
mod services;
mod storage;
#[cfg(test)]
mod tests;
mod upstreams;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

use remora_admin_api::{AgentStatus, Level, Problem, Report};
use remora_text::lists::abbreviate;
use remora_text::units::count;

pub use cluster::Quorum;
pub use facts::{Catalog, FailingInstance, Failure, Service};
pub use reports::find_own;
pub(crate) use upstreams::is_mostly_failing;

/// Maximum number of names in one sentence. The rest are only counted.
const MAX_NAMES: usize = 3;

/// Returns the problems: an outage of the cluster, and then the rest by level. Within a level, failed
/// nodes come first, because they may cause the others.
pub fn diagnose(status: &AgentStatus, catalog: &Catalog, now: SystemTime) -> Report {
    let mut outage = cluster::outage(status);
    let mut nodes = nodes::find(status, catalog);
    let mut services = services::find(catalog, &mut nodes);
    let mut others = upstreams::find(status, &mut nodes, &mut services, now);
    let mut own = agent::find(status, outage.as_mut(), nodes.has_unreachable(), now);
    let effects = outage.iter_mut().flat_map(|outage| &mut outage.problem.effects);
    let reported = reports::group(catalog, own.iter_mut().chain(effects));
    others.extend(own);
    for problem in reported {
        others.extend(upstreams::attribute_to_service(problem, &mut nodes, &mut services));
    }
    others.extend(clocks::find(status));
    others.extend(cluster::broken_links(status));
    others.extend(cluster::paused_expiry(status));
    others.extend(storage::find(status));
    others.extend(services.into_problems());
    others.extend(services::find_shared(catalog));

    let node_headline = nodes.headline();
    let (mut problems, degraded_nodes) = nodes.into_problems();
    others.extend(degraded_nodes);
    for group in [&mut problems, &mut others] {
        group.iter_mut().for_each(Problem::adopt_level_of_effects);
        Problem::sort(group);
    }
    problems.extend(others);
    problems.sort_by_key(|problem| Reverse(problem.level));

    let is_complete = status.board.is_some() && !catalog.is_filtered;
    let headline = match (&outage, problems.first()) {
        (Some(outage), _) => outage.headline.clone(),
        (None, Some(first)) => {
            let lead = match node_headline {
                Some((level, sentence)) if level == first.level => sentence,
                _ => capitalize(&first.title()),
            };
            format!("{lead}{}", totals(&problems))
        }
        (None, None) if is_complete => "No problems".to_owned(),
        (None, None) => "No visible problems".to_owned(),
    };
    let problems = outage.map(|outage| outage.problem).into_iter().chain(problems);
    Report::new(headline, is_complete, problems.collect())
}

/// Returns ` (2 critical, 1 warning)`, or nothing for a single problem. A service that is listed
/// under several nodes counts once.
fn totals(problems: &[Problem]) -> String {
    let mut levels = BTreeMap::new();
    for problem in problems.iter().flat_map(|cause| cause.effects.iter().chain([cause])) {
        let level = levels.entry((problem.kind, &problem.name)).or_insert(problem.level);
        *level = problem.level.max(*level);
    }
    let critical = levels.values().filter(|level| **level == Level::Critical).count();
    match (critical, levels.len() - critical) {
        (1, 0) | (0, 1) => String::new(),
        (critical, 0) => format!(" ({critical} critical)"),
        (0, warnings) => format!(" ({})", count(warnings, "warning")),
        (critical, warnings) => format!(" ({critical} critical, {})", count(warnings, "warning")),
    }
}

fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}

/// Joins names for a sentence: `a`, `a and b`, `a, b, c and 4 more`.
fn list_names(names: &[&str]) -> String {
    match names.split_last() {
        _ if names.len() > MAX_NAMES => abbreviate(names, MAX_NAMES, ", "),
        Some((last, first)) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}
