//! Nodes, instances and checks, with their indexes.

pub mod address_index;
pub mod agent_health;
pub mod catalog_rows;
pub mod health_view;
pub mod liveness_rows;
pub mod recent_changes;
pub mod sessions;
pub mod summaries;
pub mod user_events;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use remora_model::{Folded, Index, NodeId};

use super::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeRow};
use super::topic::{Topic, Touch};
use address_index::AddressIndex;
use agent_health::PRESENCE_CHECK;
use summaries::Summaries;

/// The checks of one node or instance, ordered by id. When many change together, the vector is
/// copied once.
pub(super) type Checks = Arc<Vec<Arc<CheckRow>>>;

/// The tables of nodes, instances and checks, with their derived indexes.
#[derive(Clone, Default)]
pub(super) struct Catalog {
    pub(super) nodes: OrdMap<Folded, NodeEntry>,
    pub(super) instances: OrdMap<InstanceKey, InstanceEntry>,
    pub(super) checks: OrdMap<CheckKey, Arc<CheckRow>>,
    /// Derived: the instances and indexes of each service, by name.
    pub(super) services: OrdMap<Folded, ServiceEntry>,
    /// Derived: the nodes of each agent.
    pub(super) agents: OrdSet<(NodeId, Folded)>,
    /// Derived: nodes and instances by address.
    pub(super) address_index: AddressIndex,
    /// Derived: tags by service, and checks by status.
    pub(super) summaries: Summaries,
    pub(super) indexes: TableIndexes,
}

/// A node's row with its own checks and its indexes.
#[derive(Clone, PartialEq)]
pub(super) struct NodeEntry {
    pub(super) row: Arc<NodeRow>,
    /// Derived: the checks of the node itself.
    pub(super) checks: Checks,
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
    pub(super) checks: Checks,
}

