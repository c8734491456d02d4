//! Operators' requests to the leader: transfer leadership, remove a server or an agent.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use remora_model::{Member, NodeId, limits};
use remora_raft::MembershipError;
use remora_state::{Command, CommandRejected, Outcome, State};

use super::removal_plan::{self, RemovalPlan, Servers};
use super::voters::is_caught_up;
use crate::membership::discovery::hello;
use crate::peer::calls::{self, RequestError};
use crate::peer::error::ProposeError;
use crate::peer::messages::admin::{AdminRequest, AdminResponse};
use crate::peer::retry;
use crate::server::Server;

/// Timeout for the transferee to become the leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a request at the leader. A change of voters takes two log entries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why an operator's request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    #[error("only servers handle this request, and this agent is not a server: ask {0}")]
    NotServer(String),
    #[error("there is no agent {0}")]
    NoAgent(String),
    #[error("{0}")]
    Refused(String),
    #[error("{0}; retrying is safe")]
    Failed(String),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl AdminError {
    /// Returns the error of an agent that is not a server, which lists the servers that are alive.
    pub(crate) fn not_server(state: &State) -> AdminError {
        // A new cluster has no heartbeats yet.
        let any_alive = state.servers().any(|server| state.is_alive(server));
        let alive = state.servers().filter(|server| !any_alive || state.is_alive(server));
        let known: Vec<String> = alive.map(place).collect();
        let ask = if known.is_empty() { "a server".to_owned() } else { known.join(", ") };
        AdminError::NotServer(ask)
    }
}

/// Includes the host, because the URL may be a loopback address that works only there.
fn place(server: &Arc<Member>) -> String {
    match server.client_urls.first() {
        Some(url) => format!("{} ({url} on {})", server.name, server.peer_addr.ip()),
        None => format!("{} (on {})", server.name, server.peer_addr.ip()),
    }
}

impl From<CommandRejected> for AdminError {
    fn from(refusal: CommandRejected) -> AdminError {
        AdminError::Refused(refusal.to_string())
    }
}

pub const NO_OTHER_VOTER: &str = "there is no other voter to transfer leadership to";
const NO_TRANSFEREE: &str =
    "no other server has responded to the leader yet, so none can take over the leadership";

