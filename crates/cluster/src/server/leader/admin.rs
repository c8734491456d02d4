//! Operators' requests to the leader: transfer leadership, remove a server or an agent.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_model::{Member, NodeId, limits};
use remora_raft::MembershipError;
use remora_state::{Command, CommandRejected, Outcome, State};

use super::handover::{self, Ineligible};
use super::removal_plan::{self, RemovalPlan, Servers};
use super::voters::is_caught_up;
use crate::membership::discovery::HELLO_TIMEOUT;
use crate::peer::calls::{self, RequestError};
use crate::peer::error::ProposeError;
use crate::peer::messages::admin::{AdminRequest, AdminResponse};
use crate::peer::retry;
use crate::server::Server;
use crate::server::liveness::answering_voters;

/// Timeout of a request at the leader. A change of voters takes two log entries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a server waits to see the change that it has requested.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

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

/// Sends a request to the leader. Retries until a timeout while there is no leader, or while the
/// leader changes or is not ready.
pub async fn send_to_leader(server: &Server, operation: AdminRequest) -> Result<(), AdminError> {
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    loop {
        let leader = server.raft.status().leader;
        let operated = match leader {
            Some(id) if id == server.id() => server.admin_request(operation).await,
            Some(id) => ask(server, id, operation).await,
            None => AdminResponse::Elsewhere,
        };
        match operated {
            AdminResponse::Done => {
                await_change(server, operation).await;
                return Ok(());
            }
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

/// Waits until this server shows what the leader has done, so that its response can. The change is
/// made in any case, so a timeout is no error.
async fn await_change(server: &Server, operation: AdminRequest) {
    let is_shown = || match operation {
        // A removed server gets no further entries.
        AdminRequest::RemoveServer(id) => {
            id == server.id() || server.replica.snapshot().member(id).is_none()
        }
        AdminRequest::Promote(id) => server.raft.status().voters.contains(&id),
        AdminRequest::TransferLeader(to) => to.is_none() || server.raft.status().leader == to,
    };
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while !is_shown() && Instant::now() < deadline {
        sleep(RETRY_INTERVAL).await;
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
        let status = self.raft.status();
        if !status.learners.contains(&id) || !is_caught_up(&status, id) {
            let name = self.name_of(id);
            return AdminResponse::Refused(format!("server {name} does not have the log yet"));
        }
        let mut settings = self.replica.snapshot().identity().settings.clone();
        let voters = u32::try_from(servers.voters.len()).unwrap_or(u32::MAX).saturating_add(1);
        if settings.voters < voters {
            settings.voters = voters;
            if let Err(error) = retry::propose(self, &Command::Settings(settings)).await {
                return AdminResponse::Failed(error.to_string());
            }
        }
        let voters = servers.voters.iter().copied().chain([id]).collect();
        // A dead voter may have been replaced since the list was taken. The retry sees whether the
        // change was made.
        match self.raft.change_voters_from(&servers.voters, voters).await {
            Ok(()) if self.raft.status().voters.contains(&id) => AdminResponse::Done,
            Ok(()) => AdminResponse::NotYet("the voters are being changed".to_owned()),
            Err(error) => failed(&error),
        }
    }

    async fn transfer(&self, to: Option<NodeId>) -> AdminResponse {
        let status = self.raft.status();
        if to.is_some() && status.leader == to {
            return AdminResponse::Done;
        }
        if !status.leads() {
            return AdminResponse::Elsewhere;
        }
        answering_voters(self, HELLO_TIMEOUT).await;
        let transferee = match self.choose_transferee(to) {
            Ok(transferee) => transferee,
            Err(response) => return response,
        };
        match handover::transfer(self, transferee).await {
            Ok(leader) if leader == transferee || to.is_none() && leader != self.id() => {
                AdminResponse::Done
            }
            Ok(leader) => {
                let (leader, transferee) = (self.name_of(leader), self.name_of(transferee));
                AdminResponse::Failed(format!("server {leader} was elected, not {transferee}"))
            }
            Err(error) => failed(&error),
        }
    }

    /// Returns the requested server or else the best one, if it can take over.
    fn choose_transferee(&self, requested: Option<NodeId>) -> Result<NodeId, AdminResponse> {
        let status = self.raft.status();
        if !status.leads() {
            return Err(AdminResponse::Elsewhere);
        }
        let probes = self.probes.lock();
        let best = handover::successors(&status, &probes).first().copied();
        let others = status.voters.iter().copied().filter(|id| *id != status.id);
        // Without a successor, the error concerns a voter that may still become one.
        let nearest = others.max_by_key(|id| probes.answers(*id));
        let id = requested.or(best).or(nearest);
        let id = id.ok_or_else(|| AdminResponse::Refused(NO_OTHER_VOTER.to_owned()))?;
        handover::check(&status, &probes, id).map(|()| id).map_err(|why| {
            let text = format!("server {} cannot become the leader: {why}", self.name_of(id));
            match why {
                Ineligible::CatchingUp => AdminResponse::NotYet(text),
                _ => AdminResponse::Refused(text),
            }
        })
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
            Err(stays) => return AdminResponse::Refused(stays.explain(&self.name_of(id))),
            Ok(RemovalPlan::TransferFirst) => {
                return match self.transfer(None).await {
                    AdminResponse::Done => AdminResponse::Elsewhere,
                    other => other,
                };
            }
            Ok(RemovalPlan::RemoveFromRaft) => {
                if let Err(error) = self.raft.remove(id).await {
                    return failed(&error);
                }
            }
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
        let status = self.raft.status();
        let state = self.replica.snapshot();
        let mut answering = answering_voters(self, HELLO_TIMEOUT).await;
        answering.retain(|id| self.probes.lock().storage_fault(*id).is_none());
        let leads = status.leads();
        Servers {
            leader: if leads { self.id() } else { NodeId(0) },
            members: state.servers().map(|m| m.id).collect(),
            voters: status.voters.iter().copied().collect(),
            learners: status.learners.iter().copied().collect(),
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
