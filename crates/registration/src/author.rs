//! Who has asked for a change, and the permission on which it relies. Pure.
//!
//! The agent writes a client's change with its own rights. An agent without its cluster judges the
//! client by the ACLs that it knew last, so the leader has to judge again before the change is sent.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_access::Caller;
use remora_cluster::WritePermission;
use remora_model::CheckKind;
use remora_state::State;

use super::local_state::LocalState;
use super::plan::LocalRequest;

/// The client on whose behalf the agent makes a change.
#[derive(Debug, Clone)]
pub enum Author {
    /// Any client, while the cluster seemed to require no authentication.
    Unauthenticated,
    Caller(Caller),
    /// A client without a token, for which the agent has used this default token.
    DefaultToken(Caller),
}

/// The permission on which a change relies. It is stored with a pending change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Permission {
    granted: WritePermission,
    is_of_default_token: bool,
}

impl Permission {
    pub(super) const UNAUTHENTICATED: Permission =
        Permission { granted: WritePermission::Unauthenticated, is_of_default_token: false };

    /// Returns the permission that must still hold when a request reaches the catalog, if any.
    /// `local` does not include the request yet.
    pub(super) fn of(
        author: &Author,
        request: &LocalRequest,
        local: &LocalState,
        state: &State,
    ) -> Option<Permission> {
        let (caller, is_of_default_token) = match author {
            Author::Unauthenticated => return Some(Permission::UNAUTHENTICATED),
            // The token of an app is usually deleted right after its deregistration. Nobody would
            // remove the dead instance again.
            _ if takes_out_of_service(request) => return None,
            Author::Caller(caller) => (caller.clone(), false),
            Author::DefaultToken(caller) => (caller.clone(), true),
        };
        let granted = match service_of(request, local, state) {
            Some(service) => WritePermission::Service(caller, service),
            None => WritePermission::Node(caller, local.node.name.clone()),
        };
        Some(Permission { granted, is_of_default_token })
    }

    /// Returns the permissions of which one must still hold. An app cannot know when the agent's
    /// default token is replaced, so the current one counts too.
    pub(super) fn alternatives(&self, default_caller: &Caller) -> Vec<WritePermission> {
        let mut alternatives = vec![self.granted.clone()];
        if self.is_of_default_token {
            let mut current = self.granted.clone();
            if let WritePermission::Service(caller, _) | WritePermission::Node(caller, _) =
                &mut current
            {
                caller.clone_from(default_caller);
            }
            alternatives.push(current);
        }
        alternatives
    }
}

fn takes_out_of_service(request: &LocalRequest) -> bool {
    match request {
        LocalRequest::Deregister(_) => true,
        LocalRequest::RegisterCheck(def) => def.kind == CheckKind::Maintenance,
        _ => false,
    }
}

/// Returns the service that a request changes, or `None` if it concerns the node. A row that was
/// registered through the catalog is only in `state`.
fn service_of(request: &LocalRequest, local: &LocalState, state: &State) -> Option<Arc<str>> {
    let check = match request {
        LocalRequest::Register { def, .. } => return Some(def.name.clone()),
        LocalRequest::RegisterCheck(def) => def,
        LocalRequest::DeregisterCheck(id) => match local.check(id) {
            Some(check) => &check.def,
            None => &*state.check(&local.folded, id)?.def,
        },
        _ => return None,
    };
    let instance = check.service_id.as_ref()?;
    match local.service(instance) {
        Some(service) => Some(service.def.name.clone()),
        None => Some(state.instance(&local.folded, instance)?.def.name.clone()),
    }
}
