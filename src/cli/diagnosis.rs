//! Summarizes a cluster's health: one sentence if it is healthy, else each problem with advice.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::members::Member;
use super::output::printable;
use super::service_health::{ServiceHealth, ServiceState};

/// Usage of the quota, in percent, above which a warning is reported.
const QUOTA_WARNING_PERCENT: u64 = 80;
/// Maximum number of names in one problem. The rest are only counted.
const MAX_NAMES: usize = 5;
/// Maximum number of problems listed after the worst one. The rest are only counted.
const MAX_PROBLEMS: usize = 20;

/// The fields of `/status` that the diagnosis needs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AgentStatus {
    pub(super) node: String,
    /// 0 until the agent has joined.
    id: u64,
    role: String,
    /// The agent that an edge or relay replicates from.
    upstream: Option<String>,
    leader: Option<u64>,
    voters: Vec<u64>,
    size: u64,
    quota: u64,
    pub(super) members: Vec<Member>,
    /// None if the caller may not read the agent.
    board: Option<Vec<BoardEntry>>,
}

#[derive(Debug, Deserialize)]
struct BoardEntry {
    subject: String,
    level: String,
    text: String,
}

/// A problem, with advice on how to fix it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Problem {
    /// Failures come first.
    severity: Severity,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Failed,
    Warning,
}

/// Returns the report that `remora status` starts with: a summary, then one line for each further
/// problem.
pub(super) fn report(status: &AgentStatus, services: &[ServiceHealth]) -> String {
    let found = problems(status, services);
    let mut lines = match found.split_first() {
        None if status.board.is_none() => vec!["Nothing wrong can be seen.".to_owned()],
        None => vec![all_is_well(status, services)],
        Some((worst, others)) => {
            let listed =
                others.iter().take(MAX_PROBLEMS).map(|problem| format!("Also: {}.", problem.text));
            let first = format!("Not all is well: {}.", worst.text);
            std::iter::once(first).chain(listed).collect()
        }
    };
    if found.len() > MAX_PROBLEMS + 1 {
        lines.push(format!("Also: {} more problems.", found.len() - MAX_PROBLEMS - 1));
    }
    if status.board.is_none() {
        lines.push("This agent's own problems are hidden: the token lacks agent:read.".to_owned());
    }
    lines.join("\n")
}

fn all_is_well(status: &AgentStatus, services: &[ServiceHealth]) -> String {
    let leader = status.members.iter().find(|member| Some(member.id) == status.leader);
    let leader = leader.map_or("a server", |leader| &leader.name);
    let (leader, voters) = (printable(leader), count(status.voters.len(), "server"));
    let vote = if status.voters.len() == 1 { "votes" } else { "vote" };
    let healthy = count(services.len(), "service");
    format!("All is well: {leader} leads, {voters} {vote}, and {healthy} can be used.")
}

fn problems(status: &AgentStatus, services: &[ServiceHealth]) -> Vec<Problem> {
    let mut found = member_problems(status);
    found.extend(services.iter().filter_map(service_problem));
    if status.quota > 0
        && status.size.saturating_mul(100) > status.quota.saturating_mul(QUOTA_WARNING_PERCENT)
    {
        let share = status.size.saturating_mul(100) / status.quota;
        found.push(Problem::warning(format!(
            "keys take {share} % of the quota, and writes fail above it: delete keys, or raise it \
             with `remora servers set --quota`"
        )));
    }
    found.extend(board_problems(status, services));
    // The sort is stable, so problems of equal severity keep their order.
    found.sort_by_key(|problem| problem.severity);
    found
}

