//! Who has asked for a change, and whether that client still may make it. Pure.
//!
//! The agent writes a client's change with its own rights. An agent without its cluster judges the
//! client by the ACLs that it knew last, so it has to judge again before it sends the change.

use std::sync::Arc;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use remora_access::{Caller, Denied, Level, RequiredPermission, Resource};
use remora_model::unix_nanos;
use remora_state::State;

use super::local_state::LocalState;
use super::plan::LocalRequest;

/// The client on whose behalf the agent makes a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// Any client, while the cluster seemed to require no authentication.
    Unauthenticated,
    /// A client without a token, for which the agent has used its default token. The app cannot know
    /// when that is replaced, so the current one counts.
    DefaultToken,
    Caller(Caller),
}

/// The permission on which a change relies. It is stored with a pending change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Permission {
    author: Author,
    /// The service that the author must be allowed to write. `None` stands for the node.
    service: Option<Arc<str>>,
    /// When the author's token expires, in nanoseconds since 1970.
    expires: Option<u64>,
}

/// The rules by which permissions are judged.
pub(super) struct Rights<'a> {
    pub(super) state: &'a State,
    pub(super) node: &'a str,
    pub(super) default_caller: Caller,
    pub(super) now: SystemTime,
}

impl Permission {
    pub(super) const UNAUTHENTICATED: Permission =
        Permission { author: Author::Unauthenticated, service: None, expires: None };
}

impl Rights<'_> {
    /// Returns the permission for a request that `local` does not include yet.
    pub(super) fn permission_for(
        &self,
        author: &Author,
        request: &LocalRequest,
        local: &LocalState,
    ) -> Permission {
        let Some(caller) = self.caller(author) else { return Permission::UNAUTHENTICATED };
        let token = match caller {
            Caller::TokenHash(digest) => self.state.acl().held(digest, self.state.stamp()),
            _ => None,
        };
        Permission {
            author: author.clone(),
            service: service_of(request, local),
            expires: token.and_then(|token| token.expiration()),
        }
    }

    /// Fails if the permission was withdrawn.
    pub(super) fn check(&self, permission: &Permission) -> Result<(), Denied> {
        // An expiry during an outage withdraws nothing, and the app would not register again. The
        // servers delete an expired token, so its absence says nothing either.
        let has_expired = permission.expires.is_some_and(|expires| expires <= unix_nanos(self.now));
        if has_expired || !self.state.requires_authentication() {
            return Ok(());
        }
        let caller = self.caller(&permission.author).ok_or(Denied::Nobody)?;
        let required = match &permission.service {
            Some(service) => RequiredPermission::Rule(Resource::Service, service, Level::Write),
            None => RequiredPermission::Rule(Resource::Node, self.node, Level::Write),
        };
        self.state.authorize(caller, required)
    }

    fn caller<'a>(&'a self, author: &'a Author) -> Option<&'a Caller> {
        match author {
            Author::Unauthenticated => None,
            Author::DefaultToken => Some(&self.default_caller),
            Author::Caller(caller) => Some(caller),
        }
    }
}

/// Returns the service that a request changes, or `None` if it concerns the node.
fn service_of(request: &LocalRequest, local: &LocalState) -> Option<Arc<str>> {
    let instance = match request {
        LocalRequest::Register { def, .. } => return Some(def.name.clone()),
        LocalRequest::Deregister(id) => id,
        LocalRequest::RegisterCheck(def) => def.service_id.as_ref()?,
        LocalRequest::DeregisterCheck(id) => local.check(id)?.def.service_id.as_ref()?,
        _ => return None,
    };
    Some(local.service(instance)?.def.name.clone())
}
