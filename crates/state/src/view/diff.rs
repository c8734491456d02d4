//! The diff of two states: the changed rows, and the views that they affect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use remora_access::CatalogRights;
use remora_access::table_diff::{changed, changes};
use remora_model::{Folded, NodeId, Role, SessionId};

use crate::State;
use crate::catalog::Catalog;
use crate::change::Change;
use crate::links::{Link, LinkChange};
use crate::rotation::RotationChange;
use crate::rows::{CheckKey, Identity, InstanceKey};

/// The differences between two states of one lineage, limited to the tables that views contain.
pub struct StateDiff<'a> {
    pub(super) old: &'a State,
    pub(super) new: &'a State,
    /// The changes of the tables that every view has.
    pub(super) common: Vec<Change>,
    pub(super) members: BTreeSet<NodeId>,
    pub(super) nodes: BTreeMap<Folded, NodeDiff>,
    /// The services whose indexes have advanced.
    pub(super) services: Vec<&'a Folded>,
    /// The links whose catalogs have changed.
    pub(super) links: Vec<LinkDiff<'a>>,
}

/// The changes in the catalog of a link.
pub(super) struct LinkDiff<'a> {
    pub name: &'a Arc<str>,
    services: Vec<Folded>,
}

impl LinkDiff<'_> {
    fn concerns(&self, rights: &CatalogRights) -> bool {
        rights.is_unlimited()
            || rights.may_allow_nodes()
            || self.services.iter().any(|name| rights.service(name.as_str()))
    }
}

/// The changed rows of one node.
#[derive(Default, Clone)]
pub(super) struct NodeDiff {
    /// True if the node's row, one of the node's own checks, or its agent has changed.
    itself: bool,
    pub instances: BTreeSet<InstanceKey>,
    pub checks: BTreeSet<CheckKey>,
    pub sessions: BTreeSet<SessionId>,
}

impl<'a> StateDiff<'a> {
    /// Compares two states. The time depends on the changes between them, not on their size.
    pub fn between(old: &'a State, new: &'a State) -> StateDiff<'a> {
        let rows = changed(&old.members, &new.members).chain(changed(&old.lost, &new.lost));
        let mut members: BTreeSet<NodeId> = rows.map(|(id, _)| *id).collect();
        members.extend(changed(&old.member_policies, &new.member_policies).map(|(id, _)| *id));
        members.extend(changed(&old.names.claims, &new.names.claims).map(|(id, _)| *id));
        let limits = changed(&old.names.member_services, &new.names.member_services);
        members.extend(limits.map(|(id, _)| *id));
        let by_policy = changed(&old.names.members_by_policy, &new.names.members_by_policy);
        members.extend(by_policy.map(|(id, _)| *id));
        members.extend(changed(&old.rotation.moved, &new.rotation.moved).map(|(id, _)| *id));