/// Returns the problems of members: no leader, or voters and other agents that don't respond.
fn member_problems(status: &AgentStatus) -> Vec<Problem> {
    // An agent that is refused its name knows nothing of the others. Its own entry says why.
    if status.board.iter().flatten().any(|entry| entry.subject == "cluster/name") {
        return Vec::new();
    }
    if status.id == 0 {
        return vec![Problem::failed("this agent has not joined its cluster yet".to_owned())];
    }
    let follows = matches!(status.role.as_str(), "edge" | "relay");
    if follows && status.upstream.is_none() && status.leader.is_none() {
        let text = "this agent reaches no server, so its writes fail: run `remora status` on a \
                    server";
        return vec![Problem::failed(text.to_owned())];
    }
    let (mut voters, mut others) = (Vec::new(), Vec::new());
    for member in status.members.iter().filter(|member| !member.alive && !member.left) {
        let votes = status.voters.contains(&member.id);
        if votes { &mut voters } else { &mut others }.push(&*member.name);
    }
    let mut found = Vec::new();
    let spare = status.voters.len().saturating_sub(voters.len() + status.voters.len() / 2 + 1);
    match (status.leader, voters.is_empty()) {
        (None, true) => found.push(Problem::failed(
            "no server leads, so writes fail: see the servers' logs for the reason".to_owned(),
        )),
        (None, false) => found.push(Problem::failed(format!(
            "no server leads, so writes fail: start {}, or go on without them by `remora recover`",
            names(&voters)
        ))),
        (Some(_), false) => found.push(Problem::warning(format!(
            "{} {} silent, and writes fail if {} more {}: start {}, or remove what is gone for good \
             with `remora servers remove`",
            names(&voters),
            if voters.len() == 1 { "is" } else { "are" },
            count(spare + 1, "server"),
            if spare == 0 { "stops" } else { "stop" },
            if voters.len() == 1 { "it" } else { "them" },
        ))),
        (Some(_), true) => {}
    }
    if !others.is_empty() {
        found.push(Problem::warning(format!(
            "{} silent: {}; start {}, or remove what is gone for good with `remora revoke`",
            if others.len() == 1 { "an agent is" } else { "agents are" },
            names(&others),
            if others.len() == 1 { "it" } else { "them" },
        )));
    }
    found
}

fn service_problem(service: &ServiceHealth) -> Option<Problem> {
    let (name, total) = (printable(&service.name), service.instances());
    let why = format!("`remora checks {name}` shows why");
    match service.state() {
        ServiceState::Passing => None,
        ServiceState::Maintenance => {
            Some(Problem::warning(format!("every instance of {name} is in maintenance: {why}")))
        }
        ServiceState::Warning => {
            let bad = service.warning + service.critical;
            let text = format!("{bad} of {total} instances of {name} failed or warned: {why}");
            Some(Problem::warning(text))
        }
        ServiceState::Critical => {
            Some(Problem::failed(format!("{name} has no healthy instance: {why}")))
        }
    }
}

/// Returns the problems on the agent's status board, except for upstreams whose service is already
/// reported. An insecure listener is not a problem, because the config explicitly allows it.
fn board_problems(status: &AgentStatus, services: &[ServiceHealth]) -> Vec<Problem> {
    let is_reported = |entry: &&BoardEntry| {
        let mut bad = services.iter().filter(|service| service.state() != ServiceState::Passing);
        let upstream = entry.subject.strip_prefix("proxy/");
        upstream.is_some_and(|name| bad.any(|service| service.name.eq_ignore_ascii_case(name)))
    };
    let bad = status.board.iter().flatten().filter(|entry| entry.level != "ok");
    let bad = bad.filter(|entry| !entry.subject.contains("/insecure/") && !is_reported(entry));
    // Groups the subjects by text, because many files may have the same problem.
    let mut subjects: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for entry in bad {
        subjects.entry((&entry.level, &entry.text)).or_default().push(&entry.subject);
    }
    let problem = |((level, text), subjects): ((&str, &str), Vec<&str>)| {
        let (text, advice) = (printable(text.trim_end_matches('.')), advice(&subjects));
        let text = format!("{}: {text}{advice}", names(&subjects));
        if level == "failed" { Problem::failed(text) } else { Problem::warning(text) }
    };
    subjects.into_iter().map(problem).collect()
}

/// Returns advice for the status board's subjects whose own text gives none.
fn advice(subjects: &[&str]) -> String {
    match subjects {
        ["config"] => "; restart the agent".to_owned(),
        [subject] => match subject.strip_prefix("proxy/") {
            // The label of an upstream may begin with a tag.
            Some(label) => {
                let service = label.rsplit('.').next().unwrap_or(label);
                format!("; `remora lookup {}` says why", printable(service))
            }
            None => String::new(),
        },
        _ => String::new(),
    }
}

impl Problem {
    fn failed(text: String) -> Problem {
        Problem { severity: Severity::Failed, text }
    }

    fn warning(text: String) -> Problem {
        Problem { severity: Severity::Warning, text }
    }
}

fn names(all: &[&str]) -> String {
    let mut text = all.iter().take(MAX_NAMES).map(|name| printable(name)).collect::<Vec<_>>();
    if all.len() > MAX_NAMES {
        text.push(format!("{} more", all.len() - MAX_NAMES));
    }
    match text.split_last() {
        Some((last, first)) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => text.concat(),
    }
}

