//! Logs how this agent joined, or why it cannot.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use remora_identity::LocalMember;
use remora_lifecycle::{Level, Repeats, StatusBoard};
use remora_model::{NodeId, NodeName, Role};

use super::join_client::JoinRejection;
use super::name_conflict::NameConflict;
use crate::peer::messages::auth::JwtLoginError;
use crate::peer::messages::denial::Denial;
use crate::peer::status::SUBJECT;

/// No warning is logged before this time: agents that start together take a moment to find each
/// other.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The reason why an agent has not joined yet, for the log and the status board.
pub struct JoinFailures {
    status_board: StatusBoard,
    conflict: NameConflict,
    since: Instant,
    repeats: Repeats,
    /// The cluster has said why it rejects this agent.
    was_rejected: bool,
}

impl JoinFailures {
    pub fn new(status_board: &StatusBoard) -> JoinFailures {
        JoinFailures {
            status_board: status_board.clone(),
            conflict: NameConflict::new(status_board),
            since: Instant::now(),
            repeats: Repeats::default(),
            was_rejected: false,
        }
    }

    /// Reports a failed attempt. For a name conflict, returns the delay before the next one.
    pub fn report(&mut self, rejection: &JoinRejection) -> Option<Duration> {
        let decided = matches!(rejection, JoinRejection::Refused(_));
        let is_limited = matches!(rejection, JoinRejection::Refused(Denial::TooManyAttempts));
        if std::mem::replace(&mut self.was_rejected, decided) && is_limited {
            return None;
        }
        let why = explain(rejection);
        let waiting = format!("waiting to join: {why}");
        if rejection.is_name_conflict() {
            self.status_board.clear(SUBJECT);
            return Some(self.conflict.report(&waiting));
        }
        if decided {
            self.conflict.clear();
        }
        self.status_board.set(SUBJECT, Level::Warning, waiting);
        if (decided || self.since.elapsed() >= WARN_AFTER) && self.repeats.is_new(&why) {
            tracing::warn!(why, "cannot join the cluster yet");
        }
        None
    }

    /// Ends the report of a name conflict, because the agent has joined.
    pub fn clear(&mut self) {
        self.conflict.clear();
    }
}

pub fn bootstrapped(node: &NodeName, me: LocalMember, alone: bool) {
    let (id, cluster) = (me.node, format_args!("{:032x}", me.cluster).to_string());
    if alone {
        tracing::info!(%node, %id, cluster, "bootstrapped a new cluster: cluster.join is empty");
    } else {
        tracing::info!(%node, %id, cluster, "bootstrapped a new cluster");
    }
}

pub fn joined(node: &NodeName, id: NodeId, role: Role, through: SocketAddr) {
    tracing::info!(%node, %id, role = role.as_str(), %through, "joined the cluster");
}

/// Logs that the agent was already a member before it started.
pub fn resumed(node: &NodeName, id: NodeId, role: Role) {
    tracing::info!(%node, %id, role = role.as_str(), "rejoined the cluster as a known member");
}

/// Returns the reason for a rejection, with a remedy that the frozen text of a denial lacks.
pub fn explain(rejection: &JoinRejection) -> String {
    let mut why = rejection.to_string();
    if why.ends_with(&JwtLoginError::NoMethod.to_string()) {
        why.push_str("; in Kubernetes, `helm upgrade` creates it with `remora kubernetes login`");
    }
    why
}