/// Sends a request to the leader. Retries until a timeout while there is no leader, or while the
/// leader changes or is not ready.
pub async fn send_to_leader(server: &Server, operation: AdminRequest) -> Result<(), AdminError> {
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    loop {
        let leader = server.raft.status().borrow().leader;
        let operated = match leader {
            Some(id) if id == server.id() => server.admin_request(operation).await,
            Some(id) => ask(server, id, operation).await,
            None => AdminResponse::Elsewhere,
        };
        match operated {
            AdminResponse::Done => return Ok(()),
            AdminResponse::Refused(why) => return Err(AdminError::Refused(why)),
            AdminResponse::Failed(why) => return Err(AdminError::Failed(why)),
            AdminResponse::Elsewhere if Instant::now() >= deadline => {
                return Err(ProposeError::NoLeader.into());
            }
            AdminResponse::NotYet(why) if Instant::now() >= deadline => {
                return Err(AdminError::Failed(why));
            }
            AdminResponse::Elsewhere | AdminResponse::NotYet(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn ask(server: &Server, leader: NodeId, operation: AdminRequest) -> AdminResponse {
    let Some(addr) = server.peer_addresses.addr(leader) else { return AdminResponse::Elsewhere };
    match calls::admin(operation).send_traced(&server.pool, addr, REQUEST_TIMEOUT).await {
        Ok(response) => response,
        // The leader may have handled the request. Repeating it is safe.
        Err(RequestError::Call(_)) => AdminResponse::Elsewhere,
        Err(error) => AdminResponse::Failed(error.to_string()),
    }
}

impl Server {
    /// Carries out a request if this server is the leader.
    pub async fn admin_request(&self, operation: AdminRequest) -> AdminResponse {
        match operation {
            AdminRequest::TransferLeader(to) => self.transfer(to).await,
            AdminRequest::RemoveServer(id) => self.remove_server(id).await,
            AdminRequest::Promote(id) => self.promote(id).await,
        }
    }

    /// Makes a learner a voter. Raises the configured number of voters first: otherwise the leader
    /// would take the vote away again.
    async fn promote(&self, id: NodeId) -> AdminResponse {
        let servers = self.servers().await;
        if servers.leader != self.id() {
            return AdminResponse::Elsewhere;
        }
        if servers.voters.contains(&id) {
            return AdminResponse::Done;
        }
        let status = self.raft.status().borrow().clone();
        if !status.learners.contains(&id) || !is_caught_up(&status, id) {
            return AdminResponse::Refused(format!("server {id} does not have the log yet"));
        }
        let mut settings = self.replica.snapshot().identity().settings.clone();
        let voters = u32::try_from(servers.voters.len()).unwrap_or(u32::MAX).saturating_add(1);
        if settings.voters < voters {
            settings.voters = voters;
            if let Err(error) = retry::propose(self, &Command::Settings(settings)).await {
                return AdminResponse::Failed(error.to_string());
            }
        }
        let voters = servers.voters.into_iter().chain([id]).collect();
        match self.raft.change_voters(voters).await {
            Ok(()) => AdminResponse::Done,
            Err(error) => failed(&error),
        }
    }

    async fn transfer(&self, to: Option<NodeId>) -> AdminResponse {
        let status = self.raft.status().borrow().clone();
        if to.is_some() && status.leader == to {
            return AdminResponse::Done;
        }
        if !status.leads() {
            return AdminResponse::Elsewhere;
        }
        let any_voter = to.is_none();
        let to = match to.or_else(|| status.transferee()) {
            Some(to) if status.voters.contains(&to) => to,
            Some(to) => {
                return AdminResponse::Refused(format!(
                    "server {to} does not vote, so it cannot become the leader"
                ));
            }
            None if status.voters.len() > 1 => {
                return AdminResponse::NotYet(NO_TRANSFEREE.to_owned());
            }
            None => return AdminResponse::Refused(NO_OTHER_VOTER.to_owned()),
        };
        match self.transfer_to(to).await {
            AdminResponse::NotYet(_) if any_voter && !self.raft.status().borrow().leads() => {
                AdminResponse::Done
            }
            operated => operated,
        }
    }

    async fn transfer_to(&self, to: NodeId) -> AdminResponse {
        if let Err(error) = self.raft.transfer_leader(to).await {
            return failed(&error);
        }
        let mut status = self.raft.status();
        let led = status.wait_for(|status| status.leader == Some(to));
        match timeout(TRANSFER_TIMEOUT, led).await {
            Ok(Ok(_)) => AdminResponse::Done,
            // The transferee may have lacked the newest entry when it was asked.
            _ => AdminResponse::NotYet(format!("server {to} did not take over in time")),
        }
    }

    /// Removes a server from Raft first, then from the member table. Of two voters, one cannot vote
    /// the other out, so the removed server must still be a member for that vote.
    async fn remove_server(&self, id: NodeId) -> AdminResponse {
        let servers = self.servers().await;
        if servers.leader != self.id() {
            return AdminResponse::Elsewhere;
        }
        let _leaving = self.peer_addresses.remove(id);
        match removal_plan::decide(&servers, id) {
            Err(stays) => return AdminResponse::Refused(stays.to_string()),
            Ok(RemovalPlan::TransferFirst(transferee)) => {
                return match self.transfer_to(transferee).await {
                    AdminResponse::Done => AdminResponse::Elsewhere,
                    other => other,
                };
            }
            Ok(RemovalPlan::RemoveFromRaft) => match self.raft.remove(id).await {
                Ok(()) => {}
                Err(MembershipError::NotLeader { .. }) => return AdminResponse::Elsewhere,
                Err(error) => return failed(&error),
            },
            Ok(RemovalPlan::RemoveMember) => {}
        }
        if !servers.members.contains(&id) {
            return AdminResponse::Done;
        }
        let retired = retry::propose(self, &Command::RemoveMember(id)).await;
        match retired.map(|(effect, _)| effect.outcome) {
            Ok(Outcome::Refused(CommandRejected::NoMember(_)) | Outcome::Done) => {
                AdminResponse::Done
            }
            Ok(Outcome::Refused(refusal)) => AdminResponse::Refused(refusal.to_string()),
            Ok(_) => AdminResponse::Failed("unexpected outcome".to_owned()),
            Err(error) => AdminResponse::Failed(error.to_string()),
        }
    }

    async fn servers(&self) -> Servers {
        let status = self.raft.status().borrow().clone();
        let state = self.replica.snapshot();
        let me = self.peer_info();
        let others = status.voters.iter().copied().filter(|id| *id != self.id());
        let calls = others.map(async |id| {
            let addr = self.peer_addresses.addr(id)?;
            let other = hello(&self.pool, addr, &me).await.ok()?;
            (other.id == id).then_some(id)
        });
        let answering = join_all(calls).await.into_iter().flatten().chain([self.id()]).collect();
        let leads = status.leads();
        Servers {
            leader: if leads { self.id() } else { NodeId(0) },
            members: state.servers().map(|m| m.id).collect(),
            transferee: status.transferee(),
            voters: status.voters.into_iter().collect(),
            learners: status.learners.into_iter().collect(),
            answering,
        }
    }
}

fn failed(error: &MembershipError) -> AdminResponse {
    match error {
        MembershipError::NotLeader { .. } => AdminResponse::Elsewhere,
        MembershipError::Busy => AdminResponse::NotYet(error.to_string()),
        MembershipError::Refused(why) => AdminResponse::Failed(format!("not now: {why}")),
        MembershipError::Unknown(_) | MembershipError::Stopped(_) => {
            AdminResponse::Failed(error.to_string())
        }
    }
}
