//! Problems that this agent's components report on the status board: files, certificates, the
//! config, the disk, the supervised app.

use std::time::SystemTime;

use remora_admin_api::{AgentStatus, BoardEntry, Kind, Level, Problem};
use remora_cluster::{OTHER_CLUSTER, OUT_OF_MEMORY};
use remora_lifecycle::{Subject, subject};

use super::cluster::{Outage, is_refusal};
use super::facts::since;

/// Subjects that have a problem whenever the agent cannot write.
const NEED_A_LEADER: [&str; 6] = [
    subject::CLUSTER,
    subject::SOURCE,
    subject::CERTIFICATE,
    subject::DNS_STALENESS,
    subject::REGISTRATION,
    subject::HEARTBEAT,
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
        let is_omitted = match Subject::parse(subject) {
            Subject::Plain(
                subject::NAME_CONFLICT | subject::LEADER | OTHER_CLUSTER | OUT_OF_MEMORY,
            ) => outage.is_some(),
            Subject::Plain(subject::ADMISSION) => is_refusal(entry) && outage.is_some(),
            Subject::Plain(subject::MEMBERS) => outage.is_some() || has_unreachable_nodes,
            // Upstreams have their own diagnosis, and the config allows an insecure listener.
            Subject::Upstream(_) | Subject::DeniedFallback(..) | Subject::InsecureListener(..) => {
                true
            }
            _ => false,
        };
        if is_omitted {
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

fn describe(entry: &BoardEntry, now: SystemTime) -> Problem {
    let level = if entry.level == "failed" { Level::Critical } else { Level::Warning };
    let (kind, name) = match Subject::parse(&entry.subject) {
        Subject::File(file) => (Kind::File, file.to_owned()),
        Subject::Reload(action) => (Kind::File, format!("reload/{action}")),
        _ => (Kind::Agent, entry.subject.clone()),
    };
    let (summary, output) = entry.text.split_once('\n').unwrap_or((&entry.text, ""));
    let problem = Problem::new(level, kind, &name, summary.to_owned()).with_output(output);
    Problem { advice: entry.advice.clone(), since: since(entry, now), ..problem }
}
