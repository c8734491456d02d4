//! The view of healthy instances that DNS, HTTP, balancing and templates share.

use std::sync::Arc;

use remora_model::{Endpoint, Folded, Health, Index, Locality, fold, host_of};

use super::{InstanceEntry, NodeEntry, ServiceEntry};
use crate::State;
use crate::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeRow};
use crate::topic::Touch;

/// An instance with its node and all checks that affect its health.
#[derive(Debug, Clone, Copy)]
pub struct InstanceView<'a> {
    pub instance: &'a Arc<InstanceRow>,
    pub node: &'a Arc<NodeRow>,
    pub node_checks: &'a [Arc<CheckRow>],
    pub checks: &'a [Arc<CheckRow>],
}

impl<'a> InstanceView<'a> {
    /// Returns the worst status among the checks of the instance and its node.
    pub fn health(&self) -> Health {
        Health::worst(self.all_checks().map(|check| check.status))
    }

    /// Returns the checks of the node, then those of the instance.
    pub fn all_checks(&self) -> impl Iterator<Item = &'a Arc<CheckRow>> + use<'a> {
        self.node_checks.iter().chain(self.checks)
    }

    /// Returns the instance's own address, or else its node's: an IP address or a host name.
    pub fn address(&self) -> &'a Arc<str> {
        let own = &self.instance.def.address;
        if own.is_empty() { &self.node.def.address } else { own }
    }

    /// Returns the address without a scheme, port or brackets that a client may have added.
    pub fn host(&self) -> Arc<str> {
        let address = self.address();
        match host_of(address) {
            host if host.len() == address.len() => address.clone(),
            host => host.into(),
        }
    }

    /// Returns the instance's locality, or else its node's.
    pub fn locality(&self) -> Option<Locality<'a>> {
        Locality::of(&self.instance.def.meta).or_else(|| Locality::of(&self.node.def.meta))
    }

    /// Returns the instance's share of traffic at its current health.
    pub fn weight(&self) -> u16 {
        self.instance.def.weights.at(self.health())
    }

    /// Returns the endpoint to connect to. `None` if the port is invalid and there is no unix
    /// socket. A path means something only on the instance's own node, so `is_local` is required
    /// for one. A catalog does not know its datacenter, so the reader of a remote one sets that.
    pub fn endpoint(&self, is_local: bool) -> Option<Endpoint> {
        let path = self.instance.def.socket_path();
        let socket = (is_local && !path.is_empty()).then_some(path);
        let port = u16::try_from(self.instance.def.port).ok().filter(|port| *port != 0);
        if port.is_none() && socket.is_none() {
            return None;
        }
        Some(Endpoint {
            datacenter: None,
            node: self.node.def.name.clone(),
            id: self.instance.def.id.clone(),
            host: self.host(),
            port: port.unwrap_or(0),
            socket: socket.map(Arc::from),
            weight: self.weight(),
        })
    }
}

