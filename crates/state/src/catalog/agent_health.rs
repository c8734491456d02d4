//! Agents, their nodes and heartbeats.

use std::time::Duration;

use remora_model::{CheckDef, CheckKind, Folded, Health, Member, NodeId, fold};

use crate::State;
use crate::rows::NodeRow;

/// The id of the check that reflects an agent's heartbeat. Consul's clients know it by this name.
pub const PRESENCE_CHECK: &str = "serfHealth";

/// The check's output while the agent is alive, as in Consul.
pub const PRESENT: &str = "Agent alive and reachable";

/// The check's output after the agent has failed, as in Consul.
pub const ABSENT: &str = "Agent not live or unreachable";

/// The check's output after a graceful shutdown of the agent. Consul has no such text.
pub const LEFT: &str = "Agent has left";

/// The check of an agent that has stopped cleanly. It takes the instances out of service without
/// ending the node's sessions, at once or when the node's TTL expires.
pub const STOPPED_CHECK: &str = "agentStopped";

pub fn stopped_check() -> CheckDef {
    CheckDef::new(STOPPED_CHECK, "Agent stopped", CheckKind::Static)
}

/// Returns the check that every agent registers for its own node.
pub fn presence_check() -> CheckDef {
    let mut def = CheckDef::new(PRESENCE_CHECK, "Serf Health Status", CheckKind::Presence);
    def.initial = Health::Passing;
    def
}

/// An agent whose heartbeats the leader monitors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentHealth<'a> {
    pub agent: NodeId,
    /// The agent's node. `None` for an edge that joined but never registered its node, or lost it.
    pub node: Option<&'a Folded>,
    /// The agent counts as failed after this long without a heartbeat.
    pub ttl: Duration,
    /// True if the agent already counts as failed: its node is critical, or it has none.
    pub silent: bool,
}

impl State {
    /// Returns every agent with a node, then every edge without one.
    #[cfg(test)]
    pub(crate) fn agent_health(&self) -> impl Iterator<Item = AgentHealth<'_>> {
        let nodes = self.catalog.agents.iter_from(|_| false);
        let edges = self.members().filter_map(|member| self.health_without_a_node(member));
        nodes.filter_map(|row| self.health_on(row.def.agent?, self.key_of_node(row)?)).chain(edges)
    }

    /// Returns an entry for each node of the agent, or one for an edge without a node. The result
    /// changes only when `Topic::Presences` or `Topic::Members` wakes its subscribers.
    pub fn health_of_agent(&self, agent: NodeId) -> impl Iterator<Item = AgentHealth<'_>> {
        let nodes = self.nodes_of_agent(agent).filter_map(move |node| self.health_on(agent, node));
        nodes.chain(self.member(agent).and_then(|member| self.health_without_a_node(member)))
    }

    /// Returns the health of one agent, if it has a node that doesn't count as failed.
    pub fn living_agent(&self, agent: NodeId) -> Option<AgentHealth<'_>> {
        self.health_of_agent(agent).filter(|health| !health.silent).last()
    }

    fn health_on<'a>(&self, agent: NodeId, node: &'a Folded) -> Option<AgentHealth<'a>> {
        let ttl = self.catalog.nodes.get(node)?.row.def.presence_ttl;
        Some(AgentHealth { agent, node: Some(node), ttl, silent: self.is_failed(node) })
    }

    fn health_without_a_node(&self, member: &Member) -> Option<AgentHealth<'_>> {
        let health =
            AgentHealth { agent: member.id, node: None, ttl: Duration::ZERO, silent: true };
        (member.role.follows() && self.nodes_of_agent(member.id).next().is_none()).then_some(health)
    }

    /// Returns true if the node's agent counts as failed.
    pub fn is_failed(&self, node: &Folded) -> bool {
        self.check(node, PRESENCE_CHECK).is_some_and(|check| check.status == Health::Critical)
    }

    /// Returns true if the member's agent has registered its node and doesn't count as failed.
    pub fn is_alive(&self, member: &Member) -> bool {
        let check = self.check(&member.name.folded(), PRESENCE_CHECK);
        check.is_some_and(|check| check.status != Health::Critical)
    }

    /// Returns the nodes that are registered as this agent's: usually only its own.
    pub fn nodes_of_agent(&self, agent: NodeId) -> impl Iterator<Item = &Folded> {
        let from_agent = self.catalog.agents.iter_from(move |owner| owner < agent);
        let nodes = from_agent.take_while(move |row| row.def.agent == Some(agent));
        nodes.filter_map(|row| self.key_of_node(row))
    }

    fn key_of_node(&self, row: &NodeRow) -> Option<&Folded> {
        self.catalog.nodes.get_key_value(&*fold(&row.def.name)).map(|(name, _)| name)
    }
}
