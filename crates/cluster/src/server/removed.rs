//! Detects that this server was removed: most voters have rejected its certificate.

use std::collections::BTreeSet;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use remora_lifecycle::{Level, StatusBoard, subject};
use remora_model::NodeId;

use super::Server;
use crate::membership::credentials::AgentCredentials;

const SUSPECTED: &str = "another server reports that this one was removed, so its data may be \
                         outdated: if so, empty its data directory, and it joins as a new server";
/// Interval at which a server that has just started checks whether it has a leader.
const LEADER_INTERVAL: Duration = Duration::from_millis(250);

/// Returns once enough voters have rejected this server as a removed one.
pub async fn until_removed(
    server: &Server,
    agent_credentials: &AgentCredentials,
    status_board: &StatusBoard,
) {
    let mut reports = agent_credentials.reported_removed_by();
    // A server that was removed while it was stopped never hears from a leader. The voters may have
    // other addresses and ids by now, so every server's report counts.
    while server.cluster_status().leader.is_none() {
        let reporters = count_servers(&reports.borrow_and_update());
        if is_enough(&server.raft.status().voters, server.id(), reporters) {
            return;
        }
        if reporters > 0 {
            status_board.set(subject::REMOVED, Level::Failed, SUSPECTED);
        }
        let _ = timeout(LEADER_INTERVAL, reports.changed()).await;
    }
    status_board.clear(subject::REMOVED);
    loop {
        let by = reports.borrow_and_update().clone();
        let voters = server.raft.status().voters.clone();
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

/// Counts a server once even if it has an address of each family.
fn count_servers(addrs: &BTreeSet<SocketAddr>) -> usize {
    let v4 = addrs.iter().filter(|addr| addr.is_ipv4()).count();
    v4.max(addrs.len() - v4)
}

fn is_removed(voters: &[NodeId], me: NodeId, has_reported: impl Fn(NodeId) -> bool) -> bool {
    is_enough(voters, me, voters.iter().filter(|id| **id != me && has_reported(**id)).count())
}

/// Returns true if enough servers report the removal to have decided it without this server. So one
/// server that was recovered by mistake cannot remove a server that still has a quorum.
fn is_enough(voters: &[NodeId], me: NodeId, reporters: usize) -> bool {
    let others = voters.iter().filter(|id| **id != me).count();
    let needed = (voters.len() / 2 + 1).min(others);
    needed > 0 && reporters >= needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dual_stack_server_reports_once() {
        let count = |all: &[&str]| count_servers(&all.iter().map(|a| a.parse().unwrap()).collect());
        assert_eq!(count(&["10.0.0.1:1", "[fd00::1]:1"]), 1);
        assert_eq!(count(&["10.0.0.1:1", "[fd00::1]:1", "[fd00::2]:1"]), 2);
    }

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