impl State {
    /// Returns all instances of a service regardless of their health, ordered by node and id.
    pub fn instances<'a>(&'a self, service: &str) -> impl Iterator<Item = InstanceView<'a>> {
        let entry = self.service_entry(service);
        let instances = entry.into_iter().flat_map(|entry| entry.instances.iter());
        instances.filter_map(|instance| self.view_of_instance(instance))
    }

    /// Returns the instances that may receive traffic: all that aren't critical.
    pub fn healthy<'a>(
        &'a self,
        service: &str,
        tag: Option<&'a str>,
    ) -> impl Iterator<Item = InstanceView<'a>> {
        self.instances(service)
            .filter(move |view| tag.is_none_or(|tag| view.instance.def.has_tag(tag)))
            .filter(|view| view.health() != Health::Critical)
    }

    /// Returns the instance with its node and all checks that affect its health.
    pub fn instance_view(&self, key: &InstanceKey) -> Option<InstanceView<'_>> {
        self.view_of_instance(self.catalog.instances.get(&key.node, &key.id)?)
    }

    fn view_of_instance<'a>(&'a self, instance: &'a InstanceEntry) -> Option<InstanceView<'a>> {
        let node = self.catalog.nodes.get(&instance.row.node)?;
        Some(InstanceView {
            instance: &instance.row,
            node: &node.row,
            node_checks: &node.checks,
            checks: &instance.checks,
        })
    }

    /// Returns the checks of one instance, ordered by id. An empty id selects the checks of the
    /// node itself.
    pub fn checks_of(&self, node: &Folded, id: &str) -> &[Arc<CheckRow>] {
        if id.is_empty() {
            return self.catalog.nodes.get(node).map_or(&[], |entry| &entry.checks);
        }
        let entry = self.catalog.instances.get(node, id);
        entry.map_or(&[], |entry| &entry.checks)
    }

    /// Returns a state with this catalog and nothing else. Unlike a snapshot, it keeps no values of
    /// keys in memory that are overwritten later.
    pub fn catalog_only(&self) -> State {
        let (catalog, view) = (self.catalog.clone(), self.view.clone());
        State { index: self.index, catalog, view, ..State::default() }
    }

    /// Changes a check's result in a reader's own copy, which is made only if the result differs.
    pub fn override_result(
        state: &mut Arc<State>,
        node: &Folded,
        id: &str,
        status: Health,
        output: &str,
    ) {
        let row =
            state.check(node, id).filter(|row| row.status != status || *row.output != *output);
        let Some(row) = row else { return };
        let row = Arc::new(CheckRow { status, output: output.into(), ..CheckRow::clone(row) });
        let touch = &mut Touch::at(state.index);
        Arc::make_mut(state).catalog.apply_check(&CheckKey::new(node, id), Some(&row), touch);
    }

    /// Returns the folded names of all services, in order.
    pub fn service_names(&self) -> impl Iterator<Item = &Folded> {
        self.catalog.services.keys().filter(|name| self.holds_service(name.as_str()))
    }

    /// Returns the number of a service's instances.
    pub fn instance_count(&self, service: &str) -> usize {
        self.service_entry(service).map_or(0, |entry| entry.instances.len())
    }

    /// Returns true if the service has any instance.
    pub fn has_service(&self, service: &str) -> bool {
        self.service_entry(service).is_some()
    }

    /// Returns the name of every service as stored, with the sorted tags of all its instances.
    pub fn services(&self) -> Vec<(Arc<str>, Vec<Arc<str>>)> {
        let mut services = Vec::new();
        let all = self.catalog.services.iter();
        for (folded, entry) in all.filter(|(name, _)| self.holds_service(name.as_str())) {
            let first = entry.instances.iter().next();
            let name = first.map_or_else(|| folded.as_str().into(), |it| it.row.def.name.clone());
            services.push((name, self.catalog.summaries.tags_of(folded)));
        }
        services
    }

    /// Returns the node with this name, ignoring case.
    pub fn node(&self, name: &str) -> Option<&Arc<NodeRow>> {
        self.catalog.nodes.get(&*fold(name)).map(|entry| &entry.row)
    }

    /// Returns the node with this name, and the name as the state stores it.
    pub fn node_named(&self, name: &Folded) -> Option<(&Folded, &Arc<NodeRow>)> {
        self.catalog.nodes.get_key_value(name).map(|(name, entry)| (name, &entry.row))
    }

    /// Returns all nodes, ordered by folded name.
    pub fn nodes(&self) -> impl Iterator<Item = (&Folded, &Arc<NodeRow>)> {
        self.catalog.nodes.iter().map(|(name, entry)| (name, &entry.row))
    }

    /// Returns the node's instances, ordered by id.
    pub fn instances_on_node(&self, node: &Folded) -> impl Iterator<Item = &Arc<InstanceRow>> {
        self.catalog.instances.on(node).map(|entry| &entry.row)
    }

    /// Returns all checks on the node, its own and its instances', ordered by id.
    pub fn checks_on_node(&self, node: &Folded) -> impl Iterator<Item = &Arc<CheckRow>> {
        self.catalog.checks.on(node)
    }

    /// Returns instance `id` on `node`.
    pub fn instance(&self, node: &Folded, id: &str) -> Option<&Arc<InstanceRow>> {
        self.catalog.instances.get(node, id).map(|entry| &entry.row)
    }

    /// Returns check `id` on `node`.
    pub fn check(&self, node: &Folded, id: &str) -> Option<&Arc<CheckRow>> {
        self.catalog.checks.get(node, id)
    }

    /// Returns all checks, ordered by node and id.
    pub fn checks(&self) -> impl Iterator<Item = &Arc<CheckRow>> {
        self.catalog.checks.iter()
    }

    /// Returns the checks with this status, ordered by node and id.
    pub fn checks_with_status(&self, status: Health) -> Vec<&Arc<CheckRow>> {
        match self.catalog.summaries.checks_with(status) {
            Some(keys) => keys.iter().filter_map(|key| self.check(&key.node, &key.id)).collect(),
            None => self.checks().filter(|row| row.status == status).collect(),
        }
    }

    /// Returns the index of `catalog/nodes`.
    pub fn nodes_index(&self) -> Index {
        self.catalog.indexes.nodes
    }

    /// Returns the index of the last change to the names and tags of services.
    pub fn services_index(&self) -> Index {
        self.catalog.indexes.services
    }

    /// Returns the index of `catalog/services`: that of the last change to any instance. It is
    /// derived, not stored, so that agents of all releases keep the same state.
    pub fn registrations_index(&self) -> Index {
        // The index of the names covers removed instances.
        let services = self.catalog.services.iter();
        let written = if self.holds_catalog() {
            self.catalog.instances.newest()
        } else {
            let held = services.filter(|(name, _)| self.holds_service(name.as_str()));
            held.filter_map(|(_, entry)| entry.instances.newest()).max()
        };
        written.unwrap_or_default().max(self.services_index())
    }

    /// Returns the index of the last change to any instance, or to the row of a node that has
    /// instances. Filters over all instances depend on nothing else.
    pub fn instances_index(&self) -> Index {
        let services = self.catalog.services.values().map(|entry| entry.catalog_index);
        services.max().unwrap_or_default().max(self.catalog.indexes.lost_service)
    }

    /// Returns the index of `health/state`.
    pub fn checks_index(&self) -> Index {
        self.catalog.indexes.checks
    }

    /// Returns the index of `catalog/node/:node`, which covers the node's row and its instances.
    /// For an unknown node it is the index of the last removal of any node, so that changes to
    /// other nodes don't wake its waiters.
    pub fn node_catalog_index(&self, node: &str) -> Index {
        self.node_entry(node).map_or(self.absent_node_index(), |entry| entry.catalog_index)
    }

    /// Returns the index of `health/node/:node`, which covers the node's row, its instances and all
    /// checks on it.
    pub fn node_index(&self, node: &str) -> Index {
        self.node_entry(node).map_or(self.absent_node_index(), |entry| entry.index)
    }

    /// Returns the index of `catalog/service/:name`. For an unknown service it is the index at
    /// which any service last lost its last instance, so that changes to other services don't wake
    /// its waiters.
    pub fn service_catalog_index(&self, service: &str) -> Index {
        self.service_entry(service)
            .map_or_else(|| self.absent_service_index(service), |e| e.catalog_index)
    }

    /// Returns the index of `health/service/:name`.
    pub fn service_health_index(&self, service: &str) -> Index {
        self.service_entry(service)
            .map_or_else(|| self.absent_service_index(service), |e| e.health_index)
    }

    /// Returns the index of `health/checks/:service`.
    pub fn service_checks_index(&self, service: &str) -> Index {
        self.service_entry(service)
            .map_or_else(|| self.absent_service_index(service), |e| e.checks_index)
    }

    /// Returns the services whose `service_health_index` has advanced since `since`, possibly with
    /// duplicates. Returns `None` if the log of recent changes doesn't reach back that far.
    pub fn services_changed_since(&self, since: Index) -> Option<impl Iterator<Item = &Folded>> {
        self.recent_changes.since(since, self.index)
    }

    /// Returns the instances whose row, checks or node's checks differ from those in `old`, possibly
    /// with duplicates. The time depends on the changes, not on the size of the catalog.
    pub fn instance_views_changed_since<'a>(
        &'a self,
        old: &'a State,
    ) -> impl Iterator<Item = InstanceKey> + 'a {
        let (was, is) = (&old.catalog, &self.catalog);
        let checks = |entry: Option<&'a NodeEntry>| entry.map(|entry| &entry.checks);
        let nodes = is
            .nodes
            .changed_since(&was.nodes)
            .filter(move |(name, entry)| checks(was.nodes.get(*name)) != checks(*entry));
        let on_nodes = nodes.flat_map(|(name, _)| is.instances.on(name)).map(|it| it.row.key());
        let keys = is.instances.changed_since(&was.instances).chain(on_nodes);
        keys.map(|(node, id)| InstanceKey { node: node.clone(), id: id.clone() })
    }

    fn node_entry(&self, node: &str) -> Option<&NodeEntry> {
        self.catalog.nodes.get(&*fold(node))
    }

    /// Returns the service's entry, unless the service is outside this agent's view. The agent then
    /// has only its own instances, which must not be mistaken for the whole service.
    fn service_entry(&self, service: &str) -> Option<&ServiceEntry> {
        self.catalog.services.get(&*fold(service)).filter(|_| self.holds_service(service))
    }

    fn absent_node_index(&self) -> Index {
        match self.catalog.indexes {
            indexes if indexes.lost_node > 0 => indexes.lost_node,
            indexes => indexes.nodes,
        }
    }

    fn absent_service_index(&self, service: &str) -> Index {
        match self.catalog.indexes {
            // A subscriber must be woken when its service leaves the view.
            _ if !self.holds_service(service) => self.index,
            indexes if indexes.lost_service > 0 => indexes.lost_service,
            indexes => indexes.services,
        }
    }
}
