//! The local state: this agent's node, instances and checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::SetOnce;
use uuid::Uuid;

use remora_identity::KeyRing;
use remora_model::{
    CheckDef, CheckKind, Folded, Health, Index, NodeId, Role, SERVERS, ServiceDef, Source,
};
use remora_state::{CatalogOp, HistoryMark, NodeDef, State};

use super::address_route::AddressRoute;
use super::alias_check;
use super::approved_checks::ApprovedChecks;
use super::former_instances::FormerInstances;
use super::pending_rows::PendingRows;
use super::published_checks::publish;
use super::reload::Configured;
use super::scope::RowIds;

/// An instance that this agent runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Service {
    pub(super) def: ServiceDef,
    pub(super) source: Source,
}

/// A check of this agent, with its last result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Check {
    pub(super) def: CheckDef,
    pub(super) source: Source,
    /// The definition is that of the config file. `source` does not tell, because a client can
    /// replace the checks of a configured service.
    pub(super) is_configured: bool,
    pub(super) status: Health,
    /// The output for the catalog. A newer one may be deferred (`CheckTimers`).
    pub(super) output: String,
}

/// A result that the catalog lacked at the agent's stop. The app of a TTL check may not repeat it soon.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct UnsentResult {
    pub(super) check: Arc<str>,
    pub(super) status: Health,
    pub(super) output: String,
    /// The modify index of the row that it supersedes.
    pub(super) after: Index,
}

/// The node, instances and checks that this agent keeps in the catalog.
#[derive(Debug, Clone)]
pub(super) struct LocalState {
    pub(super) node: NodeDef,
    pub(super) folded: Folded,
    /// Set until the agent has reached its cluster, if the route to that decides the node's address.
    pub(super) address_route: Option<AddressRoute>,
    /// The create index of the node's row when it last had everything that apps registered. If the
    /// index differs, the node was removed as a whole, with everything on it.
    pub(super) node_create: Option<Index>,
    /// The last history whose catalog has matched this state.
    pub(super) history: Option<HistoryMark>,
    peer_port: u16,
    pub(super) node_id: Option<Uuid>,
    /// True if checks that were registered by API may run programs.
    pub(super) exec_checks: bool,
    pub(super) supervises_app: bool,
    /// The config that was applied last.
    pub(super) configured: Arc<Configured>,
    pub(super) unsent_results: Vec<UnsentResult>,
    pub(super) approved_checks: ApprovedChecks,
    /// Encrypts the credentials of checks. None until it is requested.
    pub(super) key: Option<Arc<SetOnce<KeyRing>>>,
    pub(super) former_instances: FormerInstances,
    /// The rows that may have changed since the last comparison with the catalog.
    pub(super) changed: RowIds,
    pub(super) pending: PendingRows,
    services: BTreeMap<Arc<str>, Service>,
    checks: BTreeMap<Arc<str>, Check>,
    /// The encoded size of their definitions.
    size: usize,
    /// The ids of the alias checks.
    aliases: BTreeSet<Arc<str>>,
    /// The ids of each instance's checks.
    checks_of: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

/// A change of the local state. `Edit::op` is the matching change of the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Edit {
    PutService(Service),
    /// Removes the service with all its checks.
    RemoveService(Arc<str>),
    PutCheck(Check),
    RemoveCheck(Arc<str>),
}

impl LocalState {
    pub(super) fn new(node: NodeDef, peer_port: u16, exec_checks: bool) -> LocalState {
        LocalState {
            peer_port,
            node_id: None,
            exec_checks,
            approved_checks: ApprovedChecks::default(),
            supervises_app: false,
            configured: Arc::default(),
            unsent_results: Vec::new(),
            key: None,
            former_instances: FormerInstances::default(),
            folded: Folded::new(&node.name),
            node,
            address_route: None,
            node_create: None,
            history: None,
            changed: RowIds::default(),
            pending: PendingRows::default(),
            services: BTreeMap::new(),
            checks: BTreeMap::new(),
            size: 0,
            aliases: BTreeSet::new(),
            checks_of: BTreeMap::new(),
        }
    }

