//! The permission that each change of the catalog requires.

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_access::{Authorizer, Denied, Level, RequiredPermission, Resource};
use remora_model::{CheckDef, CheckKind, Feature, Folded, ServiceDef};

use super::State;
use super::catalog::agent_health::PRESENCE_CHECK;
use super::command::CatalogOp;
use super::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, NodeDef};

/// Returns true if the check's id is reserved for the node or for an instance, and the check
/// belongs to something else. Such a check takes the place of the real one.
pub(super) fn has_foreign_id(def: &CheckDef) -> bool {
    match def.id.strip_prefix(CheckDef::SERVICE_MAINTENANCE) {
        Some(instance) => def.service_id.as_deref() != Some(instance),
        None => {
            def.service_id.is_some()
                && [CheckDef::NODE_MAINTENANCE, PRESENCE_CHECK].contains(&&*def.id)
        }
    }
}

/// Authorizes catalog operations in order. Each check takes into account the services that earlier
/// operations registered.
pub(super) struct CatalogAuthorizer<'a> {
    state: &'a State,
    authorizer: &'a Authorizer<'a>,
    put: BTreeMap<InstanceKey, Arc<str>>,
}

impl<'a> CatalogAuthorizer<'a> {
    pub(super) fn new(state: &'a State, authorizer: &'a Authorizer<'a>) -> CatalogAuthorizer<'a> {
        CatalogAuthorizer { state, authorizer, put: BTreeMap::new() }
    }

    pub(super) fn may(&mut self, op: &CatalogOp) -> Result<(), Denied> {
        match op {
            CatalogOp::PutNode(def) => self.may_put_node(def),
            CatalogOp::PutInstance { node, def, .. } => self.may_put_instance(node, def),
            CatalogOp::PutCheck { node, def, .. } => self.may_put_check(node, def),
            CatalogOp::Report { node, check, .. } => self.may_touch_check(node, check),
            CatalogOp::RemoveNode(node) => self.writes(Resource::Node, node.as_str()),
            CatalogOp::RemoveInstance { node, id } => {
                // Write access to a node includes removing everything on it.
                self.writes(Resource::Node, node.as_str()).or_else(|denied| {
                    match self.service(node, id) {
                        Some(name) => self.writes(Resource::Service, &name),
                        None => Err(denied),
                    }
                })
            }
            CatalogOp::RemoveCheck { node, id } => self
                .writes(Resource::Node, node.as_str())
                .or_else(|_| self.may_touch_check(node, id)),
        }
    }

    pub(super) fn is_strict(&self) -> bool {
        self.state.supports(Feature::StrictTxnRights) && self.authorizer.uses_acl_rules()
    }

    /// Like [`Self::may`], without the shortcuts that Consul has only in `/v1/catalog/`.
    pub(super) fn may_alone(&mut self, op: &CatalogOp) -> Result<(), Denied> {
        match op {
            _ if !self.is_strict() => self.may(op),
            CatalogOp::PutNode(def) => self.writes(Resource::Node, &def.name),
            CatalogOp::RemoveInstance { node, id } => self.may_write_subject(node, Some(id)),
            CatalogOp::RemoveCheck { node, id } => self.may_touch_check(node, id),
            _ => self.may(op),
        }
    }

    fn writes(&self, resource: Resource, name: &str) -> Result<(), Denied> {
        self.authorizer.check_rule(resource, name, Level::Write)
    }

    /// Returns the name of the service that an instance belongs to.
    fn service(&self, node: &Folded, id: &str) -> Option<Arc<str>> {
        let put = self.put.get(&InstanceKey::new(node, id));
        let there = || self.state.instance(node, id).map(|row| row.def.name.clone());
        put.cloned().or_else(there)
    }

    /// Checks the registration of a node. An unchanged node needs no permission, because every
    /// registration of a service names its node.
    fn may_put_node(&self, def: &NodeDef) -> Result<(), Denied> {
        let same = self.state.node(&def.name).is_some_and(|row| row.def.eq_ignoring_agent(def));
        if same { Ok(()) } else { self.writes(Resource::Node, &def.name) }
    }

    fn may_put_instance(&mut self, node: &Folded, def: &ServiceDef) -> Result<(), Denied> {
        self.writes(Resource::Service, &def.name)?;
        // Replacing an instance of another service needs write access to that service, too.
        if let Some(other) = self.service(node, &def.id).filter(|name| *name != def.name) {
            self.writes(Resource::Service, &other)?;
        }
        self.put.insert(InstanceKey::new(node, &def.id), def.name.clone());
        Ok(())
    }

    fn may_put_check(&self, node: &Folded, def: &CheckDef) -> Result<(), Denied> {
        self.may_write_check(node, def)?;
        // Its output has the id of a session.
        if matches!(def.kind, CheckKind::Session { .. })
            && self.state.supports(Feature::Rights)
            && self.authorizer.uses_acl_rules()
        {
            self.authorizer.may(RequiredPermission::Rule(
                Resource::Session,
                node.as_str(),
                Level::Read,
            ))?;
        }
        match self.state.check(node, &def.id) {
            Some(old) if old.def.service_id != def.service_id => {
                self.may_write_check(node, &old.def)
            }
            _ => Ok(()),
        }
    }

    fn may_touch_check(&self, node: &Folded, id: &str) -> Result<(), Denied> {
        match self.state.check(node, id) {
            Some(row) => self.may_write_check(node, &row.def),
            None => self.may_write_subject(node, None),
        }
    }

    /// Checks write access to what a check belongs to, and to what its id is reserved for.
    fn may_write_check(&self, node: &Folded, def: &CheckDef) -> Result<(), Denied> {
        self.may_write_subject(node, def.service_id.as_deref())?;
        // Servers of older releases apply the same log, and do not know this rule.
        if !self.state.has_claims() || !has_foreign_id(def) {
            return Ok(());
        }
        // The check outlives the instance that its id refers to, and another service may register
        // that instance next. So write access to its present service is not enough.
        self.may_write_subject(node, None)?;
        self.may_write_subject(node, def.id.strip_prefix(CheckDef::SERVICE_MAINTENANCE))
    }

    /// Checks write access to the service of the instance that a check belongs to, or to the node.
    fn may_write_subject(&self, node: &Folded, instance: Option<&str>) -> Result<(), Denied> {
        match instance.and_then(|id| self.service(node, id)) {
            Some(service) => self.writes(Resource::Service, &service),
            None => self.writes(Resource::Node, node.as_str()),
        }
    }
}

impl State {
    /// Checks that the caller may apply these catalog operations.
    pub fn permits_catalog(
        &self,
        authorizer: &Authorizer<'_>,
        ops: &[CatalogOp],
    ) -> Result<(), Denied> {
        let mut steps = CatalogAuthorizer::new(self, authorizer);
        ops.iter().try_for_each(|op| steps.may(op))
    }

