//! The part of the state that an edge or a relay replicates if it has policies, or does not hold
//! all keys: its view.
//!
//! Whoever controls a host can read its agent's memory, so filtering responses is not enough: an
//! agent with policies must never receive what it may not read. Instead of the changes of each log
//! entry, it receives the differences of its view (`view/changes.rs`). An edge that is short of
//! memory uses the same mechanism to hold less (see `Extent`).
//!
//! A view has the services that the agent's rights allow, each with all its instances, their nodes
//! and checks. It has everything on the agent's own node, the servers and relays, and the tables by
//! which the agent authorizes its clients. It has no leases and no keys. The agent fetches the keys
//! that it uses separately (`held_keys.rs`, `key_diff.rs`). Servers remember nothing about those
//! keys, so any server can serve the agent.
//!
//! For example, an edge whose policy allows only the service `db` answers lookups of `db` from its
//! view. It does not hold `billing`, so it forwards an API request for that service to a server,
//! which applies the permissions of the request's token.

mod changes;
mod diff;

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_access::CatalogRights;
use remora_model::{AclId, Feature, Folded, Member, NodeId, Role, Source, fold};

use super::State;
use super::catalog::{Catalog, InstanceEntry};
use super::held_keys::{HeldRanges, NotHeld};
use super::links::Link;
use super::rotation::Rotation;
use super::rows::{CheckRow, InstanceRow};
use super::scope::{Extent, View};
use super::snapshot::head::Head;
use super::topic::Touch;

pub use changes::ViewChanges;
pub use diff::StateDiff;

/// How much of a node a view has. Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NodePart {
    Nothing,
    /// The node with its checks, and the instances of the allowed services with theirs.
    Allowed,
    /// All instances and checks.
    Catalog,
    /// The sessions, too. The node is the agent's own, or that of an agent which it can serve.
    Own,
}

impl View {
    /// Returns the view of the catalog of a linked datacenter.
    pub(crate) fn in_link(&self, datacenter: &str) -> View {
        let rights = self.rights.in_link(datacenter).clone();
        View { policies: self.policies.clone(), rights, ..*self }
    }

