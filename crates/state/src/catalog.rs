//! Nodes, instances and checks, with their indexes.

pub mod address_index;
pub mod agent_health;
pub mod catalog_rows;
mod check_list;
pub mod health_view;
pub mod liveness_rows;
pub mod recent_changes;
pub mod row_table;
pub mod sessions;
mod sharing;
pub mod summaries;
pub mod user_events;

use std::sync::Arc;

use imbl::OrdMap;

use remora_access::footprint::Tally;
use remora_model::{Folded, Index, fold};

use super::fields::NodeAgent;
use super::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeRow};
use super::topic::{Topic, Touch};
use super::tree::{RowIndex, TreeMap};
use address_index::AddressIndex;
use agent_health::PRESENCE_CHECK;
use check_list::CheckList;
use row_table::RowTable;
use summaries::Summaries;

/// The tables of nodes, instances and checks, with their derived indexes.
#[derive(Clone, Default)]
pub(super) struct Catalog {
    pub(super) nodes: TreeMap<Folded, NodeEntry>,
    pub(super) instances: RowTable<InstanceEntry>,
    pub(super) checks: RowTable<Arc<CheckRow>>,
    /// Derived: the checks whose instance doesn't exist. A restore brings back checks that clients
    /// had attached to an agent's instance, even if the agent registers the instance only later.
    orphans: OrdMap<InstanceKey, CheckList>,
    /// Derived: the instances and indexes of each service, by name.
    pub(super) services: OrdMap<Folded, ServiceEntry>,
    /// Derived: the nodes of each agent.
    pub(super) agents: RowIndex<NodeAgent>,
    /// Derived: nodes and instances by address.
    pub(super) address_index: AddressIndex,
    /// Derived: tags by service, and checks by status.
    pub(super) summaries: Summaries,
    pub(super) indexes: TableIndexes,
    /// Derived: the memory of all rows.
    pub(super) tally: Tally,
}

/// A node's row with its own checks and its indexes.
#[derive(Clone, PartialEq)]
pub(super) struct NodeEntry {
    pub(super) row: Arc<NodeRow>,
    /// Derived: the checks of the node itself.
    pub(super) checks: CheckList,
    /// The last change to its row or to an instance on it.
    pub(super) catalog_index: Index,
    /// The last change to its row, to an instance on it or to any check on it.
    pub(super) index: Index,
}

/// An instance's row with its checks.
#[derive(Clone, PartialEq)]
pub(super) struct InstanceEntry {
    pub(super) row: Arc<InstanceRow>,
    /// Derived: the checks of the instance itself.
    pub(super) checks: CheckList,
}

/// The instances of a service, and the indexes of blocking queries on it.
#[derive(Clone, Default)]
pub(super) struct ServiceEntry {
    pub(super) instances: RowTable<InstanceEntry>,
    /// The last change to an instance, or to the row of a node that has one.
    pub(super) catalog_index: Index,
    /// The last change to an instance, its node, or any check that affects its health.
    pub(super) health_index: Index,
    /// The last change to the instances' own checks, or to the fields of the instances that are
    /// returned with them.
    pub(super) checks_index: Index,
}

/// The last index at which each table changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TableIndexes {
    pub(super) nodes: Index,
    /// Covers the list of services with their tags.
    pub(super) services: Index,
    pub(super) checks: Index,
    /// The last removal of a node.
    pub(super) lost_node: Index,
    /// The last time that a service lost its last instance.
    pub(super) lost_service: Index,
}

impl From<[Index; 5]> for TableIndexes {
    fn from([nodes, services, checks, lost_node, lost_service]: [Index; 5]) -> TableIndexes {
        TableIndexes { nodes, services, checks, lost_node, lost_service }
    }
}

impl From<TableIndexes> for [Index; 5] {
    fn from(indexes: TableIndexes) -> [Index; 5] {
        let TableIndexes { nodes, services, checks, lost_node, lost_service } = indexes;
        [nodes, services, checks, lost_node, lost_service]
    }
}

/// The kind of change to a service, which decides which of its indexes advance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceChange {
    /// An instance or the row of its node changed.
    Catalog,
    /// A check of its node changed.
    NodeCheck,
    /// A check of an instance changed.
    OwnCheck,
}

