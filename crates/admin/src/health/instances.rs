//! Describes instances and checks, including their origin, which Consul's API does not report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use remora_admin_api::Status;
use remora_model::{CheckKind, Folded, Health, NodeId, Source, given_meta};
use remora_state::{CheckRow, InstanceView, NodeRow, State};

use super::listing::{Row, SortPart, meta_text, number_key, text_key};

/// The state of the agent that runs on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AgentState {
    Alive,
    Unreachable,
    Left,
}

impl AgentState {
    pub fn of(state: &State, id: NodeId, unreachable: &BTreeSet<NodeId>) -> AgentState {
        match state.member(id) {
            Some(member) if state.has_left(member) => AgentState::Left,
            Some(_) if !unreachable.contains(&id) => AgentState::Alive,
            _ => AgentState::Unreachable,
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Instance<'a> {
    id: &'a str,
    service: &'a str,
    node: &'a str,
    status: Status,
    /// Decides whether a deregistration lasts.
    source: &'static str,
    /// None on an external node.
    agent: Option<AgentState>,
    /// The instance's own address, or else its node's.
    address: &'a str,
    port: i32,
    /// The path of a unix socket, or empty.
    socket: &'a str,
    tags: &'a [Arc<str>],
    meta: BTreeMap<&'a String, &'a String>,
    weights: remora_model::Weights,
    /// The checks of the node, then those of the instance.
    checks: Vec<Check<'a>>,
}

#[derive(Debug, Serialize)]
pub struct Check<'a> {
    id: &'a str,
    name: &'a str,
    /// `node` or `instance`.
    scope: &'static str,
    /// Such as `http` or `ttl`. Empty if the status is only ever set through the catalog.
    kind: &'static str,
    status: Status,
    source: &'static str,
    /// The interval of a probe, or the TTL.
    period_ms: Option<u128>,
    output: &'a str,
    /// For maintenance, the reason.
    notes: &'a str,
}

impl<'a> Instance<'a> {
    pub fn new(state: &State, view: InstanceView<'a>, unreachable: &BTreeSet<NodeId>) -> Self {
        let def = &view.instance.def;
        Instance {
            id: &def.id,
            service: &def.name,
            node: &view.node.def.name,
            status: instance_status(state, view),
            source: source_name(view.instance.source),
            agent: view.node.def.agent.map(|id| AgentState::of(state, id, unreachable)),
            address: view.address(),
            port: def.port,
            socket: def.socket_path(),
            tags: &def.tags,
            meta: given_meta(&def.meta).collect(),
            weights: def.weights,
            checks: view.all_checks().map(Check::new).collect(),
        }
    }
}

impl<'a> Check<'a> {
    pub fn new(row: &'a Arc<CheckRow>) -> Self {
        let def = &row.def;
        let period = match def.kind {
            CheckKind::Ttl { ttl } => Some(ttl),
            CheckKind::Probe { interval, .. } => Some(interval),
            _ => None,
        };
        Check {
            id: &def.id,
            name: &def.name,
            scope: if def.service_id.is_some() { "instance" } else { "node" },
            kind: if def.kind == CheckKind::Presence { "heartbeat" } else { def.type_name() },
            status: checks_status([row]),
            source: source_name(row.source),
            period_ms: period.map(|period| period.as_millis()),
            output: &row.output,
            notes: &def.notes,
        }
    }
}

fn source_name(source: Source) -> &'static str {
    match source {
        Source::Config => "config",
        Source::Api => "api",
        Source::Catalog => "catalog",
        Source::System => "system",
    }
}

/// Returns the worst status of the checks. Maintenance hides failures, because it explains them.
pub fn checks_status<'a>(checks: impl IntoIterator<Item = &'a Arc<CheckRow>>) -> Status {
    let mut worst = Health::Passing;
    for check in checks {
        if check.def.is_maintenance() {
            return Status::Maintenance;
        }
        worst = worst.max(check.status);
    }
    match worst {
        Health::Passing => Status::Passing,
        Health::Warning => Status::Warning,
        Health::Critical => Status::Critical,
    }
}

pub fn instance_status(state: &State, view: InstanceView<'_>) -> Status {
    let is_withdrawn = view.node_checks.iter().any(|check| check.status == Health::Critical);
    if is_withdrawn && has_left(state, view.node) {
        return Status::Left;
    }
    checks_status(view.all_checks())
}

/// Returns the instances on a node, ordered by id.
pub fn instances_on<'a>(state: &'a State, node: &'a Arc<NodeRow>) -> Vec<InstanceView<'a>> {
    let name = Folded::of(&node.def.name);
    let node_checks = state.checks_of(&name, "");
    let views = state.instances_on_node(&name).map(|instance| {
        let checks = state.checks_of(&name, &instance.def.id);
        InstanceView { instance, node, node_checks, checks }
    });
    views.collect()
}

/// The node of an agent that has stopped cleanly is kept for its next start, and has not failed.
pub fn has_left(state: &State, node: &NodeRow) -> bool {
    node.def.agent.and_then(|id| state.member(id)).is_some_and(|agent| state.has_left(agent))
}

impl Row for Instance<'_> {
    fn status(&self) -> Status {
        self.status
    }

    fn tags(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tags.iter()
    }

    fn search_text(&self) -> String {
        let Instance { id, service, node, address, port, .. } = self;
        format!("{id} {service} {node} {address}:{port} {}", meta_text(&self.meta))
    }

    fn sort_key(&self, column: &str) -> Option<Vec<SortPart>> {
        match column {
            "name" => Some(text_key(&format!("{} {}", self.id, self.node))),
            "service" => Some(text_key(self.service)),
            "node" => Some(text_key(self.node)),
            "address" => Some(text_key(&format!("{}:{}", self.address, self.port))),
            "weight" => Some(number_key(self.weights.passing.into())),
            _ => None,
        }
    }
}