    /// Returns whether this view includes that of an agent with these policies, or without any.
    fn includes(&self, policies: Option<&Arc<[AclId]>>) -> bool {
        if self.role != Role::Relay || self.extent == Extent::OwnNode {
            return false;
        }
        match (&self.policies, policies) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(own), Some(others)) => {
                self.rights.is_unlimited_everywhere()
                    || others.iter().all(|policy| own.contains(policy))
            }
        }
    }

    /// Returns whether the view contains the member. Relays have all members, because they check
    /// the certificate of each peer that connects.
    fn has_member(&self, member: &Member) -> bool {
        self.role == Role::Relay
            || member.role != Role::Edge
            || member.id == self.agent
            || self.rights.node(member.name.as_str())
    }

    fn part_of(&self, state: &State, node: &Folded) -> NodePart {
        let agent = state.agent_named(node);
        let is_served = |id| self.includes(state.policies_of(id));
        if agent.is_some_and(|agent| agent.id == self.agent || is_served(agent.id)) {
            return NodePart::Own;
        }
        if self.rights.is_unlimited() {
            return NodePart::Catalog;
        }
        let is_allowed = agent.is_some_and(|agent| agent.role != Role::Edge)
            || self.rights.node(node.as_str())
            || state.instances_on_node(node).any(|row| self.rights.service(&row.def.name));
        if is_allowed { NodePart::Allowed } else { NodePart::Nothing }
    }

    fn has_instance(&self, part: NodePart, row: &InstanceRow) -> bool {
        part >= NodePart::Catalog || self.rights.service(&row.def.name)
    }

    /// Returns a check as the view has it. The API shows the target only of those that were
    /// registered through the catalog.
    fn select_check(
        &self,
        state: &State,
        part: NodePart,
        row: &Arc<CheckRow>,
    ) -> Option<Arc<CheckRow>> {
        let is_held = match (part, &row.def.service_id) {
            (NodePart::Nothing, _) => false,
            (NodePart::Allowed, Some(id)) => {
                state.instance(&row.node, id).is_some_and(|row| self.has_instance(part, row))
            }
            _ => true,
        };
        let mut row = is_held.then(|| row.clone())?;
        let kind = row.def.kind.without_target();
        if part != NodePart::Own && row.source != Source::Catalog && kind != row.def.kind {
            Arc::make_mut(&mut Arc::make_mut(&mut row).def).kind = kind;
        }
        Some(row)
    }

    /// Returns the state that the agent holds once it has caught up with `state`, without keys.
    pub fn select(&self, state: &State) -> State {
        let mut selected = State {
            alarms: state.alarms.clone(),
            capacities: state.capacities.clone(),
            majority_capacity: state.majority_capacity,
            smallest_bounds: state.smallest_bounds,
            rotation: Rotation { next_root: state.rotation.next_root, ..Rotation::default() },
            datacenter: state.datacenter.clone(),
            queries: state.queries.clone(),
            events: state.events.clone(),
            autopilot: state.autopilot.clone(),
            accounts: state.accounts.clone(),
            acl: state.acl.clone(),
            view: Some(Arc::new(self.clone())),
            ..State::default()
        };
        let (empty, mut rows, mut agents) = (State::default(), Vec::new(), BTreeSet::new());
        let members = self.candidate_members(state).into_iter().filter_map(|id| state.agent(id));
        for member in members.filter(|member| self.has_member(member)) {
            self.diff_member(&empty, state, member.id, &mut rows);
            agents.insert(member.name.folded());
        }
        let mut touch = Touch::default();
        rows.iter().for_each(|row| selected.apply_row(row, &mut touch));
        for node in agents.iter().filter(|node| self.part_of(state, node) == NodePart::Own) {
            for row in state.sessions_on(node) {
                selected.sessions.apply_session(row.def.id, Some(row), &mut touch);
            }
        }
        selected.catalog = self.select_catalog(state, &agents);
        for (name, link) in &state.links {
            let mut catalog = self.in_link(name).select_catalog(&link.to_state(), &BTreeSet::new());
            catalog.indexes = link.catalog.indexes;
            selected.links.insert(name.clone(), Link { row: link.row.clone(), catalog });
        }
        Head::of(state).apply_to(&mut selected);
        selected
    }

    /// Returns the agents that can be in the view. For most edges these are few, however many edges
    /// the cluster has.
    fn candidate_members(&self, state: &State) -> Vec<NodeId> {
        if self.role == Role::Relay || self.rights.may_allow_nodes() {
            return state.members.keys().chain(state.lost.keys()).copied().collect();
        }
        state.upstreams.iter().copied().chain([self.agent]).collect()
    }

    /// Returns the view's part of the catalog. Visits only the nodes that can be in the view: those
    /// in `agents`, the allowed ones, and those of the allowed services.
    fn select_catalog(&self, state: &State, agents: &BTreeSet<Folded>) -> Catalog {
        let all = &state.catalog;
        if self.rights.is_unlimited() {
            let mut catalog = all.clone();
            for row in all.checks.iter() {
                if let Some(held) = self.select_check(state, self.part_of(state, &row.node), row)
                    && !Arc::ptr_eq(&held, row)
                {
                    catalog.load_check(held);
                }
            }
            return catalog;
        }
        let services = all.services.iter().filter(|(name, _)| self.rights.service(name.as_str()));
        let services: Vec<_> = services.collect();
        let mut nodes: BTreeSet<&Folded> = agents.iter().collect();
        if self.rights.may_allow_nodes() {
            nodes.extend(all.nodes.keys().filter(|name| self.rights.node(name.as_str())));
        }
        nodes.extend(
            services.iter().flat_map(|(_, entry)| entry.instances.iter()).map(|it| &it.row.node),
        );

        let mut catalog = Catalog::default();
        for name in nodes {
            let part = self.part_of(state, name);
            if let Some(node) = all.nodes.get(name).filter(|_| part > NodePart::Nothing) {
                catalog.load_node(name.clone(), node.row.clone());
            }
            for InstanceEntry { row, .. } in all.instances.on(name) {
                if self.has_instance(part, row) {
                    catalog.load_instance(row.clone());
                }
            }
            for row in all.checks.on(name).filter_map(|row| self.select_check(state, part, row)) {
                catalog.load_check(row);
            }
        }
        for (name, entry) in services {
            catalog.load_service_indexes(name, entry.indexes());
        }
        catalog
    }
}