impl Catalog {
    pub(super) fn apply_node(
        &mut self,
        name: &Folded,
        row: Option<&Arc<NodeRow>>,
        touch: &mut Touch,
    ) {
        let row = row.map(|row| sharing::copy(row, |row| self.share_node(name, row)));
        let row = row.as_ref();
        touch.mark(&mut self.indexes.nodes, Topic::Nodes);
        let old = self.nodes.get(name).cloned();
        self.agents.replace(old.as_ref().map(|old| &old.row), row);
        self.tally.replace(old.as_ref().map(|old| &old.row), row);
        self.address_index.move_node(name, old.as_ref().map(|old| &old.row), row);
        match row {
            Some(row) => {
                let checks = old.as_ref().map(|old| old.checks.clone()).unwrap_or_default();
                let entry = NodeEntry { row: row.clone(), checks, catalog_index: 0, index: 0 };
                self.nodes.insert(name.clone(), entry);
            }
            None => {
                self.nodes.remove(name);
                self.indexes.lost_node = touch.index;
            }
        }
        let agent_ttl = |row: &Arc<NodeRow>| row.def.agent.map(|id| (id, row.def.presence_ttl));
        if old.as_ref().and_then(|old| agent_ttl(&old.row)) != row.and_then(agent_ttl) {
            touch.topics.insert(Topic::Presences);
        }
        self.touch_node(name, true, touch);
        self.touch_services_on(name, ServiceChange::Catalog, touch);
        // Clients can filter the list of services by node metadata.
        let was = old.as_ref().map(|old| &old.row.def.meta);
        if self.instances.on(name).len() > 0 && was != row.map(|row| &row.def.meta) {
            touch.mark(&mut self.indexes.services, Topic::Services);
        }
    }

    pub(super) fn apply_instance(
        &mut self,
        key: &InstanceKey,
        row: Option<&Arc<InstanceRow>>,
        touch: &mut Touch,
    ) {
        let row = row.map(|row| sharing::copy(row, |row| self.share_instance(row)));
        let row = row.as_ref();
        let old = self.unlink_instance(&key.node, &key.id);
        let has_checks = old.as_ref().is_some_and(|old| !old.checks.is_empty());
        let (old, checks) = match old {
            Some(InstanceEntry { row, checks }) => (Some(row), checks),
            // No index advances for checks that find their instance, because their rows don't change.
            None => (None, self.orphans.remove(key).unwrap_or_default()),
        };
        self.tally.replace(old.as_ref(), row);
        self.address_index.move_instance(old.as_ref(), row);
        self.summaries.move_instance(old.as_deref(), row.map(Arc::as_ref));
        let service = |row: &Arc<InstanceRow>| Folded::of(&row.def.name);
        let (was, is) = (old.as_ref().map(service), row.map(service));
        let is_new_service = is.as_ref().is_some_and(|is| !self.services.contains_key(is));
        match row {
            Some(row) => self.link_instance(InstanceEntry { row: row.clone(), checks }),
            None if checks.is_empty() => {}
            None => _ = self.orphans.insert(key.clone(), checks),
        }
        let shown = |row: &Arc<InstanceRow>| (row.def.name.clone(), row.def.tags.clone());
        let shown_changed = old.as_ref().map(shown) != row.map(shown);
        if shown_changed {
            touch.mark(&mut self.indexes.services, Topic::Services);
            if has_checks {
                touch.mark(&mut self.indexes.checks, Topic::Checks);
            }
        }
        self.touch_node(&key.node, true, touch);
        let own_checks = has_checks && shown_changed;
        if let Some(was) = was.filter(|was| Some(was) != is.as_ref()) {
            self.leave_service(&was, own_checks, touch);
        }
        if let Some(is) = is {
            self.touch_service(&is, ServiceChange::Catalog, touch);
            if own_checks || is_new_service {
                self.touch_service(&is, ServiceChange::OwnCheck, touch);
            }
        }
    }

    /// Adds an instance to the table of all instances, and to that of its service.
    pub(super) fn link_instance(&mut self, entry: InstanceEntry) {
        let service = self.services.entry(Folded::of(&entry.row.def.name)).or_default();
        service.instances.insert(entry.clone());
        self.instances.insert(entry);
    }

    /// Takes an instance out of both tables. Its service stays, even without instances.
    fn unlink_instance(&mut self, node: &Folded, id: &str) -> Option<InstanceEntry> {
        let entry = self.instances.remove(node, id)?;
        if let Some(service) = self.services.get_mut(&*fold(&entry.row.def.name)) {
            service.instances.remove(node, id);
        }
        Some(entry)
    }

    fn leave_service(&mut self, name: &Folded, checks: bool, touch: &mut Touch) {
        let Some(entry) = self.services.get_mut(name) else { return };
        let is_last_instance = entry.instances.is_empty();
        entry.touch(name, ServiceChange::Catalog, touch);
        if checks || is_last_instance {
            entry.touch(name, ServiceChange::OwnCheck, touch);
        }
        if is_last_instance {
            self.services.remove(name);
            self.indexes.lost_service = touch.index;
        }
    }

    pub(super) fn apply_check(
        &mut self,
        key: &CheckKey,
        row: Option<&Arc<CheckRow>>,
        touch: &mut Touch,
    ) {
        let row = row.map(|row| sharing::copy(row, |row| self.share_check(row)));
        let row = row.as_ref();
        touch.mark(&mut self.indexes.checks, Topic::Checks);
        let old = match row {
            Some(row) => self.checks.insert(row.clone()),
            None => self.checks.remove(&key.node, &key.id),
        };
        self.tally.replace(old.as_ref(), row);
        self.summaries.move_check(key, old.as_deref(), row.map(Arc::as_ref));
        let status = |row: &Arc<CheckRow>| row.status;
        if key.id.as_ref() == PRESENCE_CHECK && old.as_ref().map(status) != row.map(status) {
            touch.topics.insert(Topic::Presences);
        }
        self.touch_node(&key.node, false, touch);
        let subject = |row: &Arc<CheckRow>| row.def.service_id.clone();
        let (was, is) = (old.as_ref().map(subject), row.map(subject));
        if let Some(was) = was.filter(|was| Some(was) != is.as_ref()) {
            self.set_check(key, was.as_ref(), None, touch);
        }
        if let Some(is) = is {
            self.set_check(key, is.as_ref(), row, touch);
        }
    }

