//! Hides the rows that a caller may not see.

use std::sync::atomic::{AtomicBool, Ordering};

use remora_access::{Authorizer, Caller, RequiredPermission, Resource};
use remora_model::KeyRange;
use remora_state::{CheckRow, InstanceRow, SessionRow, State};

use super::error::ConsulError;

/// Filters rows by the permissions of one caller.
///
/// Apply it before any parameter that selects rows. Otherwise the header `FILTERED` confirms
/// guesses of what hidden rows contain.
pub struct AclFilter<'a> {
    pub state: &'a State,
    /// Decides without recording that a row was hidden.
    pub authorizer: Authorizer<'a>,
    hidden: &'a AtomicBool,
}

impl<'a> AclFilter<'a> {
    /// Returns an error if the caller's credential is invalid.
    pub fn new(
        state: &'a State,
        caller: &'a Caller,
        hidden: &'a AtomicBool,
    ) -> Result<AclFilter<'a>, ConsulError> {
        Ok(AclFilter { state, authorizer: state.authorizer_or_anonymous(caller)?, hidden })
    }

    /// Returns this filter for the rows of another state, which may have a linked catalog.
    pub fn for_state<'b>(&'b self, state: &'b State) -> AclFilter<'b> {
        let authorizer = self.authorizer.clone().in_link(state.linked_datacenter());
        AclFilter { state, authorizer, hidden: self.hidden }
    }

    pub fn may(&self, need: RequiredPermission<'_>) -> Result<(), ConsulError> {
        Ok(self.authorizer.may(need)?)
    }

    /// Checks that a user may read the whole range. Callers with ACL rules get only the keys that
    /// they may read, so only the key list policy refuses them.
    pub fn may_list(&self, range: &KeyRange) -> Result<(), ConsulError> {
        if self.authorizer.uses_acl_rules() && !self.authorizer.lacks_list(&range.key) {
            return Ok(());
        }
        self.may(RequiredPermission::Read(range))
    }

    /// Returns whether the caller manages the cluster, and so sees what is hidden from other
    /// callers.
    pub fn manages(&self) -> bool {
        self.authorizer.may(RequiredPermission::Root).is_ok()
    }

    fn note(&self, seen: bool) -> bool {
        if !seen {
            self.hidden.store(true, Ordering::Relaxed);
        }
        seen
    }

    pub fn named(&self, resource: Resource, name: &str) -> bool {
        self.note(self.authorizer.sees(resource, name))
    }

    pub fn service(&self, name: &str) -> bool {
        self.named(Resource::Service, name)
    }

    pub fn node(&self, name: &str) -> bool {
        self.named(Resource::Node, name)
    }

    pub fn instance(&self, row: &InstanceRow) -> bool {
        self.note(self.state.is_instance_visible(&self.authorizer, row))
    }

    pub fn check(&self, row: &CheckRow) -> bool {
        self.note(self.state.is_check_visible(&self.authorizer, row))
    }

    /// Like [`Self::check`], on the agent that runs the check: permission for the service is
    /// sufficient to see its checks.
    pub fn own_check(&self, row: &CheckRow) -> bool {
        self.note(self.state.is_own_check_visible(&self.authorizer, row))
    }

    pub fn session(&self, row: &SessionRow) -> bool {
        self.named(Resource::Session, &row.def.node)
    }

    /// Returns the parts of a range whose keys the caller may see, in order.
    pub fn visible_keys(&self, range: &KeyRange) -> Vec<KeyRange> {
        let mut parts = self.authorizer.split_keys(range);
        parts.retain(|part| {
            let is_visible = self.authorizer.sees_key(&part.key);
            self.note(is_visible || self.state.keys_in(part).next().is_none());
            is_visible
        });
        // Whether a wholly hidden range has keys is hidden too.
        self.note(!parts.is_empty());
        parts
    }
}