impl State {
    /// Returns the view of an agent that replicates at most `extent`. Returns `None` if the agent
    /// is unknown, or holds everything.
    pub fn view_of(&self, agent: NodeId, extent: Extent) -> Option<View> {
        let role = self.agent(agent)?.role;
        let policies = self.policies_of(agent).cloned();
        if policies.is_none() && extent == Extent::All {
            return None;
        }
        let rights = self.rights_of_view(policies.as_deref(), role, extent);
        Some(View { agent, role, policies, extent: extent.min(Extent::Catalog), rights })
    }

    /// Returns the services and nodes in a view, apart from those of the agent's own node.
    pub fn rights_of_view(
        &self,
        policies: Option<&[AclId]>,
        role: Role,
        extent: Extent,
    ) -> CatalogRights {
        match (extent, policies) {
            (Extent::OwnNode, _) => CatalogRights::none(),
            (_, None) => CatalogRights::all(),
            (_, Some(policies)) => {
                let mut rights = self.acl.catalog_rights(policies, role);
                // An agent and its source each derive the view, and must agree on it.
                if self.supports(Feature::LinkRights) {
                    for name in self.links.keys() {
                        rights.add_link(name);
                    }
                }
                rights
            }
        }
    }

    /// Returns this agent's own view, unless it holds everything.
    pub fn view(&self) -> Option<&View> {
        self.view.as_deref()
    }

    pub fn extent(&self) -> Extent {
        self.view().map_or(Extent::All, |view| view.extent)
    }

    /// Returns whether lookups can use this state: it was replicated, and not only the own node.
    pub fn has_catalog(&self) -> bool {
        self.is_bootstrapped() && self.extent() != Extent::OwnNode
    }

    /// Returns the tables that DNS and upstreams read. They have no key, lease, session or event.
    pub fn lookup_tables(&self) -> State {
        let mut tables = State {
            members: self.members.clone(),
            member_policies: self.member_policies.clone(),
            catalog: self.catalog.clone(),
            links: self.links.clone(),
            datacenter: self.datacenter.clone(),
            queries: self.queries.clone(),
            acl: self.acl.clone(),
            view: self.view.clone(),
            ..State::default()
        };
        Head::of(self).apply_to(&mut tables);
        tables
    }

    /// Returns this state without its keys, leases and sessions. It shares all other rows, so it
    /// takes neither time nor memory. [`crate::Changes::without_keys`] continue it.
    pub fn without_keys(&self) -> State {
        let State { keys, tombstones, leases, sessions, lease_keys, deletions, recent, .. } =
            State::default();
        State {
            keys,
            tombstones,
            leases,
            sessions,
            lease_keys,
            deletions,
            recent,
            keys_size: 0,
            value_discount: 0,
            tombstones_size: 0,
            history: None,
            held: Some(HeldRanges::default()),
            ..self.clone()
        }
    }

    /// Returns whether this state has the whole catalog, and no policies restrict it.
    pub fn has_whole_catalog(&self) -> bool {
        self.has_catalog() && self.view().is_none_or(|view| view.policies.is_none())
    }

    /// Returns this state with what a newer view of the same agent knows better: the ACLs and users, and
    /// the catalog if it has one. Keys, sessions and the position stay as they are.
    pub fn overlaid_with(&self, newer: &State) -> State {
        let mut state = self.clone();
        state.acl = newer.acl.clone();
        state.accounts = newer.accounts.clone();
        if newer.supersedes_catalog_of(self) {
            state.catalog = newer.catalog.clone();
            state.links = newer.links.clone();
            state.queries = newer.queries.clone();
            // A service that new policies withhold must not look like one without instances.
            if self.view.is_some() || newer.view().is_some_and(|view| view.policies.is_some()) {
                state.view = newer.view.clone().or(state.view);
                state.held.get_or_insert_default();
            }
        }
        state
    }

