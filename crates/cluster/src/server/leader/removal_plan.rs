//! Decides whether and how a server is removed. Pure.

use std::collections::BTreeSet;

use remora_model::NodeId;

/// The leader's view of the servers.
#[derive(Debug, Clone, Default)]
pub struct Servers {
    pub leader: NodeId,
    /// Servers in the member table.
    pub members: BTreeSet<NodeId>,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// Servers that answer now and store entries, including this one.
    pub answering: BTreeSet<NodeId>,
}

/// The next step in the removal of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemovalPlan {
    /// Remove the server from Raft, then from the member table.
    RemoveFromRaft,
    /// Remove the server from the member table. Raft does not know it.
    RemoveMember,
    /// The server is the leader: transfer leadership to another voter, then send it the request.
    TransferFirst,
}

/// The reason why a server cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemovalError {
    Unknown,
    LastVoter,
    NoQuorum { left: usize, answer: usize },
}

impl RemovalError {
    /// Returns the message for the operator who has tried to remove the server `name`.
    pub fn explain(&self, name: &str) -> String {
        match self {
            RemovalError::Unknown => format!("there is no server {name}"),
            RemovalError::LastVoter => format!(
                "server {name} is the only one that votes: without it there is no cluster; \
                 add another server first"
            ),
            RemovalError::NoQuorum { left, answer } => format!(
                "without server {name}, {left} would vote and only {answer} of them are alive: \
                 the cluster would lose its quorum; restart the others, or remove the failed ones first"
            ),
        }
    }
}

pub fn decide(servers: &Servers, id: NodeId) -> Result<RemovalPlan, RemovalError> {
    let known = servers.voters.contains(&id) || servers.learners.contains(&id);
    if !known && !servers.members.contains(&id) {
        return Err(RemovalError::Unknown);
    }
    if !servers.voters.contains(&id) {
        return Ok(if known { RemovalPlan::RemoveFromRaft } else { RemovalPlan::RemoveMember });
    }
    let left = servers.voters.len() - 1;
    if left == 0 {
        return Err(RemovalError::LastVoter);
    }
    let answer = servers.voters.intersection(&servers.answering).filter(|it| **it != id).count();
    if answer * 2 <= left {
        return Err(RemovalError::NoQuorum { left, answer });
    }
    Ok(if id == servers.leader { RemovalPlan::TransferFirst } else { RemovalPlan::RemoveFromRaft })
}
