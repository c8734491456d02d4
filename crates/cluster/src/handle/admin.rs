//! Operators' requests: transfer leadership, remove a server or an agent.

use std::sync::Arc;

use remora_model::{ClusterTime, Feature, Member, NodeId, NodeName, Role};
use remora_state::names::NameCommand;
use remora_state::{Command, NodeDef, Outcome, State};

use super::{Cluster, Consistency};
use crate::peer::error::ReadError;
use crate::peer::messages::admin::AdminRequest;
use crate::server::leader::admin::AdminError;

impl Cluster {
    /// Returns an error that names the servers if this agent is not one: only servers handle
    /// operators' requests.
    pub fn require_server(&self) -> Result<(), AdminError> {
        match self.backend_slot.backend() {
            Some(backend) if backend.edge().is_none() => Ok(()),
            _ => Err(AdminError::not_server(&self.snapshot())),
        }
    }

    /// Returns the state that must authorize an operator's request before [`Cluster::decide`] or
    /// [`Cluster::admin_request`], which check no caller. It has every revocation that the leader has
    /// acknowledged. An agent that is no server returns its own state, because it refers the request.
    pub async fn read_for_change(&self) -> Result<Arc<State>, ReadError> {
        match self.require_server() {
            Ok(()) => self.read(Consistency::Linearizable).await,
            Err(_) => Ok(self.snapshot()),
        }
    }

    /// Returns the cluster time. The leader has the current one; on other agents it is the time of
    /// the last entry that they have applied.
    pub fn now(&self) -> ClusterTime {
        match self.backend_slot.server() {
            Some(server) => server.raft.now(),
            None => self.snapshot().stamp(),
        }
    }

    /// Has the leader carry out a request. Repeating a request is safe: what is already done is
    /// left alone. Only `TransferLeader(None)` transfers leadership once more.
    pub async fn admin_request(&self, operation: AdminRequest) -> Result<(), AdminError> {
        match self.backend_slot.backend() {
            Some(backend) => backend.admin_request(operation).await,
            None => Err(AdminError::not_server(&self.snapshot())),
        }
    }

    /// Removes this agent from the servers, if there are others. Returns true if it was removed.
    /// The only server stays one, because there would be no cluster without it.
    pub async fn resign(&self) -> Result<bool, AdminError> {
        let id = self.cluster_status().id;
        let state = self.snapshot();
        match self.backend_slot.server() {
            Some(_) if state.servers().any(|member| member.id != id) => {
                self.admin_request(AdminRequest::RemoveServer(id)).await.map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// Removes an agent by its name or id, and keeps it from joining again. Its certificate is
    /// rejected from then on. Returns `None` if no agent has the name, which is excluded anyway.
    pub async fn revoke(&self, agent: &str) -> Result<Option<NodeId>, AdminError> {
        self.require_server()?;
        // The certificate of an agent that was removed for its silence is still accepted.
        let member =
            self.agent(agent).ok().or_else(|| self.snapshot().lost_member_named(agent).cloned());
        let Some(member) = member else {
            self.exclude_name(agent).await?;
            return Ok(None);
        };
        if member.role == Role::Server {
            self.remove_server(member.id).await?;
        } else if self.excludes_removed() {
            self.decide(Command::Name(NameCommand::Exclude(member.id))).await?;
        } else {
            self.refuse_if_returning(member.id).await?;
            self.decide(Command::RemoveMember(member.id)).await?;
        }
        Ok(Some(member.id))
    }

    async fn exclude_name(&self, text: &str) -> Result<(), AdminError> {
        // Whoever passes a host's name or address means its agent, which would keep all its rights.
        if let Some((label, _)) = text.split_once('.')
            && self.snapshot().member_named(label).is_some()
        {
            let why = format!("no agent is called {text}, but one is called {label}");
            return Err(AdminError::Refused(why));
        }
        let has_address = |def: &NodeDef| def.agent.is_some() && *def.address == *text;
        if let Some((node, _)) = self.snapshot().nodes().find(|(_, row)| has_address(&row.def)) {
            let why = format!("no agent is called {text}, but {node} has that address");
            return Err(AdminError::Refused(why));
        }
        let is_id = text.parse::<u64>().is_ok();
        let is_supported = self.snapshot().supports(Feature::ExcludeName);
        let name = NodeName::new(text).ok().filter(|_| is_supported && !is_id);
        let name = name.ok_or_else(|| AdminError::NoAgent(text.to_owned()))?;
        self.decide(Command::Name(NameCommand::ExcludeName(name))).await?;
        Ok(())
    }

    /// Removes a server, and keeps it from joining again.
    pub async fn remove_server(&self, id: NodeId) -> Result<(), AdminError> {
        let server = self.snapshot().servers().find(|server| server.id == id).cloned();
        let removal = self.admin_request(AdminRequest::RemoveServer(id));
        let Some(server) = server.filter(|_| self.excludes_removed()) else {
            self.refuse_if_returning(id).await?;
            return removal.await;
        };
        // First, because this may be the server that is removed.
        self.decide(Command::Name(NameCommand::Exclude(id))).await?;
        let removed = removal.await;
        if matches!(removed, Err(AdminError::Refused(_))) && self.snapshot().member(id).is_some() {
            self.decide(Command::Name(NameCommand::Readmit(server.name.folded()))).await?;
        }
        removed
    }

    /// Without exclusions, the removal of a running agent with a valid token lasts only seconds.
    async fn refuse_if_returning(&self, id: NodeId) -> Result<(), AdminError> {
        let token = self.snapshot().reusable_token(id);
        match token {
            Some(token) if !self.silent().await.contains(&id) => Err(AdminError::Refused(format!(
                "until all agents are upgraded, it would join again: stop its agent, or retire its \
                 join token {token}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns false while agents of an older release remain: a removed agent can then join again.
    pub fn excludes_removed(&self) -> bool {
        self.snapshot().supports(Feature::Exclusion)
    }

    /// Returns the member with this name or id.
    pub fn agent(&self, agent: &str) -> Result<Arc<Member>, AdminError> {
        let state = self.snapshot();
        let by_id = || agent.parse().ok().and_then(|id| state.member(NodeId(id)));
        let member = state.member_named(agent).or_else(by_id).cloned();
        member.ok_or_else(|| AdminError::NoAgent(agent.to_owned()))
    }

    /// Proposes an operator's command. A rejected command is returned as an error.
    pub async fn decide(&self, command: Command) -> Result<Outcome, AdminError> {
        self.require_server()?;
        self.audit_command(&command);
        match self.propose(command).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(outcome),
        }
    }
}