    /// Like [`State::permits_catalog`], for the changes that a caller asks an agent to make.
    pub fn permits_at_agent(
        &self,
        authorizer: &Authorizer<'_>,
        ops: &[CatalogOp],
    ) -> Result<(), Denied> {
        let mut steps = CatalogAuthorizer::new(self, authorizer);
        ops.iter().try_for_each(|op| steps.may_alone(op))
    }

    /// Returns true if the caller may see an instance: both its service and its node.
    pub fn is_instance_visible(&self, authorizer: &Authorizer<'_>, row: &InstanceRow) -> bool {
        authorizer.sees(Resource::Service, &row.def.name)
            && authorizer.sees(Resource::Node, row.node.as_str())
    }

    /// Returns true if the caller may see a check: both its node and the service that it belongs
    /// to.
    pub fn is_check_visible(&self, authorizer: &Authorizer<'_>, row: &CheckRow) -> bool {
        authorizer.sees(Resource::Node, row.node.as_str())
            && self.is_own_check_visible(authorizer, row)
    }

    /// Returns true if the caller may see a check on a node that is visible already. For a check of
    /// a service, only the service's permission is required.
    pub fn is_own_check_visible(&self, authorizer: &Authorizer<'_>, row: &CheckRow) -> bool {
        let id = row.def.service_id.as_deref();
        match id.and_then(|id| self.instance(&row.node, id)) {
            Some(instance) => authorizer.sees(Resource::Service, &instance.def.name),
            None => authorizer.sees(Resource::Node, row.node.as_str()),
        }
    }

    /// Checks that the caller may write the service or node that a check belongs to.
    pub fn permits_check(&self, authorizer: &Authorizer<'_>, key: &CheckKey) -> Result<(), Denied> {
        CatalogAuthorizer::new(self, authorizer).may_touch_check(&key.node, &key.id)
    }
}