        let mut nodes: BTreeMap<Folded, NodeDiff> = BTreeMap::new();
        for agent in members.iter().flat_map(|id| [old.agent(*id), new.agent(*id)]).flatten() {
            nodes.entry(agent.name.folded()).or_default().itself = true;
        }
        let (was, is) = (&old.catalog, &new.catalog);
        for (name, entry) in is.nodes.changed_since(&was.nodes) {
            let [before, now] =
                [was.nodes.get(name), entry].map(|node| node.map(|node| (&node.row, &node.checks)));
            nodes.entry(name.clone()).or_default().itself |= before != now;
        }
        for (node, id) in is.instances.changed_since(&was.instances) {
            let key = InstanceKey { node: node.clone(), id: id.clone() };
            nodes.entry(node.clone()).or_default().instances.insert(key);
        }
        for (node, id) in is.checks.changed_since(&was.checks) {
            let key = CheckKey { node: node.clone(), id: id.clone() };
            nodes.entry(node.clone()).or_default().checks.insert(key);
        }
        for (id, row) in changed(&old.sessions.rows, &new.sessions.rows) {
            for row in old.session(*id).into_iter().chain(row) {
                nodes.entry(Folded::new(&row.def.node)).or_default().sessions.insert(*id);
            }
        }
        let services = changed(&was.services, &is.services).map(|(name, _)| name).collect();
        let (common, links) = (common_changes(old, new), changed_links(old, new));
        StateDiff { old, new, common, members, nodes, services, links }
    }

    /// Returns whether no view is affected, as after changes of keys and leases only.
    pub fn is_empty(&self) -> bool {
        self.common.is_empty()
            && self.nodes.is_empty()
            && self.services.is_empty()
            && self.links.is_empty()
    }

    /// Returns whether every view is affected. Permissions can have changed only in this case.
    pub fn concerns_all(&self) -> bool {
        let is_upstream = |name| {
            let mut agents = [self.old, self.new].into_iter().filter_map(|it| it.agent_named(name));
            agents.any(|agent| agent.role != Role::Edge)
        };
        !self.common.is_empty()
            || self.old.has_data() != self.new.has_data()
            || self.changed_nodes().any(is_upstream)
    }

    /// Returns whether a changed row is visible with these permissions.
    pub fn concerns(&self, rights: &CatalogRights) -> bool {
        self.services.iter().any(|name| rights.service(name.as_str()))
            || self.links.iter().any(|link| link.concerns(rights.in_link(link.name)))
            || self.changed_nodes().any(|name| rights.node(name.as_str()))
            || rights.is_unlimited() && !self.old.catalog.nodes.ptr_eq(&self.new.catalog.nodes)
    }

    /// Returns the agents whose own rows have changed, regardless of their permissions.
    pub fn agents(&self) -> impl Iterator<Item = NodeId> {
        let of_nodes = self.nodes.keys().filter_map(|name| self.new.agent_named(name));
        of_nodes.map(|agent| agent.id).chain(self.members.iter().copied())
    }

    fn changed_nodes(&self) -> impl Iterator<Item = &Folded> {
        self.nodes.iter().filter(|(_, node)| node.itself).map(|(name, _)| name)
    }
}

fn changed_links<'a>(old: &'a State, new: &'a State) -> Vec<LinkDiff<'a>> {
    let empty = Catalog::default();
    let mut links = Vec::new();
    for (name, Link { catalog: is, .. }) in &new.links {
        let was = old.links.get(name).map_or(&empty, |link| &link.catalog);
        // Every change of a row advances an index of its node.
        if is.nodes.changed_since(&was.nodes).next().is_some() {
            let services = changed(&was.services, &is.services).map(|(name, _)| name.clone());
            links.push(LinkDiff { name, services: services.collect() });
        }
    }
    links
}

fn common_changes(old: &State, new: &State) -> Vec<Change> {
    let mut rows = Vec::new();
    // The counter advances whenever an agent joins, which most agents do not care about.
    if new.identity != (Identity { next_node: new.identity.next_node, ..old.identity.clone() }) {
        rows.push(Change::Identity(new.identity.clone()));
    }
    if new.datacenter != old.datacenter {
        rows.extend(new.datacenter.clone().map(Change::Datacenter));
    }
    if new.rotation.next_root != old.rotation.next_root {
        rows.push(Change::Rotation(RotationChange::NextRoot(new.rotation.next_root)));
    }
    if new.autopilot != old.autopilot {
        rows.push(Change::Autopilot(new.autopilot.clone()));
    }
    rows.extend(new.acl.changes_since(&old.acl).map(Change::Acl));
    rows.extend(new.accounts.changes_since(&old.accounts).map(Change::Account));
    rows.extend(changes(&old.alarms, &new.alarms, Change::Alarm));
    rows.extend(changes(&old.capacities, &new.capacities, Change::Capacity));
    if new.majority_capacity != old.majority_capacity {
        rows.extend(new.majority_capacity.map(Change::MajorityCapacity));
    }
    rows.extend(changes(&old.queries.rows, &new.queries.rows, Change::Query));
    rows.extend(changes(&old.events, &new.events, Change::Event));
    for name in BTreeSet::from_iter(old.links.keys().chain(new.links.keys())) {
        if old.link(name) != new.link(name) {
            rows.push(Change::Link(name.clone(), LinkChange::Row(new.link(name).cloned())));
        }
    }
    rows
}