/// Formats a number with its noun: `1 server`, `3 servers`.
pub(super) fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A cluster of three servers and an edge, of which `silent` do not respond.
    fn status(silent: &[u64], leader: Option<u64>, board: Value) -> AgentStatus {
        let member = |id: u64| {
            let role = if id < 4 { "server" } else { "edge" };
            json!({ "id": id, "name": format!("n{id}"), "role": role, "raft": null, "address": "",
                    "version": "", "alive": !silent.contains(&id) })
        };
        let members: Vec<Value> = (1..=4).map(member).collect();
        serde_json::from_value(json!({
            "node": "n1", "id": 1, "leader": leader, "voters": [1, 2, 3], "members": members, "size": 10,
            "quota": 100, "board": board,
        }))
        .expect("a status")
    }

    fn service(name: &str, passing: usize, critical: usize) -> ServiceHealth {
        ServiceHealth { name: name.to_owned(), passing, critical, ..Default::default() }
    }

    #[test]
    fn one_sentence_says_that_all_is_well() {
        let open = json!([{ "subject": "http/insecure/0.0.0.0:8500", "level": "warning", "text": "open" },
                          { "subject": "files/a", "level": "ok", "text": "" }]);
        let text = report(&status(&[], Some(2), open), &[service("web", 2, 0)]);
        assert_eq!(text, "All is well: n2 leads, 3 servers vote, and 1 service can be used.");
    }

    #[test]
    fn the_worst_problem_comes_first() {
        let board = json!([{ "subject": "files/a", "level": "failed", "text": "no room" }]);
        let services = [service("db", 0, 2), service("web", 2, 1)];
        let text = report(&status(&[2, 3], None, board), &services);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].starts_with("Not all is well: no server leads"), "{text}");
        assert!(lines[0].contains("start n2 and n3"), "{text}");
        assert!(lines[1].contains("db has no healthy instance"), "{text}");
        assert!(lines[1].contains("`remora checks db`"), "{text}");
        assert_eq!(lines[2], "Also: files/a: no room.");
        assert!(lines[3].contains("1 of 3 instances of web failed"), "{text}");
        assert_eq!(lines.len(), 4, "{text}");
    }

    #[test]
    fn an_upstream_problem_is_merged_with_its_service_or_gets_advice() {
        let entry = |subject| json!({ "subject": subject, "level": "failed", "text": "none" });
        let board = json!([entry("proxy/web"), entry("proxy/v1.db")]);
        let text = report(&status(&[], Some(1), board), &[service("Web", 0, 1)]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].contains("Web has no healthy instance"), "{text}");
        assert_eq!(lines[1..], ["Also: proxy/v1.db: none; `remora lookup db` says why."]);
    }

    #[test]
    fn a_silent_server_is_reported_with_the_remaining_fault_tolerance() {
        let text = report(&status(&[3], Some(1), json!([])), &[]);
        assert!(text.contains("n3 is silent, and writes fail if 1 server more stops"), "{text}");
        let text = report(&status(&[4], Some(1), json!([])), &[]);
        assert!(text.contains("an agent is silent: n4; start it"), "{text}");
    }

    #[test]
    fn an_agent_that_is_cut_off_does_not_advise_a_recovery() {
        let mut edge = status(&[1, 2, 3], None, json!([]));
        edge.role = "edge".to_owned();
        let text = report(&edge, &[]);
        assert!(text.contains("reaches no server") && !text.contains("recover"), "{text}");
        let board = json!([{ "subject": "cluster/name", "level": "failed", "text": "in use" }]);
        let text = report(&status(&[1, 2, 3], None, board), &[]);
        assert_eq!(text, "Not all is well: cluster/name: in use.");
    }

    #[test]
    fn a_token_without_agent_read_is_not_told_that_all_is_well() {
        let text = report(&status(&[], Some(1), Value::Null), &[]);
        assert!(text.starts_with("Nothing wrong can be seen.\nThis agent's own"), "{text}");
    }

    #[test]
    fn problems_with_the_same_text_are_grouped() {
        let entry = |n| json!({ "subject": format!("files/{n}"), "level": "warning", "text": "x" });
        let board: Vec<Value> = (0..7).map(entry).collect();
        let text = report(&status(&[], Some(1), board.into()), &[]);
        let files = "files/0, files/1, files/2, files/3, files/4 and 2 more";
        assert_eq!(text, format!("Not all is well: {files}: x."));
    }
}
