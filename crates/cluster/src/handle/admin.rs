//! Operators' requests: transfer leadership, remove a server or an agent.

use std::sync::Arc;

use remora_model::{ClusterTime, Member, NodeId, Role};
use remora_state::{Command, Outcome};

use super::Cluster;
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

    /// Removes an agent from the cluster, by its name or id. Its certificate is rejected from then
    /// on.
    pub async fn revoke(&self, agent: &str) -> Result<NodeId, AdminError> {
        self.require_server()?;
        let member = match self.agent(agent) {
            Ok(member) => member,
            // The certificate of an agent that was removed for its silence is still accepted.
            Err(unknown) => self.snapshot().lost_member_named(agent).cloned().ok_or(unknown)?,
        };
        let id = member.id;
        if member.role == Role::Server {
            self.admin_request(AdminRequest::RemoveServer(id)).await?;
        } else {
            self.decide(Command::RemoveMember(id)).await?;
        }
        Ok(id)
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
