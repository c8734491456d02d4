//! Problems of other agents: what each reports, and how a server groups the reports.

use std::collections::BTreeMap;
use std::time::SystemTime;

use remora_admin_api::{AgentStatus, Kind, Level, Problem};
use remora_lifecycle::subject::{DNS_STALENESS, LEADER, MEMBERS, Subject};
use remora_model::limits;

use super::{Catalog, agent, list_names, nodes, services, upstreams};

/// Maximum number of characters of a reported name or summary.
const MAX_CHARS: usize = 300;

/// Returns the problems that only this agent knows, worst first.
pub fn find_own(mut status: AgentStatus) -> Vec<Problem> {
    if let Some(board) = &mut status.board {
        // Every server has its own knowledge of these subjects.
        board.retain(|entry| {
            let subject = Subject::parse(&entry.subject);
            !matches!(subject, Subject::Link(_) | Subject::Plain(LEADER | MEMBERS | DNS_STALENESS))
        });
    }
    let mut nodes = nodes::find(&status, &Catalog::default());
    let mut services = services::find(&Catalog::default(), &mut nodes);
    let mut problems = upstreams::find(&status, &mut nodes, &mut services, SystemTime::UNIX_EPOCH);
    problems.extend(agent::find(&status, None, false, SystemTime::UNIX_EPOCH));
    Problem::sort(&mut problems);
    problems.iter().map(sanitize).collect()
}

/// Keeps what a server shows. An edge must not suggest commands to an operator, and the output of
/// an upstream names an instance that the reader may not see.
fn sanitize(problem: &Problem) -> Problem {
    let [name, summary]: [String; 2] =
        [&problem.name, &problem.summary].map(|text| text.chars().take(MAX_CHARS).collect());
    let kind = if matches!(problem.kind, Kind::File | Kind::Upstream) {
        problem.kind
    } else {
        Kind::Agent
    };
    let output = if kind == Kind::Upstream { "" } else { &problem.output };
    Problem::new(problem.level.max(Level::Warning), kind, &name, summary).with_output(output)
}

/// Returns what two problems share if they have the same cause.
fn cause_of(problem: &Problem) -> (Kind, String, Level, String) {
    // Counts, times and addresses differ between agents with the same problem.
    let text = problem.summary.replace(|c: char| c.is_ascii_digit(), "");
    (problem.kind, problem.name.clone(), problem.level, text)
}

/// Returns one problem for each cause, with the agents that have it. A cause that this agent shares
/// is added to its own problem instead: all servers notice what is wrong with the cluster.
pub(super) fn group<'a>(
    catalog: &Catalog,
    own: impl Iterator<Item = &'a mut Problem>,
) -> Vec<Problem> {
    let mut causes = BTreeMap::new();
    for (node, problems) in &catalog.reported {
        for problem in problems.iter().take(limits::EDGE_PROBLEMS).map(sanitize) {
            causes.entry(cause_of(&problem)).or_insert((problem, Vec::new())).1.push(node.as_str());
        }
    }
    for problem in own {
        if let Some((_, nodes)) = causes.remove(&cause_of(&sanitize(problem))) {
            problem.summary = format!("{} (also on {})", problem.summary, list_names(&nodes));
        }
    }
    let problems = causes.into_values().map(|(problem, nodes)| Problem {
        summary: format!("on {}: {}", list_names(&nodes), problem.summary),
        ..problem
    });
    problems.collect()
}