    /// Sets the agent's identity in the cluster, which may change while it runs. A server is an
    /// instance of the service `consul`, as clients expect.
    pub(super) fn identify(&mut self, cluster: u128, id: NodeId, role: Role) {
        self.node.agent = Some(id);
        self.node.uuid =
            self.node_id.map_or_else(|| node_uuid(cluster, id), |id| id.to_string()).into();
        match (role, self.services.contains_key(SERVERS)) {
            (Role::Server, false) => {
                let mut def = ServiceDef::new(SERVERS, SERVERS);
                def.port = self.peer_port.into();
                self.edit(Edit::PutService(Service { def, source: Source::System }));
            }
            (Role::Edge | Role::Relay, true) => {
                self.edit(Edit::RemoveService(SERVERS.into()));
            }
            _ => {}
        }
    }

    pub(super) fn service(&self, id: &str) -> Option<&Service> {
        self.services.get(id)
    }

    pub(super) fn check(&self, id: &str) -> Option<&Check> {
        self.checks.get(id)
    }

    pub(super) fn check_mut(&mut self, id: &str) -> Option<&mut Check> {
        let check = self.checks.get_mut(id)?;
        self.changed.checks.insert(check.def.id.clone());
        Some(check)
    }

    pub(super) fn services(&self) -> impl Iterator<Item = &Service> {
        self.services.values()
    }

    pub(super) fn checks(&self) -> impl Iterator<Item = &Check> {
        self.checks.values()
    }

    /// Returns the alias checks.
    pub(super) fn aliases(&self) -> impl Iterator<Item = &Check> {
        self.aliases.iter().filter_map(|id| self.checks.get(id))
    }

    pub(super) fn service_count(&self) -> usize {
        self.services.len()
    }

    pub(super) fn check_count(&self) -> usize {
        self.checks.len()
    }

