//! Detects that this server was removed: most voters have rejected its certificate.

use std::future::pending;

use remora_model::NodeId;

use super::Server;
use crate::membership::credentials::AgentCredentials;

/// Returns once enough voters have rejected this server as a removed one.
pub async fn until_removed(server: &Server, agent_credentials: &AgentCredentials) {
    let mut reports = agent_credentials.reported_removed_by();
    loop {
        let by = reports.borrow_and_update().clone();
        let voters = server.raft.status().borrow().voters.clone();
        let has_reported =
            |id| server.peer_addresses.addr(id).is_some_and(|addr| by.contains(&addr));
        if is_removed(&voters, server.id(), has_reported) {
            return;
        }
        if reports.changed().await.is_err() {
            pending().await
        }
    }
}

/// Returns true if enough voters report the removal to have decided it without this server. So one
/// server that was recovered by mistake cannot remove a server that still has a quorum.
fn is_removed(voters: &[NodeId], me: NodeId, has_reported: impl Fn(NodeId) -> bool) -> bool {
    let others = voters.iter().filter(|id| **id != me);
    let needed = (voters.len() / 2 + 1).min(others.clone().count());
    needed > 0 && others.filter(|id| has_reported(**id)).count() >= needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_voters_must_report_the_removal() {
        let removed = |voters: &[u64], me, by: &[u64]| {
            let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
            is_removed(&voters, NodeId(me), |id| by.contains(&id.0))
        };
        assert!(!removed(&[1, 2, 3], 3, &[1]));
        assert!(removed(&[1, 2, 3], 3, &[1, 2]));
        assert!(removed(&[1, 2], 2, &[1]), "there is nobody else");
        assert!(!removed(&[1], 1, &[]));
        assert!(!removed(&[1, 2, 3], 4, &[1]), "a standby");
        assert!(removed(&[1, 2, 3], 4, &[1, 3]));
        assert!(!removed(&[1, 2, 3, 4, 5], 5, &[1, 2]));
    }
}