    /// Attaches a check to its instance, or to the node if it has none.
    fn set_check(
        &mut self,
        key: &CheckKey,
        instance: Option<&Arc<str>>,
        row: Option<&Arc<CheckRow>>,
        touch: &mut Touch,
    ) {
        self.attach_check(key, instance, row);
        let Some(id) = instance else {
            return self.touch_services_on(&key.node, ServiceChange::NodeCheck, touch);
        };
        if let Some(entry) = self.instances.get(&key.node, id) {
            self.touch_service(&Folded::of(&entry.row.def.name), ServiceChange::OwnCheck, touch);
        }
    }

    /// Puts a check into the list of its instance or node, or removes it from there.
    pub(super) fn attach_check(
        &mut self,
        key: &CheckKey,
        instance: Option<&Arc<str>>,
        row: Option<&Arc<CheckRow>>,
    ) {
        let Some(id) = instance else {
            return self.nodes.update(&key.node, |entry| entry.checks.put(&key.id, row));
        };
        if let Some(mut entry) = self.unlink_instance(&key.node, id) {
            entry.checks.put(&key.id, row);
            return self.link_instance(entry);
        }
        let subject = InstanceKey { node: key.node.clone(), id: id.clone() };
        let mut checks = self.orphans.remove(&subject).unwrap_or_default();
        checks.put(&key.id, row);
        if !checks.is_empty() {
            self.orphans.insert(subject, checks);
        }
    }

    fn touch_service(&mut self, name: &Folded, concern: ServiceChange, touch: &mut Touch) {
        if let Some(entry) = self.services.get_mut(name) {
            entry.touch(name, concern, touch);
        }
    }

    fn touch_services_on(&mut self, node: &Folded, concern: ServiceChange, touch: &mut Touch) {
        for instance in self.instances.on(node) {
            let name = Folded::of(&instance.row.def.name);
            if let Some(entry) = self.services.get_mut(&name) {
                entry.touch(&name, concern, touch);
            }
        }
    }

    /// Marks a node as changed. An absent node has no indexes, but its subscribers must still be
    /// woken.
    fn touch_node(&mut self, name: &Folded, catalog: bool, touch: &mut Touch) {
        touch.topics.insert(Topic::Node(name.clone()));
        if catalog {
            touch.topics.insert(Topic::NodeCatalog(name.clone()));
        }
        self.nodes.update(name, |entry| {
            entry.index = touch.index;
            if catalog {
                entry.catalog_index = touch.index;
            }
        });
    }

    /// Sets the index of every query.
    pub(super) fn advance_indexes(&mut self, index: Index) {
        for name in self.nodes.clone().keys() {
            self.load_node_indexes(name, [index; 2]);
        }
        for name in self.services.clone().keys() {
            self.load_service_indexes(name, [index; 3]);
        }
        self.indexes = TableIndexes::from([index; 5]);
    }

    pub(super) fn instances_on(&self, node: &Folded) -> Vec<InstanceKey> {
        let key = |entry: &InstanceEntry| InstanceKey {
            node: node.clone(),
            id: entry.row.def.id.clone(),
        };
        self.instances.on(node).map(key).collect()
    }

    pub(super) fn checks_on(&self, node: &Folded) -> Vec<CheckKey> {
        let key = |row: &Arc<CheckRow>| CheckKey { node: node.clone(), id: row.def.id.clone() };
        self.checks.on(node).map(key).collect()
    }
}

impl NodeEntry {
    pub(super) fn indexes(&self) -> [Index; 2] {
        [self.catalog_index, self.index]
    }
}

/// Compares two versions of a service. Its instances do not change unless an index advances.
impl PartialEq for ServiceEntry {
    fn eq(&self, other: &ServiceEntry) -> bool {
        self.indexes() == other.indexes()
    }
}

impl ServiceEntry {
    pub(super) fn indexes(&self) -> [Index; 3] {
        [self.catalog_index, self.health_index, self.checks_index]
    }

    fn touch(&mut self, name: &Folded, concern: ServiceChange, touch: &mut Touch) {
        touch.mark(&mut self.health_index, Topic::Service(name.clone()));
        match concern {
            ServiceChange::Catalog => {
                touch.mark(&mut self.catalog_index, Topic::ServiceCatalog(name.clone()));
                touch.topics.insert(Topic::Instances);
            }
            ServiceChange::OwnCheck => {
                touch.mark(&mut self.checks_index, Topic::ServiceChecks(name.clone()));
            }
            ServiceChange::NodeCheck => {}
        }
    }
}
