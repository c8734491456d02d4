//! Describes nodes: those of the catalog, and members that have not registered theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use remora_access::Visibility;
use remora_admin_api::{InstanceCounts, Status};
use remora_cluster::ClusterStatus;
use remora_model::{Folded, Member, NodeId, given_meta};
use remora_state::{NodeRow, State};

use super::instances::{AgentState, Check, checks_status, instance_status, instances_on};
use super::listing::{Row, SortPart, meta_text, number_key, text_key};
use crate::status::{cluster_port, raft_role};

#[derive(Debug, Default, Serialize)]
pub struct Node<'a> {
    name: &'a str,
    status: Status,
    /// `server`, `relay`, `edge`, or `external` for a node without an agent.
    pub role: &'static str,
    /// `leader`, `voter` or `standby` on a server.
    raft: Option<&'static str>,
    /// The member's id. None on an external node, as are `agent` and `version`.
    id: Option<u64>,
    agent: Option<AgentState>,
    version: Option<&'a str>,
    address: String,
    /// Where other agents connect. None on an edge and on an external node.
    cluster_address: Option<String>,
    /// False for a member whose node is not in the catalog.
    registered: bool,
    meta: BTreeMap<&'a String, &'a String>,
    /// The instances that the caller may see.
    instances: InstanceCounts,
    /// The checks of the node itself.
    checks: Vec<Check<'a>>,
}

/// What a description of nodes is derived from.
pub struct NodeSources<'a> {
    pub state: &'a State,
    pub visibility: &'a Visibility,
    pub cluster_status: &'a ClusterStatus,
    pub unreachable: &'a BTreeSet<NodeId>,
}

impl<'a> NodeSources<'a> {
    /// Returns the visible nodes whose names pass `is_selected`.
    pub fn nodes(&self, is_selected: impl Fn(&str) -> bool) -> Vec<Node<'a>> {
        let state = self.state;
        let is_listed = |name: &str| is_selected(name) && self.visibility.node(name);
        let rows = state.nodes().map(|(_, row)| row).filter(|row| is_listed(&row.def.name));
        let unregistered = state.members().filter(|member| {
            let name = member.name.as_str();
            is_listed(name) && state.node(name).is_none()
        });
        let registered = rows.map(|row| self.describe_registered(row));
        registered.chain(unregistered.map(|member| self.describe_member(member))).collect()
    }

    fn describe_member(&self, member: &'a Member) -> Node<'a> {
        let agent = AgentState::of(self.state, member.id, self.unreachable);
        Node {
            status: node_status(Some(agent), Status::Passing),
            role: member.role.as_str(),
            raft: raft_role(self.cluster_status, member),
            id: Some(member.id.0),
            agent: Some(agent),
            version: Some(&member.version),
            address: member.peer_addr.ip().to_string(),
            cluster_address: cluster_port(member).map(|_| member.peer_addr.to_string()),
            name: member.name.as_str(),
            ..Node::default()
        }
    }

    fn describe_registered(&self, row: &'a Arc<NodeRow>) -> Node<'a> {
        let state = self.state;
        let member = row.def.agent.and_then(|id| state.agent(id));
        let node = match member {
            Some(member) => self.describe_member(member),
            None => Node { role: "external", ..Node::default() },
        };
        let checks = state.checks_of(&Folded::of(&row.def.name), "");
        let mut instances = InstanceCounts::default();
        for view in instances_on(state, row) {
            if self.visibility.service(&view.instance.def.name) {
                instances.add(instance_status(state, view));
            }
        }
        Node {
            name: &row.def.name,
            status: node_status(node.agent, checks_status(checks)),
            address: row.def.address.to_string(),
            registered: true,
            meta: given_meta(&row.def.meta).collect(),
            instances,
            checks: checks.iter().map(Check::new).collect(),
            ..node
        }
    }
}

fn node_status(agent: Option<AgentState>, of_checks: Status) -> Status {
    match agent {
        Some(AgentState::Left) => Status::Left,
        Some(AgentState::Unreachable) => Status::Unreachable,
        Some(AgentState::Alive) | None => of_checks,
    }
}

impl Row for Node<'_> {
    fn status(&self) -> Status {
        self.status
    }

    fn tags(&self) -> impl Iterator<Item = &Arc<str>> {
        std::iter::empty()
    }

    fn search_text(&self) -> String {
        let Node { name, address, role, .. } = self;
        let raft = self.raft.unwrap_or_default();
        let version = self.version.unwrap_or_default();
        format!("{name} {address} {role} {raft} {version} {}", meta_text(&self.meta))
    }

    fn sort_key(&self, column: &str) -> Option<Vec<SortPart>> {
        const ROLES: [&str; 6] = ["leader", "voter", "standby", "relay", "edge", "external"];
        let role = self.raft.unwrap_or(self.role);
        let rank = ROLES.iter().position(|known| *known == role).unwrap_or(ROLES.len());
        match column {
            "name" => Some(text_key(self.name)),
            "role" => Some(number_key(rank)),
            "address" => Some(text_key(&self.address)),
            "version" => Some(text_key(self.version.unwrap_or_default())),
            "instances" => Some(number_key(self.instances.total())),
            // Among nodes of one status, servers matter most.
            _ => Some(number_key(self.status as usize * (ROLES.len() + 1) + rank)),
        }
    }
}
