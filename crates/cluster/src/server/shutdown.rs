//! Stops a server so that the other agents' requests do not fail.

use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::timeout;

use remora_model::NodeId;

use super::Server;
use super::leader::handover;
use super::liveness::answering_voters;
use crate::peer::in_flight::WritesInFlight;

/// How long a stopping leader waits for a change of voters to complete.
const VOTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a call to a candidate for the leadership.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);

/// Finishes the writes in flight, transfers the leadership, and stops Raft.
pub async fn stop(server: &Server, writes: &WritesInFlight) {
    let leads = || server.raft.status().leads();
    let _frozen = if leads() { complete_voter_change(server).await } else { None };
    // Chosen first, because writes wait from the drain until there is a new leader.
    let successor = if leads() { find_successor(server).await } else { None };
    writes.drain().await;
    if let Some(successor) = successor.filter(|_| leads())
        && let Err(error) = handover::transfer(server, successor).await
    {
        tracing::warn!(%error, "leadership transfer failed");
    }
    server.raft.shutdown().await;
}

/// Calls the voters, because one that has just stopped must not become the next leader.
async fn find_successor(server: &Server) -> Option<NodeId> {
    let answering = answering_voters(server, CALL_TIMEOUT).await;
    let status = server.raft.status();
    let successors = handover::successors(&status, &server.probes.lock());
    successors.into_iter().find(|id| answering.contains(id))
}

/// Completes a change of voters that the shutdown has interrupted. Halfway through, a quorum needs
/// a majority of the old voters too, which the other servers may not have without this one.
async fn complete_voter_change(server: &Server) -> Option<MutexGuard<'_, ()>> {
    match timeout(VOTER_CHANGE_TIMEOUT, server.raft.freeze_membership()).await {
        Ok(Ok(frozen)) => return Some(frozen),
        Ok(Err(error)) => tracing::warn!(%error, "cannot complete the change of voters"),
        Err(_) => tracing::warn!("the change of voters timed out"),
    }
    None
}
