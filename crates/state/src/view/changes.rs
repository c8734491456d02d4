//! The changes that bring a view from one state to a later one, over any number of log entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{Applied, Folded, Index, NodeId, SessionId};

use super::NodePart;
use super::diff::{NodeDiff, StateDiff};
use crate::State;
use crate::change::Change;
use crate::claims::NameChange;
use crate::links::LinkChange;
use crate::rotation::RotationChange;
use crate::rows::CheckKey;
use crate::scope::View;
use crate::snapshot::head::Head;

/// The changes that an upstream sends to an agent with policies. Without rows, only the log
/// position advances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewChanges {
    pub(crate) head: Head,
    pub(crate) rows: Vec<Change>,
    /// The agent does not see each entry, so it cannot derive the indexes that the servers have.
    pub(crate) service_indexes: Vec<(Folded, [Index; 3])>,
    /// Only for a view of the whole catalog: they advance with every instance on the node.
    pub(crate) node_indexes: Vec<(Folded, [Index; 2])>,
}

impl ViewChanges {
    /// Returns the changes for a view in which no row has changed up to this state.
    pub fn position(state: &State) -> ViewChanges {
        let (service_indexes, node_indexes) = Default::default();
        let indexes = state.links.iter().map(|(name, link)| {
            Change::Link(name.clone(), LinkChange::TableIndexes(link.catalog.indexes.into()))
        });
        let rows = indexes.collect();
        ViewChanges { head: Head::of(state), rows, service_indexes, node_indexes }
    }

    /// Returns the log position after the changes.
    pub fn applied(&self) -> Applied {
        self.head.applied
    }

    /// Returns the feature level after the changes.
    pub fn level(&self) -> u32 {
        self.head.identity.level
    }
}

/// Returns `None` if the row is unchanged. Otherwise returns the new row, or `Some(None)` if it was
/// removed.
fn differing<T: PartialEq + Clone>([old, new]: [Option<&T>; 2]) -> Option<Option<T>> {
    (old != new).then(|| new.cloned())
}

impl View {
    /// Returns the changes of this view. It must be the agent's view in both states.
    pub fn changes(&self, diff: StateDiff<'_>) -> ViewChanges {
        let StateDiff { old, new, common, members, nodes, services, links } = diff;
        let mut changes = ViewChanges::position(new);
        // Last, because the other rows advance them.
        let link_indexes = std::mem::replace(&mut changes.rows, common);
        for link in links {
            self.diff_link(old, new, link.name, &mut changes.rows);
        }
        for id in members {
            self.diff_member(old, new, id, &mut changes.rows);
        }
        let mut sessions = BTreeSet::new();
        for (name, mut node) in nodes {
            let sides = [old, new].map(|state| (state, self.part_of(state, &name)));
            add_dependent_rows(sides, &name, &mut node);
            self.diff_node(sides, &name, &node, &mut changes.rows);
            sessions.append(&mut node.sessions);
            if let Some(entry) = new.catalog.nodes.get(&name).filter(|_| self.rights.is_unlimited())
            {
                changes.node_indexes.push((name, entry.indexes()));
            }
        }
        changes.rows.extend(sessions.into_iter().filter_map(|id| self.diff_session(old, new, id)));
        for name in services.into_iter().filter(|name| self.rights.service(name.as_str())) {
            let entry = new.catalog.services.get(name);
            changes.service_indexes.extend(entry.map(|entry| (name.clone(), entry.indexes())));
        }
        changes.rows.extend(link_indexes);
        changes
    }

    fn diff_link(&self, old: &State, new: &State, name: &Arc<str>, rows: &mut Vec<Change>) {
        let (old, new) = (old.link_catalog(name), new.link_catalog(name));
        let changes = self.in_link(name).changes(StateDiff::between(&old, &new));
        rows.extend(changes.rows.into_iter().filter_map(|change| change.in_link(name)));
        let services = changes.service_indexes.into_iter();
        let services = services.map(|(name, indexes)| LinkChange::ServiceIndexes(name, indexes));
        let nodes = changes.node_indexes.into_iter();
        let nodes = nodes.map(|(name, indexes)| LinkChange::NodeIndexes(name, indexes));
        rows.extend(services.chain(nodes).map(|change| Change::Link(name.clone(), change)));
    }

