//! Problems that this agent's components report on the status board: files, certificates, the
//! config, the disk, the supervised app.

use std::time::SystemTime;

use remora_admin_api::{AgentStatus, BoardEntry, Kind, Level, Problem};
use remora_cluster::{OTHER_CLUSTER, OUT_OF_MEMORY};

use super::cluster::{NAME_CONFLICT, Outage};
use super::facts::since;
use super::upstreams;

/// Subjects that have a problem whenever the agent cannot write.
const NEED_A_LEADER: [&str; 6] = [
    "cluster",
    "cluster/upstream",
    "cluster/certificate",
    "dns/staleness",
    "presence",
    "presence/heartbeat",
];

/// Returns the problems that an outage does not explain, and adds the others to its effects.
pub(super) fn find(
    status: &AgentStatus,
    mut outage: Option<&mut Outage>,
    has_unreachable_nodes: bool,
    now: SystemTime,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for entry in status.board_problems() {
        let subject = entry.subject.as_str();
        let is_reported = match subject {
            NAME_CONFLICT | OTHER_CLUSTER | OUT_OF_MEMORY | "cluster/leader" => outage.is_some(),
            "cluster/members" => outage.is_some() || has_unreachable_nodes,
            _ => subject.starts_with(upstreams::SUBJECT_PREFIX),
        };
        if is_reported || is_insecure_listener(subject) {
            continue;
        }
        match &mut outage {
            Some(outage) if NEED_A_LEADER.contains(&subject) => {
                outage.problem.effects.push(describe(entry, now));
            }
            _ => problems.push(describe(entry, now)),
        }
    }
    problems
}

/// An insecure listener is not a problem, because the config explicitly allows it.
fn is_insecure_listener(subject: &str) -> bool {
    !subject.starts_with("files/") && subject.contains("/insecure/")
}

fn describe(entry: &BoardEntry, now: SystemTime) -> Problem {
    let level = if entry.level == "failed" { Level::Critical } else { Level::Warning };
    let (kind, name) = match entry.subject.strip_prefix("files/") {
        Some(file) => (Kind::File, file),
        None => (Kind::Agent, entry.subject.as_str()),
    };
    let (summary, output) = entry.text.split_once('\n').unwrap_or((&entry.text, ""));
    let needs_restart = entry.subject == "config" && entry.text.contains("needs a restart");
    let advice = if needs_restart { "Restart the agent." } else { "" };
    let problem = Problem::new(level, kind, name, summary.to_owned()).with_output(output);
    Problem { advice: advice.to_owned(), since: since(entry, now), ..problem }
}