/// The instances of a service, and the indexes of blocking queries on it.
#[derive(Clone, Default)]
pub(super) struct ServiceEntry {
    pub(super) instances: OrdSet<InstanceKey>,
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
        touch.mark(&mut self.indexes.nodes, Topic::Nodes);
        let old = self.nodes.get(name).cloned();
        if let Some(agent) = old.as_ref().and_then(|old| old.row.def.agent) {
            self.agents.remove(&(agent, name.clone()));
        }
        self.address_index.move_node(name, old.as_ref().map(|old| &old.row), row);
        match row {
            Some(row) => {
                if let Some(agent) = row.def.agent {
                    self.agents.insert((agent, name.clone()));
                }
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
        let keys = self.instances_on(name);
        for key in &keys {
            self.touch_instance(key, ServiceChange::Catalog, touch);
        }
        // Clients can filter the list of services by node metadata.
        let was = old.as_ref().map(|old| &old.row.def.meta);
        if !keys.is_empty() && was != row.map(|row| &row.def.meta) {
            touch.mark(&mut self.indexes.services, Topic::Services);
        }
    }

    pub(super) fn apply_instance(
        &mut self,
        key: &InstanceKey,
        row: Option<&Arc<InstanceRow>>,
        touch: &mut Touch,
    ) {
        let old = self.instances.get(key).cloned();
        let checks = old.as_ref().map(|old| old.checks.clone());
        let has_checks = checks.as_ref().is_some_and(|checks| !checks.is_empty());
        let old = old.map(|old| old.row);
        self.address_index.move_instance(key, old.as_ref(), row);
        self.summaries.move_instance(old.as_deref(), row.map(Arc::as_ref));
        match row {
            Some(row) => {
                let checks = checks.unwrap_or_else(|| self.checks_awaiting(key));
                self.instances.insert(key.clone(), InstanceEntry { row: row.clone(), checks });
            }
            None => {
                self.instances.remove(key);
            }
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
        let was = old.map(|row| Folded::of(&row.def.name));
        let is = row.map(|row| Folded::of(&row.def.name));
        let own_checks = has_checks && shown_changed;
        if let Some(was) = was.filter(|was| Some(was) != is.as_ref()) {
            self.leave_service(&was, key, own_checks, touch);
        }
        if let Some(is) = is {
            self.join_service(is, key, own_checks, touch);
        }
    }

    /// Returns the checks that were stored before their instance. A restore brings back checks that
    /// clients had attached to an agent's instance, even if the agent registers the instance only
    /// later. No index advances, because no row of a check changes.
    fn checks_awaiting(&self, key: &InstanceKey) -> Checks {
        let own = |row: &&Arc<CheckRow>| row.def.service_id.as_ref() == Some(&key.id);
        Arc::new(self.check_rows_on(&key.node).map(|(_, row)| row).filter(own).cloned().collect())
    }

    fn join_service(&mut self, name: Folded, key: &InstanceKey, checks: bool, touch: &mut Touch) {
        let entry = self.services.entry(name.clone()).or_default();
        let new = entry.instances.is_empty();
        if !entry.instances.contains(key) {
            entry.instances.insert(key.clone());
        }
        entry.touch(&name, ServiceChange::Catalog, touch);
        if checks || new {
            entry.touch(&name, ServiceChange::OwnCheck, touch);
        }
    }

    fn leave_service(&mut self, name: &Folded, key: &InstanceKey, checks: bool, touch: &mut Touch) {
        let Some(entry) = self.services.get_mut(name) else { return };
        entry.instances.remove(key);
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
        touch.mark(&mut self.indexes.checks, Topic::Checks);
        let old = match row {
            Some(row) => self.checks.insert(key.clone(), row.clone()),
            None => self.checks.remove(key),
        };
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
        match instance {
            Some(id) => {
                let subject = InstanceKey { node: key.node.clone(), id: id.clone() };
                if let Some(entry) = self.instances.get_mut(&subject) {
                    put_check(&mut entry.checks, &key.id, row);
                }
                self.touch_instance(&subject, ServiceChange::OwnCheck, touch);
            }
            None => {
                if let Some(entry) = self.nodes.get_mut(&key.node) {
                    put_check(&mut entry.checks, &key.id, row);
                }
                for subject in self.instances_on(&key.node) {
                    self.touch_instance(&subject, ServiceChange::NodeCheck, touch);
                }
            }
        }
    }

    fn touch_instance(&mut self, key: &InstanceKey, concern: ServiceChange, touch: &mut Touch) {
        let Some(entry) = self.instances.get(key) else { return };
        let service = Folded::of(&entry.row.def.name);
        if let Some(entry) = self.services.get_mut(&service) {
            entry.touch(&service, concern, touch);
        }
    }

    /// Marks a node as changed. An absent node has no indexes, but its subscribers must still be
    /// woken.
    fn touch_node(&mut self, name: &Folded, catalog: bool, touch: &mut Touch) {
        let mut absent = (0, 0);
        let (all, of_catalog) = match self.nodes.get_mut(name) {
            Some(entry) => (&mut entry.index, &mut entry.catalog_index),
            None => (&mut absent.0, &mut absent.1),
        };
        touch.mark(all, Topic::Node(name.clone()));
        if catalog {
            touch.mark(of_catalog, Topic::NodeCatalog(name.clone()));
        }
    }

    pub(super) fn instances_on(&self, node: &Folded) -> Vec<InstanceKey> {
        self.instance_rows_on(node).map(|(key, _)| key.clone()).collect()
    }

    /// Returns the instances on a node, ordered by id.
    pub(super) fn instance_rows_on(
        &self,
        node: &Folded,
    ) -> impl Iterator<Item = (&InstanceKey, &Arc<InstanceRow>)> {
        let node = node.clone();
        self.instances
            .range(InstanceKey::new(&node, "")..)
            .take_while(move |(key, _)| key.node == node)
            .map(|(key, entry)| (key, &entry.row))
    }

    pub(super) fn checks_on(&self, node: &Folded) -> Vec<CheckKey> {
        self.check_rows_on(node).map(|(key, _)| key.clone()).collect()
    }

    /// Returns all checks on a node, its own and its instances', ordered by id.
    pub(super) fn check_rows_on(
        &self,
        node: &Folded,
    ) -> impl Iterator<Item = (&CheckKey, &Arc<CheckRow>)> {
        let node = node.clone();
        self.checks.range(CheckKey::new(&node, "")..).take_while(move |(key, _)| key.node == node)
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

/// Inserts, replaces or removes a check, and keeps the order by id.
fn put_check(checks: &mut Checks, id: &str, row: Option<&Arc<CheckRow>>) {
    let place = checks.binary_search_by(|check| check.def.id.as_ref().cmp(id));
    let checks = Arc::make_mut(checks);
    let (at, replaced) = match place {
        Ok(at) => (at, 1),
        Err(at) => (at, 0),
    };
    checks.splice(at..at + replaced, row.cloned());
}
