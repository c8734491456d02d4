//! This server's Raft status.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::ServerState;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use tokio::time::Instant;

use remora_model::{Applied, NodeId};

use super::types::{LogId, Types, applied, node_ids};

/// A server's current role in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    /// A voter that asks for votes.
    Candidate,
    Follower,
    /// Not a voter, or not a member of any cluster yet.
    Learner,
    /// Raft has stopped: on request, or because the log failed.
    Stopped,
}

/// This server's view of Raft at one moment: term, leader, members and log positions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub id: NodeId,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub role: Role,
    /// The voters. While they change, the old and the new ones.
    pub voters: Vec<NodeId>,
    /// The voters after the last change that is complete. A change takes two entries, and until
    /// both are committed, the new voters do not form a quorum without the old ones.
    pub settled_voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// The last entry of the log, whether committed or not.
    pub last_log: Option<Applied>,
    pub committed: Option<Applied>,
    pub applied: Option<Applied>,
    /// True if the state may be served: replay has reached everything that was known to be
    /// committed.
    pub synced: bool,
    /// True once this process has seen another leader commit an entry.
    pub has_followed: bool,
    /// On the leader, the index up to which each other server is known to have the log.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// On the leader, when it sent the last request that a quorum has answered.
    pub quorum_acked: Option<Instant>,
}

impl Status {
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the time since a quorum last answered this leader. Returns zero if this server is
    /// the only voter, which never gets an answer, or if no quorum has answered yet.
    pub fn quorum_silence(&self, now: Instant) -> Duration {
        match self.quorum_acked {
            Some(acked) if self.voters.len() > 1 => now.saturating_duration_since(acked),
            _ => Duration::ZERO,
        }
    }

    /// Returns the other voters that answer this leader, those with most of the log first.
    pub fn transfer_candidates(&self) -> Vec<NodeId> {
        let others = self.matched.iter().filter(|(id, _)| self.voters.contains(id));
        let others = others.filter(|(_, matched)| self.leads() && matched.is_some());
        let mut transfer_candidates: Vec<_> = others.map(|(id, at)| (*at, *id)).collect();
        transfer_candidates.sort_unstable_by(|left, right| right.cmp(left));
        transfer_candidates.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn of(server: &RaftServerMetrics<Types>, data: &RaftDataMetrics<Types>) -> Status {
        let membership = server.membership_config.membership();
        // A joint configuration lists the old voters first.
        let committed = server.committed_membership_config.membership().get_joint_config();
        let position = |id: &Option<LogId>| id.as_ref().map(applied);
        let id = NodeId(server.id);
        let matched = data.replication.iter().flatten();
        let matched = matched.map(|(id, at)| (NodeId(*id), at.as_ref().map(|at| at.index)));
        Status {
            id,
            term: server.vote.leader_id().term,
            leader: server.current_leader.map(NodeId),
            role: role(server.state),
            voters: node_ids(membership.voter_ids()),
            settled_voters: node_ids(committed.iter().take(1).flatten().copied()),
            learners: node_ids(membership.non_write_voter_ids()),
            last_log: position(&data.last_log),
            committed: position(&data.cluster_committed).max(position(&data.last_applied)),
            applied: position(&data.last_applied),
            synced: false,
            has_followed: false,
            matched: matched.filter(|(other, _)| *other != id).collect(),
            quorum_acked: data.last_quorum_acked.as_deref().map(|acked| acked.0),
        }
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Follower => Role::Follower,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}