    /// Returns the ids of an instance's checks.
    pub(super) fn checks_of(&self, service: &str) -> impl Iterator<Item = &Arc<str>> {
        self.checks_of.get(service).into_iter().flatten()
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Returns by how much an edit changes the size.
    pub(super) fn growth(&self, edit: &Edit) -> isize {
        let service = |id: &str| self.service(id).map_or(0, |it| encoded_size(&it.def));
        let check = |id: &Arc<str>| self.check(id).map_or(0, |it| encoded_size(&it.def));
        match edit {
            Edit::PutService(new) => encoded_size(&new.def) - service(&new.def.id),
            Edit::RemoveService(id) => -service(id) - self.checks_of(id).map(check).sum::<isize>(),
            Edit::PutCheck(new) => encoded_size(&new.def) - check(&new.def.id),
            Edit::RemoveCheck(id) => -check(id),
        }
    }

    /// Applies an edit. Returns the ids of the checks that it affected.
    pub(super) fn edit(&mut self, edit: Edit) -> Vec<Arc<str>> {
        self.changed.note(&edit);
        self.size = self.size.saturating_add_signed(self.growth(&edit));
        let checks = match edit {
            Edit::PutService(service) => {
                let (id, name) = (service.def.id.clone(), service.def.name.clone());
                let is_renamed = self
                    .services
                    .insert(id.clone(), service)
                    .is_none_or(|old| old.def.name != name);
                // The name selects their entry of `check_tls`.
                self.checks_of(&id).filter(|_| is_renamed).cloned().collect()
            }
            Edit::RemoveService(id) => {
                self.services.remove(&id);
                self.former_instances.note(&id);
                let checks = self.checks_of.remove(&id).unwrap_or_default();
                checks.iter().for_each(|check| self.remove_check(check));
                checks.into_iter().collect()
            }
            Edit::PutCheck(check) => {
                let id = check.def.id.clone();
                self.approved_checks.registered(&id);
                self.remove_check(&id);
                if let Some(service) = &check.def.service_id {
                    self.checks_of.entry(service.clone()).or_default().insert(id.clone());
                }
                if alias_check::target(&check.def).is_some() {
                    self.aliases.insert(id.clone());
                }
                self.checks.insert(id.clone(), check);
                vec![id]
            }
            Edit::RemoveCheck(id) => {
                self.remove_check(&id);
                vec![id]
            }
        };
        self.changed.checks.extend(checks.iter().cloned());
        checks
    }

    pub(super) fn record_unsent_results(&mut self, state: &State) {
        let unsent = self.checks().filter_map(|Check { def, status, output, .. }| {
            let row = state.check(&self.folded, &def.id).filter(|row| row.status != *status)?;
            let (check, output) = (def.id.clone(), output.clone());
            matches!(def.kind, CheckKind::Ttl { .. } | CheckKind::Probe { .. })
                .then_some(UnsentResult { check, status: *status, output, after: row.modified })
        });
        self.unsent_results = unsent.collect();
    }

    /// Records edits that may or may not reach the catalog.
    pub(super) fn note(&mut self, edits: &[Edit]) {
        for edit in edits {
            if let Edit::PutCheck(check) = edit {
                self.approved_checks.note(&check.def);
                self.changed.note(edit);
            }
        }
    }

    /// Merges an edit with the status and output that its check has now. The agent's own checks are
    /// not merged: the edit has their final status.
    pub(super) fn updated(&self, edit: Edit) -> Edit {
        match edit {
            Edit::PutCheck(check) if check.source != Source::System => {
                Edit::PutCheck(match self.checks.get(&check.def.id) {
                    Some(now) => check.with_result(now.status, &now.output),
                    None => check,
                })
            }
            edit => edit,
        }
    }

    fn remove_check(&mut self, check: &str) {
        self.aliases.remove(check);
        let Some(service) = self.checks.remove(check).and_then(|old| old.def.service_id) else {
            return;
        };
        if let Some(checks) = self.checks_of.get_mut(&service) {
            checks.remove(check);
            if checks.is_empty() {
                self.checks_of.remove(&service);
            }
        }
    }
}

fn encoded_size(def: &impl serde::Serialize) -> isize {
    postcard::serialized_size(def).unwrap_or_default().cast_signed()
}

impl Edit {
    /// Returns the catalog operation that makes the same change.
    pub(super) fn op(&self, local: &LocalState) -> CatalogOp {
        let node = local.folded.clone();
        match self {
            Edit::PutService(Service { def, source }) => {
                CatalogOp::PutInstance { node, def: def.clone(), source: *source }
            }
            Edit::RemoveService(id) => CatalogOp::RemoveInstance { node, id: id.clone() },
            Edit::PutCheck(check) => check.put(local),
            Edit::RemoveCheck(id) => CatalogOp::RemoveCheck { node, id: id.clone() },
        }
    }
}

impl Check {
    /// Returns the status that a check has until its first result, if it replaces Consul's checks.
    /// Checks that never get a result, such as maintenance, keep their own.
    pub(super) fn mirrored_status(&self, node: &Folded, state: &State) -> Option<Health> {
        let has_results = matches!(self.def.kind, CheckKind::Probe { .. } | CheckKind::Ttl { .. })
            || alias_check::target(&self.def).is_some();
        state.mirrored_health(node, &self.def).filter(|_| has_results)
    }

    pub(super) fn with_result(self, status: Health, output: &str) -> Check {
        Check { status, output: output.to_owned(), ..self }
    }

    /// Returns a check without a result.
    pub(super) fn new(def: CheckDef, source: Source) -> Check {
        Check { status: def.initial, output: String::new(), def, source, is_configured: false }
    }

    pub(super) fn put(&self, local: &LocalState) -> CatalogOp {
        CatalogOp::PutCheck {
            node: local.folded.clone(),
            def: publish(local, self),
            status: self.status,
            output: self.output.clone(),
            source: self.source,
        }
    }

    pub(super) fn report(&self, node: &Folded) -> CatalogOp {
        CatalogOp::Report {
            node: node.clone(),
            check: self.def.id.clone(),
            status: self.status,
            output: self.output.clone(),
        }
    }
}

/// Returns a UUID that is always the same for a node of a cluster, and differs for any other.
pub(super) fn node_uuid(cluster: u128, node: NodeId) -> String {
    // Multiplication by an odd number is a bijection, so two ids of one cluster never collide.
    const SPREAD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    let mixed = cluster ^ u128::from(node.0).wrapping_mul(SPREAD);
    uuid::Builder::from_custom_bytes(mixed.to_be_bytes()).into_uuid().to_string()
}