    /// Returns whether lookups should use this state's catalog instead of that of `other`. A recovered
    /// catalog may lack instances, until their agents have registered again.
    pub fn supersedes_catalog_of(&self, other: &State) -> bool {
        self.has_catalog()
            && other.has_catalog()
            && self.is_ahead_of(other)
            && !self.is_recovery_of(other)
    }

    /// Marks a state that was read from the snapshot of an agent's view. Returns `None` if that
    /// agent has no such view in the snapshot.
    pub fn into_view(mut self, agent: NodeId, extent: Extent) -> Option<State> {
        self.view = Some(Arc::new(self.view_of(agent, extent)?));
        self.held = Some(HeldRanges::default());
        if !self.holds_catalog() {
            // The snapshot has no node indexes, so caches must treat every node as changed.
            for name in self.catalog.nodes.clone().keys() {
                self.catalog.load_node_indexes(name, [self.index; 2]);
            }
        }
        Some(self)
    }

    /// Returns whether an agent may hold the whole shared state. An unknown agent may not.
    pub fn may_hold_all(&self, agent: NodeId) -> bool {
        self.agent(agent).is_some() && self.policies_of(agent).is_none()
    }

    /// Returns whether an upstream has every row of an agent's view. An upstream without a view
    /// always has.
    pub fn can_serve(&self, upstream: Option<&View>, agent: NodeId) -> bool {
        upstream.is_none_or(|view| view.includes(self.policies_of(agent)))
    }

    /// Returns whether this agent holds all services, nodes and members.
    pub fn holds_catalog(&self) -> bool {
        self.view().is_none_or(|view| view.rights.is_unlimited())
    }

    /// Returns whether this agent holds all instances that the service has, if it has any.
    pub fn holds_service(&self, name: &str) -> bool {
        self.is_linked(name) && self.view().is_none_or(|view| view.rights.service(name))
    }

    fn is_linked(&self, service: &str) -> bool {
        self.linked_services.as_ref().is_none_or(|linked| linked.contains(&*fold(service)))
    }

    /// Returns whether this agent holds the service of a prepared query, if the query exists.
    pub fn holds_query(&self, name: &str) -> bool {
        self.find_query(name).is_none_or(|row| self.holds_service(&row.def.target.service))
    }

    /// Returns whether this agent's policies let it hold the service of a prepared query in every
    /// datacenter that the query can fail over to.
    pub fn holds_failover(&self, name: &str) -> bool {
        let Some(view) = self.view() else { return true };
        self.find_query(name).is_none_or(|row| {
            let target = &row.def.target;
            let links = self.failover_order(target);
            links.into_iter().all(|link| view.rights.in_link(link).service(&target.service))
        })
    }

    /// Returns whether this agent can tell if the node exists.
    pub fn holds_node(&self, name: &str) -> bool {
        self.view().is_none_or(|view| view.part_of(self, &Folded::new(name)) > NodePart::Nothing)
    }

    /// Like `holds_catalog`, with an error for users.
    pub fn require_catalog(&self) -> Result<(), NotHeld> {
        let denied = || self.not_held("every service and node".to_owned());
        self.holds_catalog().then_some(()).ok_or_else(denied)
    }

    /// Like `holds_service`, with an error for users.
    pub fn require_service(&self, name: &str) -> Result<(), NotHeld> {
        if !self.is_linked(name) {
            return Err(NotHeld::NotLinked(name.to_owned()));
        }
        let denied = || self.not_held(format!("the service {name:?}"));
        self.holds_service(name).then_some(()).ok_or_else(denied)
    }

    /// Like `holds_node`, with an error for users.
    pub fn require_node(&self, name: &str) -> Result<(), NotHeld> {
        let denied = || self.not_held(format!("the node {name:?}"));
        self.holds_node(name).then_some(()).ok_or_else(denied)
    }

    fn not_held(&self, what: String) -> NotHeld {
        match self.extent() {
            Extent::OwnNode => NotHeld::NoMemory(what),
            Extent::Catalog | Extent::All => NotHeld::Denied(what),
        }
    }
}
