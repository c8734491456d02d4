//! Which services an edge or relay may register.
//!
//! A join token can have a list of services and policies, and each narrows what its agents register.
//! The policies do so only for tokens that were created from `Feature::RegistrationByPolicy` on:
//! those of older tokens were written to limit reads, and usually have no `write` rule.

use std::sync::Arc;

use remora_access::Acl;
use remora_model::{AclId, Folded, NodeId, NodeName, TokenId};

use super::State;
use super::claims::ServiceNames;
use super::command::CommandRejected;

/// The restrictions on what an agent registers. The default has none.
#[derive(Clone, Copy, Default)]
pub(crate) struct ServiceLimit<'a> {
    names: Option<&'a ServiceNames>,
    policies: Option<(&'a Acl, &'a [AclId])>,
}

impl<'a> ServiceLimit<'a> {
    /// Returns the limit that allows exactly these services.
    pub fn of_names(names: &'a ServiceNames) -> ServiceLimit<'a> {
        ServiceLimit { names: Some(names), policies: None }
    }

    pub fn allows(&self, service: &str) -> bool {
        self.is_listed(service) && self.is_writable(service)
    }

    /// Like `allows`, with an error that says what is missing.
    pub fn check(&self, agent: &NodeName, service: &str) -> Result<(), CommandRejected> {
        if self.allows(service) {
            return Ok(());
        }
        let (agent, service): (NodeName, Arc<str>) = (agent.clone(), service.into());
        if self.is_listed(&service) {
            Err(CommandRejected::ServiceNotWritable { agent, service })
        } else {
            Err(CommandRejected::ServiceNotAllowed { agent, service })
        }
    }

    fn is_listed(&self, service: &str) -> bool {
        self.names.is_none_or(|names| names.contains(&Folded::new(service)))
    }

    fn is_writable(&self, service: &str) -> bool {
        self.policies.is_none_or(|(acl, policies)| acl.policies_register(policies, service))
    }
}

impl State {
    /// Returns whether the agent's policies decide what it registers, while ACLs are enabled.
    pub fn registers_by_policy(&self, agent: NodeId) -> bool {
        self.names.members_by_policy.contains_key(&agent)
    }

    pub(crate) fn limit_of_member(&self, id: NodeId) -> ServiceLimit<'_> {
        let policies = self.policies_of(id).filter(|_| self.registers_by_policy(id));
        self.limit(self.member_services(id), policies)
    }

    pub(crate) fn limit_of_token(&self, id: TokenId) -> ServiceLimit<'_> {
        let policies = self.token_policies(id).filter(|_| self.token_registers_by_policy(id));
        self.limit(self.token_services(id), policies)
    }

    /// Like [`State::registers_by_policy`], for the agents of a join token. Only servers know that.
    pub fn token_registers_by_policy(&self, id: TokenId) -> bool {
        self.names.tokens_by_policy.contains(&id)
    }

    fn limit<'a>(
        &'a self,
        names: Option<&'a ServiceNames>,
        policies: Option<&'a Arc<[AclId]>>,
    ) -> ServiceLimit<'a> {
        let policies = policies.filter(|_| self.acl.enabled());
        ServiceLimit { names, policies: policies.map(|policies| (&self.acl, &**policies)) }
    }
}
