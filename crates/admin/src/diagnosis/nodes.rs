//! Problems of nodes: agents that are unreachable, and failing checks of any node.

use std::collections::BTreeMap;

use remora_admin_api::{AgentStatus, Kind, Level, Member, Problem};
use remora_model::Health;
use remora_text::shell::remora_command;

use super::cluster::{self, Quorum};
use super::{Catalog, Failure, clocks, list_names};

/// The nodes that have a problem, by their names in lower case.
pub(super) struct Nodes(BTreeMap<String, Node>);

pub(super) struct Node {
    pub(super) state: NodeState,
    pub(super) problem: Problem,
}

/// From good to bad.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeState {
    /// A check warns. The node's instances still get traffic.
    Degraded,
    /// A check is critical.
    Failed,
    /// Its agent does not respond.
    Unreachable,
}

pub(super) fn find(status: &AgentStatus, catalog: &Catalog) -> Nodes {
    let mut nodes = BTreeMap::new();
    for (name, failure) in &catalog.nodes {
        let mut node = failing_node(name, failure);
        node.problem.since = catalog.node_changes.get(&node.problem.name).cloned();
        nodes.insert(name.to_lowercase(), node);
    }
    if !cluster::is_isolated(status) {
        for member in status.members.iter().filter(|member| member.alive) {
            let Some(fault) = member.fault else { continue };
            let problem = member_problem(status, member, &format!("is impaired: {fault}"));
            let key = member.name.to_lowercase();
            // A failed node explains why its instances fail.
            let state = nodes.get(&key).map_or(NodeState::Degraded, |node| node.state);
            nodes.insert(key, Node { state, problem });
        }
        for member in status.members.iter().filter(|member| !member.alive && !member.left) {
            let key = member.name.to_lowercase();
            let mut problem = unreachable_member(status, member);
            // Without a quorum, the catalog has not recorded the failure, so its time is unknown.
            if let Some(node) = nodes.remove(&key).filter(|node| node.state == NodeState::Failed) {
                problem = problem.with_output(&node.problem.output);
                problem.since = node.problem.since;
            }
            nodes.insert(key, Node { state: NodeState::Unreachable, problem });
        }
    }
    Nodes(nodes)
}

fn failing_node(name: &str, failure: &Failure) -> Node {
    let Failure { status, check, output } = failure;
    let state = if *status == Health::Critical { NodeState::Failed } else { NodeState::Degraded };
    let summary = format!("check \"{check}\" has the status {}", status.as_str());
    let problem = Problem::new(Level::Warning, Kind::Node, name, summary).with_output(output);
    Node { state, problem }
}

/// Returns the problem of a member, with its consequence for the quorum.
fn member_problem(status: &AgentStatus, member: &Member, condition: &str) -> Problem {
    let quorum = Quorum::of(status).filter(|_| status.voters.contains(&member.id));
    let tolerance = quorum.map(Quorum::failure_tolerance);
    let consequence = match tolerance {
        Some(Some(0)) => "; if one more server fails, writes fail".to_owned(),
        Some(Some(spare)) => format!("; if {} more servers fail, writes fail", spare + 1),
        Some(None) | None => String::new(),
    };
    let summary = format!("{} {condition}{consequence}", member.role);
    let level = if tolerance == Some(None) { Level::Critical } else { Level::Warning };
    Problem::new(level, Kind::Node, &member.name, summary)
}

fn unreachable_member(status: &AgentStatus, member: &Member) -> Problem {
    let problem = member_problem(status, member, "is unreachable");
    if let Some(advice) = clocks::advice(status, [member]) {
        return Problem { advice, ..problem };
    }
    // A removal is a write.
    if cluster::outage(status).is_some() {
        return problem;
    }
    let removal: &[&str] =
        if member.role == "server" { &["servers", "remove"] } else { &["revoke"] };
    Problem {
        advice: "Start its agent. Remove it only if it is permanently gone.".to_owned(),
        command: remora_command(removal, &member.name),
        ..problem
    }
}

impl Nodes {
    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut Node> {
        self.0.get_mut(&name.to_lowercase())
    }

    pub(super) fn has_unreachable(&self) -> bool {
        !self.names(NodeState::Unreachable).is_empty()
    }

    /// Returns a sentence about the nodes that are down, if there are any, with the level of the worst.
    pub(super) fn headline(&self) -> Option<(Level, String)> {
        let down = self.0.values().filter(|node| node.state != NodeState::Degraded);
        let worst = down.max_by_key(|it| (it.problem.worst_level(), it.state))?;
        let word = if worst.state == NodeState::Unreachable { "unreachable" } else { "failing" };
        let sentence = match self.names(worst.state).as_slice() {
            [name] => format!("Node {name} is {word}"),
            names => format!("Nodes {} are {word}", list_names(names)),
        };
        Some((worst.problem.worst_level(), sentence))
    }

    /// Returns the problems of the nodes that are down, and those of the degraded nodes.
    pub(super) fn into_problems(self) -> (Vec<Problem>, Vec<Problem>) {
        let mut down = Vec::new();
        let mut degraded = Vec::new();
        for Node { state, problem } in self.0.into_values() {
            if state == NodeState::Degraded { &mut degraded } else { &mut down }.push(problem);
        }
        (down, degraded)
    }

    fn names(&self, state: NodeState) -> Vec<&str> {
        let nodes = self.0.values().filter(|node| node.state == state);
        nodes.map(|node| node.problem.name.as_str()).collect()
    }
}
