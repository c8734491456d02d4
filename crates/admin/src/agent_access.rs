//! Decides who may see what other agents report to a server.

use remora_access::{Authorizer, Caller, Denied, Level, RequiredPermission, Resource, Visibility};
use remora_state::State;

pub(super) struct AgentAccess<'a> {
    pub(super) rights: Authorizer<'a>,
    pub(super) visibility: Visibility,
    /// A server's control socket reads all that the server holds.
    is_host: bool,
}

impl<'a> AgentAccess<'a> {
    pub(super) fn new(state: &'a State, caller: &'a Caller) -> Result<AgentAccess<'a>, Denied> {
        Ok(AgentAccess {
            rights: state.authorizer_or_anonymous(caller)?,
            visibility: state.visibility(caller, &Visibility::default()).unwrap_or_default(),
            is_host: matches!(caller, Caller::Host(_)),
        })
    }

    /// Returns whether the caller may read both the agent and its node.
    pub(super) fn may_read(&self, node: &str) -> bool {
        let read = RequiredPermission::Rule(Resource::Agent, node, Level::Read);
        self.is_host || self.visibility.node(node) && self.rights.may(read).is_ok()
    }
}
