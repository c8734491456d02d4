//! Problems of the cluster as a whole: why writes fail, or soon will.

use remora_admin_api::{AgentStatus, BoardEntry, Kind, Level, Problem};
use remora_cluster::{OTHER_CLUSTER, OUT_OF_MEMORY};
use remora_lifecycle::subject;
use remora_model::ServerFault;
use remora_text::units::count;

use super::storage::REPLICA_ADVICE;
use super::{clocks, list_names};

/// The voting servers, as this agent sees them.
#[derive(Debug, Clone, Copy)]
pub struct Quorum {
    pub voters: usize,
    pub alive: usize,
    /// Those that are alive, and store entries.
    pub working: usize,
}

impl Quorum {
    /// Returns none if the voters are unknown, or ACLs hide one of them.
    pub fn of(status: &AgentStatus) -> Option<Quorum> {
        let voters: Vec<_> =
            status.voters.iter().map(|id| status.member(*id)).collect::<Option<_>>()?;
        let alive = voters.iter().filter(|voter| voter.alive).count();
        let working = voters.iter().filter(|voter| voter.alive && voter.fault.is_none()).count();
        (!voters.is_empty()).then_some(Quorum { voters: voters.len(), alive, working })
    }

    /// Returns how many more voters may fail before writes do. None: the quorum is lost.
    pub fn failure_tolerance(self) -> Option<usize> {
        self.working.checked_sub(self.voters / 2 + 1)
    }
}

/// The reason why this agent cannot write.
pub(super) struct Outage {
    pub(super) headline: String,
    pub(super) problem: Problem,
}

impl Outage {
    fn new(headline: String, summary: &str, advice: String) -> Outage {
        let problem = Problem::new(Level::Critical, Kind::Cluster, "cluster", summary.to_owned());
        Outage { headline, problem: Problem { advice, ..problem } }
    }
}

/// Returns whether the agent cannot judge the other members, because the fault may be its own.
pub(super) fn is_isolated(status: &AgentStatus) -> bool {
    let follows = matches!(status.role.as_str(), "edge" | "relay");
    let cannot_write = status.leader.is_none() || lost_quorum(status).is_some();
    status.id == 0
        || status.board_problems().any(|entry| entry.subject == subject::NAME_CONFLICT)
        || (follows && status.source.is_none() && cannot_write)
}

fn lost_quorum(status: &AgentStatus) -> Option<Quorum> {
    Quorum::of(status).filter(|quorum| quorum.alive * 2 <= quorum.voters)
}

/// Returns whether a server was reached, and does not admit this agent again.
pub(super) fn is_refusal(entry: &BoardEntry) -> bool {
    entry.subject == subject::ADMISSION && entry.level == "failed"
}

pub(super) fn outage(status: &AgentStatus) -> Option<Outage> {
    for (subject, headline, advice) in [
        (subject::NAME_CONFLICT, "This agent's node name is in use", ""),
        (OTHER_CLUSTER, "This agent's servers were replaced by a different cluster", ""),
        (OUT_OF_MEMORY, "This agent has too little memory for the cluster's data", REPLICA_ADVICE),
    ] {
        if let Some(entry) = status.board_problems().find(|entry| entry.subject == subject) {
            return Some(Outage::new(headline.to_owned(), &entry.text, advice.to_owned()));
        }
    }
    let servers = status.members.iter().filter(|member| member.role == "server" && !member.alive);
    let clock = clocks::advice(status, servers);
    if let Some(entry) = status.board_problems().find(|entry| is_refusal(entry)) {
        let headline = "The cluster refuses this agent".to_owned();
        return Some(Outage::new(headline, &entry.text, clock.unwrap_or_default()));
    }
    if status.id == 0 {
        let headline = "This agent has not joined its cluster".to_owned();
        let advice = "Check `cluster.join`, the join token and this agent's log.".to_owned();
        let summary = "this agent has not joined yet";
        return Some(Outage::new(headline, summary, clock.unwrap_or(advice)));
    }
    if is_isolated(status) {
        let headline = "This agent cannot reach any server".to_owned();
        let summary = "no server is reachable, so writes fail and reads may be stale";
        let advice = "Check the network, and the status on a server.".to_owned();
        return Some(Outage::new(headline, summary, clock.unwrap_or(advice)));
    }
    if let Some(Quorum { voters, alive, .. }) = lost_quorum(status) {
        let headline = format!("No quorum: {alive} of {} alive", count(voters, "server"));
        let voters = status.voters.iter().filter_map(|id| status.member(*id));
        let dead: Vec<&str> =
            voters.filter(|voter| !voter.alive).map(|voter| voter.name.as_str()).collect();
        let advice = format!(
            "Start {}. If the loss is permanent, see `remora recover --help`.",
            list_names(&dead)
        );
        return Some(Outage::new(headline, "no quorum, so writes fail", clock.unwrap_or(advice)));
    }
    status.leader.is_none().then(|| {
        if let Some(fault) = status.member(status.id).and_then(|own| own.fault) {
            let summary = format!("{fault}, so it serves only stale reads");
            let remedy = match fault {
                ServerFault::Disconnected => "Repair its connections",
                ServerFault::MemoryFull => "Give it more memory",
                _ => "Repair its disk",
            };
            let advice = format!("{remedy}, and use the other servers meanwhile.");
            return Outage::new("This server cannot follow a leader".to_owned(), &summary, advice);
        }
        let advice = "If no election succeeds soon, the servers' logs have the reason.".to_owned();
        Outage::new("No leader".to_owned(), "no leader, so writes fail", advice)
    })
}

/// Returns a problem for each server that cannot open connections to others.
pub(super) fn broken_links(status: &AgentStatus) -> impl Iterator<Item = Problem> {
    status.members.iter().filter_map(|member| {
        let others = member.cannot_connect_to.iter().filter_map(|id| status.member(*id));
        let clock = clocks::advice(status, others.clone().chain([member]));
        let others: Vec<&str> = others.map(|other| other.name.as_str()).collect();
        if others.is_empty() {
            return None;
        }
        let summary = format!("server cannot open connections to {}", list_names(&others));
        let advice = "Check the firewalls: each server must reach the cluster port of every other.";
        let problem = Problem::new(Level::Warning, Kind::Node, &member.name, summary);
        Some(Problem { advice: clock.unwrap_or_else(|| advice.to_owned()), ..problem })
    })
}

pub(super) fn paused_expiry(status: &AgentStatus) -> Option<Problem> {
    let agents = usize::try_from(status.paused_expiries).ok().filter(|agents| *agents > 0)?;
    let summary = format!(
        "expiry of nodes is paused for {} without a heartbeat: most agents became unreachable \
         together, or the servers have moved",
        count(agents, "agent")
    );
    Some(Problem {
        advice:
            "Check the network between agents and servers. Their instances stay in lookups for \
                 up to `cluster.max_expiry_pause`."
                .to_owned(),
        ..Problem::new(Level::Warning, Kind::Cluster, "cluster", summary)
    })
}