    pub(super) fn diff_member(&self, old: &State, new: &State, id: NodeId, rows: &mut Vec<Change>) {
        let is_held = |state: &&State| state.agent(id).is_some_and(|agent| self.has_member(agent));
        let sides = [old, new].map(|state| Some(state).filter(is_held));
        let member = differing(sides.map(|state| state?.member(id).map(|row| &**row)));
        let lost = differing(sides.map(|state| state?.lost_member(id).map(|row| &**row)));
        let policies = differing(sides.map(|state| state?.policies_of(id)));
        rows.extend(member.map(|row| Change::Member(id, row)));
        rows.extend(lost.map(|row| Change::Lost(id, row)));
        rows.extend(policies.map(|row| Change::MemberPolicies(id, row)));
        let claim = differing(sides.map(|state| state?.claim(id)));
        let services = differing(sides.map(|state| state?.member_services(id)));
        rows.extend(claim.map(|row| Change::Name(NameChange::Claim(id, row))));
        rows.extend(services.map(|row| Change::Name(NameChange::MemberServices(id, row))));
        let [was, is] = sides.map(|state| state.is_some_and(|state| state.registers_by_policy(id)));
        if was != is {
            rows.push(Change::Name(NameChange::MemberRegistersByPolicy(id, is)));
        }
        let moved = differing(sides.map(|state| state?.rotation.report_of(id)));
        rows.extend(moved.map(|row| Change::Rotation(RotationChange::Moved(id, row))));
    }

    /// Adds the changes on a node: the node before its instances, and these before their checks.
    fn diff_node(
        &self,
        sides: [(&State, NodePart); 2],
        name: &Folded,
        node: &NodeDiff,
        rows: &mut Vec<Change>,
    ) {
        let own = sides.map(|(state, part)| {
            state.node_named(name).filter(|_| part > NodePart::Nothing).map(|(_, row)| row)
        });
        rows.extend(differing(own).map(|row| Change::Node(name.clone(), row)));
        for key in &node.instances {
            let instance = sides.map(|(state, part)| {
                state.instance(name, &key.id).filter(|row| self.has_instance(part, row))
            });
            rows.extend(differing(instance).map(|row| Change::Instance(key.clone(), row)));
        }
        for key in &node.checks {
            let [old, new] = sides
                .map(|(state, part)| self.select_check(state, part, state.check(name, &key.id)?));
            rows.extend((old != new).then(|| Change::Check(key.clone(), new)));
        }
    }

    fn diff_session(&self, old: &State, new: &State, id: SessionId) -> Option<Change> {
        let session = [old, new].map(|state| {
            let is_own = |node| self.part_of(state, &Folded::new(node)) == NodePart::Own;
            state.session(id).filter(|row| is_own(&row.def.node))
        });
        differing(session).map(|row| Change::Session(id, row))
    }
}

/// Adds the rows that may enter or leave a view without a change of their own: those of a node, and
/// the checks of an instance.
fn add_dependent_rows(sides: [(&State, NodePart); 2], name: &Folded, node: &mut NodeDiff) {
    let [(_, was), (_, is)] = sides;
    for (state, _) in sides {
        if was != is {
            node.instances.extend(state.catalog.instances_on(name));
            node.checks.extend(state.catalog.checks_on(name));
            node.sessions.extend(state.sessions_on(name).map(|row| row.def.id));
        }
        let checks = node.instances.iter().flat_map(|key| state.checks_of(name, &key.id));
        node.checks.extend(checks.map(|row| CheckKey::new(name, &row.def.id)));
    }
}
